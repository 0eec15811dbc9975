// Small building blocks that several views share.

import { h } from "../lib/dom.js";
import { nodeColor } from "../lib/mesh.js";
import { icon } from "./icons.js";

const STATE_TONES = { up: "good", suspect: "bad", draining: "busy", joining: "busy" };

export function button(label, onclick, properties = {}) {
  return h("button", { type: "button", onclick, ...properties }, label);
}

export function card(title, tools, ...content) {
  return h("section.card", { "aria-label": title }, h("header", {}, h("h2", {}, title), tools), content);
}

/** The tone is good, busy, warn, bad or note. Each has an icon besides its colour. */
export function badge(tone, text) {
  return h("span.badge", { class: tone }, icon(tone), text);
}

export function stateBadge(state) {
  return badge(STATE_TONES[state] ?? "note", state);
}

export function notice(tone, ...content) {
  return h("div.notice", { class: tone, role: tone === "bad" ? "alert" : null }, icon(tone), h("div", {}, content));
}

export function empty(text) {
  return h("p.empty", {}, text);
}

export function swatch(color, mark) {
  return h("span.swatch", { style: { "--color": color }, "aria-hidden": true }, mark);
}

export function nodeLabel({ id, name }, mark) {
  return h("span.node-label", {}, swatch(nodeColor(id), mark), h("bdi", {}, name));
}

export function meter(share) {
  return h("span.meter", { style: { "--share": `${Math.min(100, share * 100 || 0)}%` }, "aria-hidden": true });
}

/** A row of key figures. `figures` maps names to values. */
export function tileRow(figures) {
  const tile = ([name, value]) => h("div.card", {}, h("dt", {}, name), h("dd", {}, value));
  return h("dl.tiles", {}, Object.entries(figures).map(tile));
}

/** Shows a resource's data, its error, or that it is loading. Old data stays while the node cannot be reached. */
export function loaded({ data, error }, show) {
  if (error && !(data && error.status === 0)) return notice("bad", error.message);
  return data ? show(data) : empty("Loading…");
}

/** A group of buttons of which one is pressed. `options` maps values to labels. */
export function segmented(label, options, current, choose) {
  const option = ([value, text]) => button(text, () => choose(value), { "aria-pressed": value === current });
  return h("div.segmented", { role: "group", "aria-label": label }, Object.entries(options).map(option));
}

/** `options` is a list of values with their labels. */
export function select(properties, options, current) {
  const option = ([value, text]) => h("option", { key: value, value, selected: value === current }, text);
  return h("select", properties, options.map(option));
}

export function facts(entries) {
  const fact = ([name, value]) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value));
  return h(
    "dl.facts",
    {},
    Object.entries(entries)
      .filter(([, value]) => value)
      .map(fact),
  );
}

/** Each column has a `title`, a `cell` function and an optional `class`. On a phone, a row becomes a block of labelled cells. */
export function table(columns, rows, keyOf) {
  const heading = (column) => h("th", { scope: "col", class: column.class }, column.title);
  const row = (item, index) => {
    const cell = (column) => h("td", { class: column.class, "data-label": column.title }, column.cell(item, index));
    return h("tr", { key: keyOf(item, index) }, columns.map(cell));
  };
  const [head, body] = [h("thead", {}, h("tr", {}, columns.map(heading))), h("tbody", {}, rows.map(row))];
  return h("div.table", {}, h("table", {}, head, body));
}

/** The details of the selected item: beside the list on a laptop, and a sheet on a phone. */
export function details(title, close, ...content) {
  const closer = button(icon("close"), close, { class: "quiet", "aria-label": "Close the details" });
  return h("aside.card.details", { "aria-label": "Details" }, h("header", {}, h("h2", {}, title), closer), content);
}

export function placeholder(name, text) {
  return h("aside.card.placeholder", { key: "placeholder" }, icon(name), h("p", {}, text));
}

/** A list of buttons that is one tab stop. The arrow keys, Home and End move within it. */
export function itemList(label, items) {
  const entries = items.filter((item) => item.tag === "button");
  const stop = entries.find((item) => item.properties["aria-current"]) ?? entries[0];
  for (const entry of entries) entry.properties.tabindex = entry === stop ? 0 : -1;
  return h("div.items", { role: "group", "aria-label": label, onkeydown: moveFocus }, items);
}

function moveFocus(event) {
  const buttons = [...event.currentTarget.querySelectorAll("button")];
  const index = buttons.indexOf(event.target);
  const next = buttons[{ ArrowUp: index - 1, ArrowDown: index + 1, Home: 0, End: buttons.length - 1 }[event.key]];
  if (!next) return;
  event.preventDefault();
  next.focus();
}
