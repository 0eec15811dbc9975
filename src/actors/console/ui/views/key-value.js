// Shows a key's value in pages: a string, the rows of a collection, or one element of those.

import { get } from "../lib/api.js";
import { asHexDump, asJson, asText, byteLength, plainText } from "../lib/bytes.js";
import { TYPES } from "../lib/data-types.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { redraw } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { button, empty, loaded, notice, segmented, table } from "../parts/widgets.js";

/** Pages have fewer rows if the elements are large, so that one page reads about this much. */
const PAGE_TARGET_BYTES = 1 << 20;
const MAX_ROWS = 100;

const page = new Resource();
const elementPage = new Resource();

/** `cursors` and `element.offsets` lead to the current page, so that the user can go back. */
let state = {};

function update(changes) {
  Object.assign(state, changes);
  redraw();
}

export function valueViewer(target, key, revision) {
  const subject = JSON.stringify(target);
  if (state.subject !== subject) state = { subject, cursors: [], element: null, mode: null, count: rowsPerPage(key) };
  const position = { ...target, cursor: state.cursors.at(-1), count: state.count };
  page.follow(subject, () => loadPage(position), JSON.stringify([position, revision]));
  if (page.error?.status === 413 && state.count > 1 && !page.isLoading) update({ count: 1 });
  const content = (data) => {
    if (TYPES[data.type].columns.length === 0) return stringPage(data);
    return state.element ? element(data) : collectionPage(data);
  };
  return h("div.stack", { key: "value" }, loaded(page, content));
}

async function loadPage(position) {
  return { ...(await get("value", position)), position };
}

function rowsPerPage({ bytes, length }) {
  return Math.min(MAX_ROWS, Math.ceil(PAGE_TARGET_BYTES / (bytes / length)) || MAX_ROWS);
}

/** The buttons stay focusable at either end, so that paging by keyboard does not lose the focus. */
function pager(label, stack, next, resource) {
  if (stack.length === 0 && next === null) return null;
  const step = (text, isPossible, move) => {
    const onclick = () => {
      if (isPossible && !resource.isLoading) move();
      redraw();
    };
    return button(text, onclick, { "aria-disabled": !isPossible });
  };
  return h(
    "nav.pager",
    { "aria-label": "Pages of the value" },
    h("span.muted", {}, label),
    step("Previous", stack.length > 0, () => stack.pop()),
    step("Next", next !== null, () => stack.push(next)),
  );
}

function stringPage({ rows, position }) {
  return bytesPage("Value", rows[0].cells[0], Number(position.cursor ?? 0), state.cursors, page);
}

function bytesPage(title, excerpt, offset, stack, resource) {
  const [json, end] = [asJson(excerpt), offset + byteLength(excerpt)];
  const modes = { text: "Text", ...(json && { json: "JSON" }), hex: "Hex" };
  const natural = plainText(excerpt) === null ? "hex" : json ? "json" : "text";
  const mode = Object.hasOwn(modes, state.mode) ? state.mode : natural;
  const text = mode === "hex" ? asHexDump(excerpt, offset) : mode === "json" ? json : asText(excerpt);
  const label = `Bytes ${format.count(offset + 1)}–${format.count(end)} of ${format.count(excerpt.length)}`;
  return [
    h(
      "div.row.spread",
      {},
      h("h3", {}, title),
      segmented("Format", modes, mode, (it) => update({ mode: it })),
    ),
    pager(label, stack, end < excerpt.length ? end : null, resource),
    h(
      "pre.scroll.value",
      { key: `at ${offset}`, class: mode === "hex" && "unwrapped", tabindex: 0, "aria-label": title },
      text,
    ),
  ];
}

function element({ position }) {
  const { row, cell, length, offsets } = state.element;
  const offset = offsets.at(-1) ?? 0;
  const request = async () => ({ ...(await get("element", { ...position, row, cell, offset })), offset });
  elementPage.follow(state.element, request, offset);
  const content = (excerpt) =>
    excerpt.length === length
      ? bytesPage("Element", excerpt, excerpt.offset, offsets, elementPage)
      : notice("warn", "The value has changed. Go back and reload it.");
  const back = button("Back to the list", () => update({ element: null }), { mounted: (it) => it.focus() });
  return [h("div", { key: "back" }, back), loaded(elementPage, content)];
}

function cellText(excerpt, row, cell) {
  const open = () => update({ element: { row, cell, length: excerpt.length, offsets: [] }, mode: null });
  const isCut = byteLength(excerpt) < excerpt.length;
  const more = isCut && button(`Show all ${format.bytes(excerpt.length)}`, open, { class: "link" });
  return [h("code.clamped", {}, asText(excerpt), isCut && "…"), more];
}

/** Shows the cells from `first` on as names and values. */
function pairs({ cells, omitted }, row, first) {
  const field = (_, index) => {
    const [name, value] = [first + 2 * index, first + 2 * index + 1].map((cell) => cellText(cells[cell], row, cell));
    return h("div", {}, h("dt", {}, name), h("dd", {}, value));
  };
  const fields = Array.from({ length: (cells.length - first) / 2 }, field);
  return [
    h("dl.entry", {}, fields),
    omitted > 0 && h("small.muted", {}, `and ${format.plural(omitted / 2, "more field")}`),
  ];
}

function columnsOf({ type, rows }) {
  return TYPES[type].columns.flatMap(([title, style], cell) => {
    if (style === "pairs") return { title, class: "text", cell: (it, row) => pairs(it, row, cell) };
    if (style !== "duration") return { title, class: style, cell: (it, row) => cellText(it.cells[cell], row, cell) };
    const duration = { title, class: "number", cell: ({ cells }) => format.duration(Number(cells[cell]?.text)) };
    return rows.some((row) => row.cells[cell]) ? duration : [];
  });
}

function collectionPage(data) {
  const rows =
    data.rows.length > 0 ? table(columnsOf(data), data.rows, (_, index) => index) : empty("No elements here.");
  return [
    pager(`Page ${state.cursors.length + 1}`, state.cursors, data.next, page),
    h(
      "div.elements",
      { key: `at ${data.position.cursor}`, tabindex: 0, "aria-label": "Elements", role: "group" },
      rows,
    ),
  ];
}
