// How keys, their types and their lengths are shown.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";

/** The noun for the elements of each type, and its plural if that is irregular. */
export const TYPES = {
  string: ["byte"],
  hash: ["field"],
  list: ["element"],
  set: ["member"],
  zset: ["member"],
  stream: ["entry", "entries"],
};

export function keyName({ text }) {
  return text === "" ? h("i.muted", {}, "(empty)") : h("bdi.key-name", {}, text);
}

export function typeTag(type) {
  return h("span.tag.type", { style: { "--color": `var(--node-${Object.keys(TYPES).indexOf(type)})` } }, type);
}

export function lengthOf(type, length) {
  return format.plural(length, ...(TYPES[type] ?? ["element"]));
}
