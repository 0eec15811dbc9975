// The key groups, and the cross-range work that no group serves.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { tick } from "../lib/mesh.js";
import { link } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { badge, card, empty, loaded, meter, table } from "../parts/widgets.js";

const POLLS_PER_REFRESH = 2;
const ORIGINS = { operator: "Set by an operator", learned: "Learned", kept: "Learned and kept" };
const STATES = { settled: ["good", "Settled"], joining: ["busy", "Joining"], leaving: ["busy", "Leaving"] };

const report = new Resource();

/** Keeps the reply of /api/groups current. */
export function groupsReport() {
  return report.follow("groups", () => get("groups"), tick(POLLS_PER_REFRESH));
}

export function groups() {
  const hint = (text) => h("span.muted", {}, text);
  return loaded(groupsReport(), (data) => [
    card("Key groups", hint(data.auto ? "Learning is on" : "Learning is off (groups.auto)"), groupTable(data.groups)),
    card("Work without a group", hint("Cross-range transactions"), ungroupedTable(data.ungrouped)),
    data.forbidden.length > 0 && card("Never learned", null, patterns(data.forbidden)),
  ]);
}

function patterns(list) {
  return h("code.clamped", { title: list.join(" ") }, list.join(" "));
}

function rate(perSecond) {
  return format.compact(perSecond) + (Number.isFinite(perSecond) ? "/s" : "");
}

function state({ state: name, progress }) {
  const share = progress?.permille / 1000;
  return h(
    "div.stack",
    {},
    badge(...(STATES[name] ?? ["note", name])),
    progress && meter(share),
    progress && h("span.muted", {}, `${format.percent(share)}, ${format.plural(progress.keys_moved, "key")} moved`),
  );
}

function groupTable(rows) {
  if (rows.length === 0) return empty("There is no key group. Each key is in the range of its slot.");
  const why = (it) => [ORIGINS[it.origin] ?? it.origin, it.reason].filter(Boolean).join(": ");
  const title = (it) => h("div", {}, h("b", {}, h("bdi", {}, it.name)), patterns(it.patterns));
  const columns = [
    { title: "Group", class: "lead", cell: title },
    { title: "State", cell: state },
    { title: "Why", class: "long", cell: (it) => h("bdi", { title: why(it) }, why(it)) },
    { title: "Range", cell: (it) => h("a", { href: link("ranges", { range: it.range }) }, String(it.range)) },
    { title: "Head", cell: (it) => h("bdi", {}, it.head ?? "–") },
    { title: "Keys", class: "number", cell: (it) => format.count(it.keys) },
    { title: "Size", class: "number", cell: (it) => format.bytes(it.bytes) },
    { title: "Commands", class: "number", cell: (it) => rate(it.commands_per_second) },
    { title: "Transactions saved", class: "number", cell: (it) => h("b", {}, rate(it.saved_per_second)) },
  ];
  return table(columns, rows, (it) => it.name);
}

function ungroupedTable(rows) {
  if (rows.length === 0) return empty("No key families are often used together across ranges.");
  const columns = [
    { title: "Key families", class: "lead", cell: (it) => patterns(it.families) },
    { title: "Transactions", class: "number", cell: (it) => h("b", {}, rate(it.per_second)) },
    { title: "Why there is no group", class: "long", cell: (it) => h("bdi", { title: it.reason }, it.reason) },
  ];
  return table(columns, rows, (it) => it.families.join(" "));
}
