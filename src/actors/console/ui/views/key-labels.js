// How keys, their types and their lengths are shown.

import { TYPES } from "../lib/data-types.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";

export function keyName({ text }) {
  return text === "" ? h("i.muted", {}, "(empty)") : h("bdi.key-name", {}, text);
}

export function typeTag(type) {
  return h("span.tag.type", { style: { "--color": `var(--node-${Object.keys(TYPES).indexOf(type)})` } }, type);
}

export function lengthOf(type, length) {
  return format.plural(length, ...(TYPES[type]?.nouns ?? ["element"]));
}
