// The eviction policy, memory limit and usage of each database, and of each key group that has a rule.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { tick } from "../lib/mesh.js";
import { Resource } from "../lib/resource.js";
import { card, loaded, meter, notice, table } from "../parts/widgets.js";

const POLLS_PER_REFRESH = 2;

const report = new Resource();

export function memory() {
  report.follow("memory", () => get("memory"), tick(POLLS_PER_REFRESH));
  return loaded(report, (data) => [
    data.missing.length > 0 && notice("warn", `No figures from ${data.missing.join(", ")}.`),
    card("Policies and limits", h("span.muted", {}, `The default is ${data.default_policy}`), scopeTable(data.scopes)),
  ]);
}

function title({ database, group }) {
  return group === null ? `Database ${database}` : `Group ${group}`;
}

function policy(scope) {
  return h("span", {}, scope.effective_policy, scope.policy === null && h("span.muted", {}, " (inherited)"));
}

function usage({ bytes, limit }) {
  return h("div.stack", {}, format.bytes(bytes), limit !== null && meter(bytes / limit));
}

function scopeTable(rows) {
  const columns = [
    { title: "Scope", class: "lead", cell: (it) => h("b", {}, h("bdi", {}, title(it))) },
    { title: "Policy", cell: policy },
    { title: "Limit per node", class: "number", cell: (it) => format.bytes(it.limit) },
    { title: "Fullest node", cell: (it) => h("bdi", {}, it.fullest_node ?? "–") },
    { title: "Memory there", cell: usage },
    { title: "Evicted keys", class: "number", cell: (it) => format.count(it.evicted_keys) },
  ];
  return table(columns, rows, title);
}
