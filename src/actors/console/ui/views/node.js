// The page of one node: its state, disk, archive, clients and commands. The charts of a node that is down or gone remain.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { followHistory, periodLink } from "../lib/history.js";
import { activity, mesh, nodeMarks, tick } from "../lib/mesh.js";
import { Resource } from "../lib/resource.js";
import { nodeActions } from "../parts/actions.js";
import { chart, latencyChart, line, throughputChart } from "../parts/chart.js";
import { periodBar } from "../parts/period.js";
import { card, empty, facts, meter, nodeLabel, notice, stateBadge, table, tileRow } from "../parts/widgets.js";

const [FIRST, SECOND] = ["var(--accent)", "var(--good)"];

const figures = new Resource();

export function nodePage({ id = mesh.data.status.me.id }) {
  const { data, error } = figures.follow(id, () => get("node", { node: id }), tick(2));
  const back = h("a", { href: periodLink("overview") }, "All nodes");
  if (error?.status === 404) return [h("p", {}, back), notice("warn", `Cannot show this node: ${error.message}.`)];
  const member = mesh.data.nodes.find((node) => node.id === (data?.id ?? id));
  const [history, report] = [followHistory(id), member && data?.report];
  return [
    h("p", {}, back),
    (member || data) && identity(member ?? data, member, report),
    member && data?.error && notice("warn", `There are no current figures: ${data.error}.`),
    report && tiles(activity.data?.nodes.get(member.id)),
    report &&
      h("div.charts", {}, dataSize(report.memory), disk(report.disk), archive(report.archive), clients(report.clients)),
    periodBar(history),
    h("div.charts.node-charts", {}, charts(history.data)),
    report?.commands && commands(report.commands),
  ];
}

function identity({ id, name }, member, report) {
  const label = h("h2", {}, nodeLabel({ id, name }, nodeMarks().get(id)));
  const commander = member?.commander && h("span.tag.accent", {}, "commander");
  const title = h("div.row", {}, label, stateBadge(member?.state ?? "no longer in the mesh"), commander);
  return h(
    "section.card",
    { "aria-label": "Node" },
    h("header", {}, title, member && nodeActions(member)),
    facts({
      Id: id,
      Role: member && [member.role, member.seat !== "none" && member.seat].filter(Boolean).join(", "),
      Address: member?.client,
      Zone: member?.zone,
      Host: member?.host,
      "Heads / holds": member && `${format.count(member.heads)} / ${format.count(member.holds)}`,
      Version: report?.version,
      Uptime: report && format.duration(report.uptime_s * 1000),
    }),
  );
}

function tiles({ report, rates } = {}) {
  return tileRow({
    "Commands/s": format.compact(rates?.commands),
    CPU: format.percent(Math.round(rates?.cpu * 100) / 100),
    Keys: format.compact(report?.keys),
    Memory: format.bytes(report?.memory_used_bytes),
    "Memory limit": report?.memory_max_bytes === 0 ? "None" : format.bytes(report?.memory_max_bytes),
    Resident: format.bytes(report?.memory_resident_bytes),
  });
}

/** Nodes before 0.6.0 do not report it. */
function dataSize(size) {
  if (!size) return null;
  const entries = {
    Mode: size.compress,
    Plain: format.bytes(size.plain_bytes),
    Stored: format.bytes(size.stored_bytes),
    "Could be freed": format.bytes(size.compressible_bytes),
  };
  return card("Compression", null, facts(entries));
}

function disk({ used_bytes, total_bytes, problem }) {
  const sizes = { Used: used_bytes, Free: total_bytes - used_bytes, Size: total_bytes };
  const formatted = Object.fromEntries(Object.entries(sizes).map(([name, bytes]) => [name, format.bytes(bytes)]));
  const usage = total_bytes > 0 ? [facts(formatted), meter(used_bytes / total_bytes)] : h("p.muted", {}, "Not known.");
  return card("Disk", null, usage, problem && notice("bad", problem));
}

function archive(state) {
  if (!state) return card("Archive", null, h("p.muted", {}, "This node has no archive."));
  const entries = {
    Mode: state.mode,
    Size: state.shared ? "In PostgreSQL" : format.bytes(state.bytes),
    "Not yet archived": format.bytes(state.behind_bytes),
    Lag: milliseconds(state.lag_ms),
  };
  return card("Archive", null, facts(entries), state.problem && notice("bad", state.problem));
}

function clients(state) {
  const entries = {
    Connected: `${format.count(state.connected)} of ${format.count(state.max)}`,
    Blocked: format.count(state.blocked),
    Subscribed: format.count(state.subscribed),
    Buffers: format.bytes(state.buffer_bytes),
    Refused: format.count(state.refused),
    Evicted: format.count(state.evicted),
  };
  return card("Clients", null, facts(entries));
}

function charts(history) {
  const plot = (title, formatValue, series, scale = {}) => {
    const lines = Object.entries(series).map(([name, key], index) =>
      line(history, name, key, index === 0 ? FIRST : SECOND, index > 0),
    );
    return chart({ title, history, lines, formatValue, ...scale });
  };
  const sizes = (title, series) => plot(title, format.bytes, series, { base: 2 });
  return [
    throughputChart(history),
    latencyChart(history, "Latency"),
    plot("CPU", format.percent, { "Of one core": "cpu" }, { least: 0.09 }),
    sizes("Memory", { Data: "memory_used_bytes", Resident: "memory_resident_bytes" }),
    plot("Key count", format.compact, { Keys: "keys" }),
    plot("Evictions", format.compact, { "Keys/s": "evicted" }),
    plot("Connections", format.compact, { Connected: "clients", Blocked: "blocked_clients" }),
    plot("New connections", format.compact, { "Accepted/s": "connections" }),
    sizes("Client traffic", { "Out/s": "bytes_out", "In/s": "bytes_in" }),
    sizes("Disk space", { Used: "disk_used_bytes", Size: "disk_total_bytes" }),
    sizes("Archive size", { Stored: "archive_bytes", "Not yet archived": "archive_behind_bytes" }),
    plot("Lag", milliseconds, { Archive: "archive_lag_ms", Replication: "replication_lag_ms" }),
  ];
}

function commands(list) {
  const number = (title, cell) => ({ title, class: "number", cell });
  const latency = (us) => format.microseconds(us || null);
  const columns = [
    { title: "Command", class: "lead", cell: ({ name }) => h("code", {}, name) },
    number("Calls", (it) => format.count(it.calls)),
    number("Errors", (it) => format.count(it.errors)),
    number("Total time", (it) => format.microseconds(it.total_us)),
    number("Median", (it) => latency(it.p50_us)),
    number("p99", (it) => latency(it.p99_us)),
  ];
  const content = list.length > 0 ? table(columns, list, (it) => it.name) : empty("No client has sent a command yet.");
  return card("Commands", h("span.muted", {}, "Since the node started"), content);
}

function milliseconds(ms) {
  return ms === 0 ? "0 ms" : format.microseconds(Number.isFinite(ms) ? ms * 1000 : null);
}
