// Which key prefixes take the memory, and which clients and commands make the load.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { tick } from "../lib/mesh.js";
import { Resource } from "../lib/resource.js";
import { card, empty, loaded, meter, table } from "../parts/widgets.js";
import { keyName } from "./key-labels.js";

const SHOWN_ROWS = 10;
const POLLS_PER_REFRESH = 3;

const prefixReport = new Resource();
const loadReport = new Resource();

const hint = (text) => h("span.muted", {}, text);

export function prefixCard() {
  prefixReport.follow("prefixes", () => get("prefixes", { count: SHOWN_ROWS }), tick(POLLS_PER_REFRESH));
  const state = prefixReport.data?.scanning ? "Scanning…" : "One copy, as stored";
  return card("Memory by prefix", hint(state), loaded(prefixReport, prefixTable));
}

function prefixTable({ prefixes, total, since_ms }) {
  if (prefixes.length === 0) return empty("No keys.");
  const name = (it) => [keyName(it.prefix), it.database > 0 && [" ", h("span.tag", {}, `db ${it.database}`)]];
  const growth = (bytes) => (bytes === null ? "–" : `${bytes < 0 ? "−" : "+"}${format.bytes(Math.abs(bytes))}`);
  const columns = [
    { title: "Prefix", class: "lead", cell: name },
    { title: "Memory", class: "number", cell: (it) => h("b", {}, format.bytes(it.bytes)) },
    { title: "Share", class: "number", cell: (it) => format.percent(it.bytes / total.bytes) },
    { title: "Keys", class: "number", cell: (it) => format.count(it.keys) },
    { title: "Without expiry", class: "number", cell: (it) => format.percent(it.persistent_bytes / it.bytes) },
    {
      title: since_ms ? `Since ${format.time(since_ms)}` : "Growth",
      class: "number",
      cell: (it) => growth(it.grown_bytes),
    },
  ];
  return table(columns, prefixes, (it) => `${it.database} ${it.prefix.hex}`);
}

export function loadCards() {
  loadReport.follow("load", () => get("load", { count: SHOWN_ROWS }), tick(POLLS_PER_REFRESH));
  const list = (title, field) =>
    card(
      title,
      hint("Last minute"),
      loaded(loadReport, (report) => ranking(report[field], report)),
    );
  return h("div.pair", {}, list("Load by client", "clients"), list("Load by command", "commands"));
}

function ranking(loads, { total, duration_ms }) {
  if (loads.length === 0) return empty("No commands.");
  const item = ({ name, commands }) =>
    h(
      "li",
      { key: name },
      h("bdi.name", {}, name),
      h("span.muted", {}, `${format.compact(commands / Math.max(duration_ms / 1000, 1))}/s`),
      h("b", {}, format.percent(commands / total)),
      meter(commands / loads[0].commands),
    );
  return h("ol.ranking", {}, loads.map(item));
}
