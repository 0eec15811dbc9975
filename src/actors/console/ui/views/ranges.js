// The map of the ranges, with one cell for each.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { mesh, nodeMarks, tick } from "../lib/mesh.js";
import { setParameters } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { currentState, explain, history } from "../parts/explanation.js";
import { moveProgress } from "../parts/health.js";
import { button, card, details, facts, loaded, nodeLabel, placeholder, segmented, swatch } from "../parts/widgets.js";
import { groupsReport } from "./groups.js";
import { healthOfRanges, loadOf, STYLES } from "./range-styles.js";

const SLOTS = 16_384;
const MODES = { head: "Head", health: "Health", load: "Load" };

const map = new Resource();

export function ranges(parameters) {
  map.follow("map", () => get("map"), tick());
  const mode = Object.hasOwn(MODES, parameters.by) ? parameters.by : "head";
  return loaded(map, (data) => {
    const [sharded, pinned] = expand(data);
    const all = [...sharded, ...pinned];
    const selected = all.find((range) => String(range.id) === parameters.range);
    const groups = groupsReport().data?.groups ?? [];
    const group = groups.find((it) => String(it.range) === parameters.range);
    const style = STYLES[mode](all);
    const main = card(
      format.plural(sharded.length, "sharded range"),
      segmented("Colour by", MODES, mode, (by) => setParameters({ by })),
      legend(style, all),
      moveProgress(mesh.data.status),
      grid(sharded, style, selected),
      pinned.length > 0 && databases(pinned, style, selected),
      groups.length > 0 && groupRanges(groups, group),
    );
    const hint = "Select a range to see its replicas and its history. The arrow keys move through the map.";
    const side = selected ? rangeDetails(selected, data.shards) : group && groupDetails(group);
    return h("div.split", {}, main, side ?? placeholder("ranges", hint));
  });
}

/** The sharded and the pinned ranges, one by one. */
function expand({ ranges: total, runs, databases = [] }) {
  const sharded = runs.flatMap(({ ranges: [first, last], served, holders }) =>
    Array.from({ length: last - first + 1 }, (_, offset) => {
      const id = first + offset;
      const slots = `${(id * SLOTS) / total}–${((id + 1) * SLOTS) / total - 1}`;
      return { id, name: `Range ${id}`, slots, served, holders };
    }),
  );
  return [sharded, databases.map((it) => ({ ...it, id: it.range, name: `Database ${it.database}` }))];
}

function legend({ legend: entries, pick }, all) {
  const picked = all.map(pick);
  const item = (entry) => {
    const total = picked.filter((it) => it === entry).length;
    return h("li", {}, swatch(entry.color, entry.mark), h("bdi", {}, entry.label), h("b", {}, format.count(total)));
  };
  return h("ul.legend.marked", { "aria-label": "Legend" }, entries.map(item));
}

function grid(sharded, { pick }, selected) {
  const cell = (range) => {
    const { color, mark, label } = pick(range);
    const title = `${range.name}: ${label}`;
    const properties = { id: `range-${range.id}`, role: "option", "aria-selected": range === selected, title };
    const onclick = () => setParameters({ range: range.id });
    return h("div", { ...properties, "aria-label": title, style: { "--color": color }, onclick }, mark);
  };
  const current = sharded.includes(selected) ? selected.id : null;
  return h(
    "div.map",
    {
      class: sharded.length <= 256 && "coarse",
      role: "listbox",
      tabindex: 0,
      "aria-label": "Ranges",
      "aria-activedescendant": current !== null && `range-${current}`,
      onkeydown: (event) => moveSelection(event, current),
    },
    sharded.map(cell),
  );
}

function moveSelection(event, current) {
  const cells = event.currentTarget.children;
  const columns = getComputedStyle(event.currentTarget).gridTemplateColumns.split(" ").length;
  const steps = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns };
  const ends = { Home: 0, End: cells.length - 1 };
  if (!(event.key in steps || event.key in ends)) return;
  event.preventDefault();
  const range = ends[event.key] ?? (current === null ? 0 : current + steps[event.key]);
  if (!cells[range]) return;
  setParameters({ range });
  cells[range].scrollIntoView({ block: "nearest" });
}

function databases(pinned, { pick }, selected) {
  const chip = (range) => {
    const { color, mark, label } = pick(range);
    const properties = { "aria-pressed": range === selected, title: label };
    return button([swatch(color, mark), range.name], () => setParameters({ range: range.id }), properties);
  };
  return h("div.stack", {}, h("h3", {}, "Pinned databases"), h("div.row.marked", {}, pinned.map(chip)));
}

function groupRanges(groups, selected) {
  const chip = (group) => {
    const properties = { key: group.name, "aria-pressed": group === selected, title: `Range ${group.range}` };
    return button(h("bdi", {}, group.name), () => setParameters({ range: group.range }), properties);
  };
  return h("div.stack", {}, h("h3", {}, "Key groups"), h("div.row", {}, groups.map(chip)));
}

function groupDetails({ name, range, head, keys, bytes }) {
  return details(
    `Key group ${name}`,
    () => setParameters({ range: null }),
    facts({ Range: String(range), Head: head, Keys: format.count(keys), Size: format.bytes(bytes) }),
    loaded(explain(`range:${range}`), (it) => [currentState(it), history("History", it.events)]),
  );
}

function rangeDetails(range, shards = []) {
  const shard = shards.find((it) => it.ranges.includes(range.id));
  const marks = nodeMarks();
  const replica = (holder, index) => {
    const role = index === 0 && holder.state === "serving" ? "head" : holder.state;
    return h("li.row", { key: holder.id }, nodeLabel(holder, marks.get(holder.id)), h("span.tag", {}, role));
  };
  return details(
    range.name,
    () => setParameters({ range: null }),
    facts({
      Health: healthOfRanges()(range).label,
      Slots: range.slots,
      Shard: shard && `${shard.id} (${format.plural(shard.ranges.length, "range")})`,
      Load: `${format.compact(loadOf(range))}/s`,
    }),
    h("h3", {}, "Replicas"),
    h("ol.stack", {}, range.holders.map(replica)),
    loaded(explain(`range:${range.id}`), (it) => [currentState(it), history("History", it.events)]),
  );
}
