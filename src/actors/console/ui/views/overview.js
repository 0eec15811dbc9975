// The overview: health, key figures, recent incidents, charts and the nodes.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { followHistory, nodeLink } from "../lib/history.js";
import { activity, mesh, nodeColor, nodeMarks } from "../lib/mesh.js";
import { nodeActions } from "../parts/actions.js";
import { backupCard } from "../parts/backup.js";
import { chart, latencyChart, throughputChart } from "../parts/chart.js";
import { assess, moveProgress, problemList } from "../parts/health.js";
import { icon } from "../parts/icons.js";
import { periodBar } from "../parts/period.js";
import { card, meter, nodeLabel, notice, stateBadge, table, tileRow } from "../parts/widgets.js";
import { openFailure, recentIncidents, undoableFlush } from "./incidents.js";

export function overview() {
  const history = followHistory();
  const isRefused = activity.error?.status > 0;
  return [
    undoableFlush(),
    summary(mesh.data),
    isRefused && notice("warn", `Traffic figures are not available: ${activity.error.message}`),
    tiles(activity.data),
    recentIncidents(),
    periodBar(history),
    charts(history.data),
    card("Nodes", null, nodeTable(), formerNodes(history.data)),
    backupCard(mesh.data.status),
  ];
}

function summary({ status, nodes }) {
  const [tone, , sentence] = assess({ status, nodes }, openFailure());
  const { commander, term, nodes: counts, ranges, shards } = status;
  const figures = [
    commander ? `Commander ${commander.name}, term ${term}` : "No commander",
    `${counts.up} of ${format.plural(counts.roster, "node")} up`,
    `${format.count(ranges.served)} of ${format.plural(ranges.total, "range")} served`,
  ];
  const layout = shards && h("p.muted", {}, `Shards: ${shards.summary}`);
  const headline = h("div", {}, h("h2", {}, sentence), h("p.muted", {}, figures.join(" · ")), layout);
  return h(
    "section.card.health",
    { "aria-label": "Health" },
    h("div.headline", { class: tone }, icon(tone), headline),
    moveProgress(status),
    problemList(status),
  );
}

function tiles(sample) {
  const point = sample?.point ?? {};
  const total = (name) => sample && format.sum([...sample.nodes.values()], ({ report }) => report[name]);
  const figures = {
    "Commands/s": format.compact(point.commands),
    "p99 latency": format.microseconds(point.p99),
    "Hit rate": format.percent(point.hitRate),
    Keys: format.compact(total("keys")),
    Memory: format.bytes(total("memory_used_bytes")),
    Clients: format.count(total("clients")),
  };
  return tileRow(figures);
}

function charts(history) {
  const nodes = (history?.nodes ?? []).toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const lines = nodes
    .filter((node) => node.memory_used_bytes)
    .map(({ id, name, memory_used_bytes }) => ({ name, color: nodeColor(id), values: memory_used_bytes }));
  const title = lines.length < nodes.length ? "Memory of the fullest nodes" : "Memory";
  return h(
    "div.charts",
    {},
    throughputChart(history),
    latencyChart(history, "Latency of the slowest node"),
    chart({ title, history, lines, formatValue: format.bytes, base: 2 }),
  );
}

function formerNodes(history) {
  const former = (history?.nodes ?? []).filter(({ id }) => !mesh.data.nodes.some((node) => node.id === id));
  const entry = ({ id, name, last_ms }) =>
    h("a", { key: id, href: nodeLink(id) }, h("bdi", {}, name), ` (until ${format.dayAndTime(last_ms)})`);
  return former.length > 0 && h("p.row.muted", {}, "No longer in the mesh:", former.map(entry));
}

function nodeTable() {
  const marks = nodeMarks();
  const rows = mesh.data.nodes.map((node) => ({ ...node, ...activity.data?.nodes.get(node.id) }));
  const columns = [
    { title: "Node", class: "lead", cell: (node) => identity(node, marks.get(node.id)) },
    { title: "State", cell: (node) => stateBadge(node.state) },
    { title: "Heads / holds", class: "number", cell: (it) => `${format.count(it.heads)} / ${format.count(it.holds)}` },
    { title: "Commands/s", class: "number", cell: (node) => format.compact(node.rates?.commands) },
    { title: "CPU", class: "number", cell: (node) => format.percent(Math.round(node.rates?.cpu * 100) / 100) },
    { title: "Memory", class: "number", cell: (node) => memoryUse(node.report) },
    { title: "Weight", class: "number", cell: (node) => node.weight },
    { title: "Actions", class: "actions", cell: nodeActions },
  ];
  return table(columns, rows, (node) => node.id);
}

function identity(node, mark) {
  const notes = [node.client, node.zone, node.role === "witness" && "witness", node.seat === "voter" && "voter"];
  const label = h("a.node-link", { href: nodeLink(node.id) }, nodeLabel(node, mark));
  return [
    h("div.row", {}, label, node.commander && h("span.tag.accent", {}, "commander")),
    h("small.muted", {}, notes.filter(Boolean).join(" · ")),
  ];
}

function memoryUse(report) {
  const [used, limit] = [report?.memory_used_bytes, report?.memory_max_bytes];
  const size = (bytes) => format.bytes(bytes).replace(" ", "\u00a0");
  return limit > 0 ? [`${size(used)} of ${size(limit)}`, meter(used / limit)] : size(used);
}
