// Shows the bytes of an excerpt as text, as indented JSON, or as a hex dump.

const HEX_LINE_BYTES = 16;

// Control characters other than line breaks and tabs, and the characters that reorder text.
const UNSAFE = /[^\P{Cc}\t\n\r]|\p{Bidi_Control}/u;

export function byteLength({ hex }) {
  return hex.length / 2;
}

function decode({ hex }) {
  return Uint8Array.from(hex.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** The text that the bytes spell, or null if they are not plain UTF-8 text. */
export function plainText(excerpt) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(decode(excerpt));
    return UNSAFE.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Plain text, or else the node's escaped form. */
export function asText(excerpt) {
  return plainText(excerpt) ?? excerpt.text;
}

/** Null unless the bytes are a JSON object or array. Only white space changes, so that large numbers keep their digits. */
export function asJson(excerpt) {
  const text = plainText(excerpt);
  if (!isJsonContainer(text)) return null;
  let depth = 0;
  const lineBreak = (change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, 40))}`;
  };
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + lineBreak(1);
    if (token === "}" || token === "]") return lineBreak(-1) + token;
    if (token === ",") return token + lineBreak(0);
    return token === ":" ? ": " : token.trim();
  });
}

function isJsonContainer(text) {
  try {
    return JSON.parse(text) instanceof Object;
  } catch {
    return false;
  }
}

export function asHexDump(excerpt, offset) {
  const bytes = [...decode(excerpt)];
  const hex = (number, digits) => number.toString(16).padStart(digits, "0");
  const line = (_, index) => {
    const part = bytes.slice(index * HEX_LINE_BYTES, (index + 1) * HEX_LINE_BYTES);
    const codes = part.map((byte) => hex(byte, 2)).join(" ");
    const letters = part.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    return `${hex(offset + index * HEX_LINE_BYTES, 8)}  ${codes.padEnd(HEX_LINE_BYTES * 3)} ${letters}`;
  };
  return Array.from({ length: Math.ceil(bytes.length / HEX_LINE_BYTES) }, line).join("\n");
}
