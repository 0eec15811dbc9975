// Describes elements as plain objects, and updates the page to match.
//
// Strings only ever become text nodes. An element that is described again is kept and changed in place, so live updates leave focus,
// selection, scroll positions and typed input alone.

const SVG_TAGS = new Set(["svg", "path", "line"]);

// The description from which each node was last updated.
const descriptions = new WeakMap();

/**
 * Describes an element. The selector is a tag with optional classes, as in "button.primary". Properties are attributes, except for
 * `key` (identifies a child among its siblings), `on...` (listeners), `style` (CSS properties) and `mounted` (called once).
 */
export function h(selector, properties, ...children) {
  const [tag, ...classes] = selector.split(".");
  const className = [...classes, properties?.class].filter(Boolean).join(" ") || null;
  return { tag, properties: { ...properties, class: className }, children };
}

/** Makes the children of `parent` match the descriptions. */
export function render(parent, children) {
  const wanted = children.flat(Infinity).map(normalize);
  const unused = new Map([...parent.childNodes].map((node) => [descriptions.get(node)?.id ?? node, node]));
  const nodes = wanted.map((description) => {
    const node = unused.get(description.id) ?? create(description);
    unused.delete(description.id);
    return node;
  });
  for (const node of unused.values()) node.remove();
  arrange(parent, nodes);
  for (const [index, node] of nodes.entries()) update(node, wanted[index]);
}

// A child that is left out becomes empty text, so that its siblings keep their positions.
function normalize(child, index) {
  if (child?.tag) return { ...child, id: `${child.tag} ${child.properties.key ?? `#${index}`}` };
  return { text: child === false ? "" : String(child ?? ""), id: index };
}

function create({ tag }) {
  if (!tag) return document.createTextNode("");
  return SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
}

// Moving an element takes its focus and selection away, so its siblings move instead.
function arrange(parent, nodes) {
  let current = parent.firstChild;
  for (const node of nodes) {
    if (node === current || isInUse(node)) current = node.nextSibling;
    else parent.insertBefore(node, current);
  }
}

function isInUse(node) {
  return node.contains(document.activeElement) || node.contains(document.getSelection().anchorNode);
}

function update(node, description) {
  const previous = descriptions.get(node);
  descriptions.set(node, description);
  if (!description.tag) {
    if (node.textContent !== description.text) node.textContent = description.text;
    return;
  }
  const [before, after] = [previous?.properties ?? {}, description.properties];
  for (const name of Object.keys({ ...before, ...after })) {
    if (before[name] !== after[name]) setProperty(node, name, after[name]);
  }
  render(node, description.children);
  if (!previous) after.mounted?.(node);
}

function setProperty(node, name, value) {
  if (name === "key" || name === "mounted") return;
  if (name.startsWith("on") || name === "selected" || name === "value") node[name] = value ?? null;
  else if (name === "style") for (const entry of Object.entries(value ?? {})) node.style.setProperty(...entry);
  else if (value === false && name.startsWith("aria-")) node.setAttribute(name, "false");
  else if (value === false || value === null || value === undefined) node.removeAttribute(name);
  else node.setAttribute(name, value);
}
