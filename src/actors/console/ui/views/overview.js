// The overview: health, key figures, charts and the nodes.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { activity, mesh, nodeColor, nodeMarks } from "../lib/mesh.js";
import { adminButton, cancelDrain, changeWeight, drain, stepDown } from "../parts/actions.js";
import { backupCard } from "../parts/backup.js";
import { chart } from "../parts/chart.js";
import { assess, moveProgress, problemList } from "../parts/health.js";
import { icon } from "../parts/icons.js";
import { badge, card, meter, nodeLabel, notice, table } from "../parts/widgets.js";

const STATE_TONES = { up: "good", suspect: "bad", draining: "busy", joining: "busy" };

export function overview() {
  const isRefused = activity.error?.status > 0;
  return [
    summary(mesh.data),
    isRefused && notice("warn", `Traffic figures are not available: ${activity.error.message}`),
    tiles(activity.data),
    charts(activity.data?.history ?? []),
    card("Nodes", null, nodeTable()),
    backupCard(mesh.data.status),
  ];
}

function summary({ status, nodes }) {
  const [tone, , sentence] = assess({ status, nodes });
  const { commander, term, nodes: counts, ranges } = status;
  const figures = [
    commander ? `Commander ${commander.name}, term ${term}` : "No commander",
    `${counts.up} of ${format.plural(counts.roster, "node")} up`,
    `${format.count(ranges.served)} of ${format.plural(ranges.total, "range")} served`,
  ];
  const headline = h("div", {}, h("h2", {}, sentence), h("p.muted", {}, figures.join(" · ")));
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
  const tile = ([name, value]) => h("div.card", {}, h("dt", {}, name), h("dd", {}, value));
  return h("dl.tiles", {}, Object.entries(figures).map(tile));
}

function charts(history) {
  const line = (name, field, color, isDashed) => ({ name, color, isDashed, value: (point) => point[field] });
  const memory = ({ id, name }) => ({ name, color: nodeColor(id), value: (point) => point.memory.get(id) });
  const throughput = [line("Commands/s", "commands", "var(--accent)"), line("Errors/s", "errors", "var(--bad)", true)];
  const latency = [line("p99", "p99", "var(--accent)"), line("Median", "p50", "var(--good)", true)];
  const drones = mesh.data.nodes.filter((node) => node.role === "drone");
  return h(
    "div.charts",
    {},
    chart({ title: "Throughput", history, series: throughput, formatValue: format.compact }),
    chart({ title: "Latency", history, series: latency, formatValue: format.microseconds }),
    chart({ title: "Memory", history, series: drones.map(memory), formatValue: format.bytes, base: 2 }),
  );
}

function nodeTable() {
  const marks = nodeMarks();
  const rows = mesh.data.nodes.map((node) => ({ ...node, ...activity.data?.nodes.get(node.id) }));
  const columns = [
    { title: "Node", class: "lead", cell: (node) => identity(node, marks.get(node.id)) },
    { title: "State", cell: (node) => badge(STATE_TONES[node.state] ?? "note", node.state) },
    { title: "Heads / holds", class: "number", cell: (it) => `${format.count(it.heads)} / ${format.count(it.holds)}` },
    { title: "Commands/s", class: "number", cell: (node) => format.compact(node.rates?.commands) },
    { title: "CPU", class: "number", cell: (node) => format.percent(Math.round(node.rates?.cpu * 100) / 100) },
    { title: "Memory", class: "number", cell: (node) => memoryUse(node.report) },
    { title: "Weight", class: "number", cell: (node) => node.weight },
    { title: "Actions", class: "actions", cell: actions },
  ];
  return table(columns, rows, (node) => node.id);
}

function identity(node, mark) {
  const notes = [node.client, node.zone, node.role === "witness" && "witness", node.seat === "voter" && "voter"];
  return [
    h("div.row", {}, nodeLabel(node, mark), node.commander && h("span.tag.accent", {}, "commander")),
    h("small.muted", {}, notes.filter(Boolean).join(" · ")),
  ];
}

function memoryUse(report) {
  const [used, limit] = [report?.memory_used_bytes, report?.memory_max_bytes];
  const size = (bytes) => format.bytes(bytes).replace(" ", "\u00a0");
  return limit > 0 ? [`${size(used)} of ${size(limit)}`, meter(used / limit)] : size(used);
}

function actions(node) {
  const action = (label, open) => adminButton(label, () => open(node), { "aria-label": `${label}: ${node.name}` });
  return h(
    "div.row",
    {},
    node.commander && action("Step down", stepDown),
    node.role === "drone" && action("Weight", changeWeight),
    node.state === "draining" ? action("Cancel drain", cancelDrain) : action("Drain", drain),
  );
}
