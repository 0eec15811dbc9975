// Prefixes, load, hot keys, large keys and slow commands, merged from all nodes.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { tick } from "../lib/mesh.js";
import { link, setParameters } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { card, empty, loaded, meter, notice, segmented, table } from "../parts/widgets.js";
import { keyName, lengthOf, typeTag } from "./key-labels.js";
import { loadCards, prefixCard } from "./usage.js";

const SHOWN_KEYS = 10;
const SHOWN_COMMANDS = 30;
const POLLS_PER_REFRESH = 3;
const ORDERS = { at_ms: "Newest", duration_us: "Slowest" };

const keyReports = new Resource();
const slowLogs = new Resource();

export function hotspots(parameters) {
  keyReports.follow("keys", () => get("hotkeys", { count: SHOWN_KEYS }), tick(POLLS_PER_REFRESH));
  const order = Object.hasOwn(ORDERS, parameters.order) ? parameters.order : "at_ms";
  const slowest = order === "duration_us";
  slowLogs.follow(order, () => get("slowlog", { count: SHOWN_COMMANDS, slowest }), tick(POLLS_PER_REFRESH));
  const isScanning = keyReports.data?.nodes.some((node) => node.report?.scanning);
  const hint = (text) => h("span.muted", {}, text);
  return [
    missingReports(keyReports.data),
    prefixCard(),
    loadCards(),
    h(
      "div.pair",
      {},
      card("Hot keys", hint("Estimated from samples"), loaded(keyReports, hotKeys)),
      card("Large keys", hint(isScanning ? "Scanning…" : "Estimated memory"), loaded(keyReports, largeKeys)),
    ),
    card(
      "Slow commands",
      segmented("Order", ORDERS, order, (chosen) => setParameters({ order: chosen })),
      loaded(slowLogs, (reports) => slowCommands(reports, order)),
    ),
  ];
}

function missingReports(reports) {
  const silent = reports?.nodes.filter((node) => !node.report) ?? [];
  return (
    silent.length > 0 &&
    notice(
      "warn",
      silent.map((node) => h("p", {}, `No report from ${node.name}: ${node.error}`)),
    )
  );
}

/** The entries of all nodes, each with its node. */
function collect({ nodes }, entriesOf) {
  return nodes.flatMap((node) => (node.report ? entriesOf(node.report).map((entry) => ({ ...entry, node })) : []));
}

/** The top keys by a measure. `combine` joins the figures of a key that several replicas report. */
function topKeys(entries, measure, combine) {
  const merged = new Map();
  for (const entry of entries) {
    const id = `${entry.database} ${entry.key.hex}`;
    merged.set(id, { ...entry, id, value: combine(merged.get(id)?.value ?? 0, entry[measure]) });
  }
  return [...merged.values()].sort((a, b) => b.value - a.value).slice(0, SHOWN_KEYS);
}

function ranking(keys, formatValue, describe) {
  const item = (entry) =>
    h(
      "li",
      { key: entry.id },
      h("a", { href: link("keys", { db: entry.database, hex: entry.key.hex }) }, keyName(entry.key)),
      h("span.row.muted", {}, entry.database > 0 && h("span.tag", {}, `db ${entry.database}`), describe?.(entry)),
      h("b", {}, formatValue(entry.value)),
      meter(entry.value / keys[0].value),
    );
  return h("ol.ranking", {}, keys.map(item));
}

function hotKeys(reports) {
  const keys = topKeys(
    collect(reports, (report) => report.hot),
    "commands_per_second",
    (a, b) => a + b,
  );
  return keys.length > 0 ? ranking(keys, (rate) => `${format.compact(rate)}/s`) : empty("No key is used often.");
}

function largeKeys(reports) {
  const keys = topKeys(
    collect(reports, (report) => report.large),
    "bytes",
    Math.max,
  );
  const describe = ({ type, length }) => [
    type !== "string" && h("span.wide-only", {}, lengthOf(type, length)),
    typeTag(type),
  ];
  return keys.length > 0 ? ranking(keys, format.bytes, describe) : empty("No large key has been found.");
}

function slowCommands(reports, order) {
  const commands = collect(reports, (entries) => entries).sort((a, b) => b[order] - a[order]);
  if (commands.length === 0) return empty("No command has exceeded slowlog-log-slower-than.");
  const columns = [
    { title: "Command", class: "lead", cell: commandText },
    { title: "Duration", class: "number", cell: (it) => h("b", {}, format.microseconds(it.duration_us)) },
    { title: "Where the time went", class: "long", cell: (it) => (it.behind ? cause(it.behind) : phases(it.trace)) },
    { title: "Time", cell: (it) => h("time", { title: format.date(it.at_ms) }, format.time(it.at_ms)) },
    { title: "Node", cell: (it) => h("bdi", {}, it.node.name) },
    { title: "Client", class: "long", cell: (it) => h("bdi", { title: it.client }, it.client_name || it.client) },
  ];
  return table(columns, commands.slice(0, SHOWN_COMMANDS), (it) => `${it.node.id} ${it.id} ${it.at_ms}`);
}

function commandText(command) {
  const others = command.similar > 0 && h("small.muted", {}, ` and ${format.count(command.similar)} more`);
  return [h("code.clamped", {}, command.arguments.join(" ")), others];
}

function cause(command) {
  return ["Waited behind ", h("bdi", {}, command.client_name || command.client), ": ", commandText(command)];
}

function phases(trace) {
  const describe = (it) => `${it.phase} ${format.microseconds(it.duration_us)} on ${it.node}`;
  return trace
    ? [h("bdi", {}, trace.phases.map(describe).join(", ")), h("small.muted", {}, ` trace=${trace.id}`)]
    : "–";
}
