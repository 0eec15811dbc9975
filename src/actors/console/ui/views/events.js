// The incidents or the timeline of events, and the explanation of the selected event.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { events } from "../lib/mesh.js";
import { link, redraw, setParameters } from "../lib/page.js";
import { classify, currentState, explain, history } from "../parts/explanation.js";
import { icon } from "../parts/icons.js";
import { button, card, details, empty, facts, itemList, loaded, placeholder, segmented } from "../parts/widgets.js";
import { expandedIncident, incidentList } from "./incidents.js";

const FILTERS = {
  incidents: "Incidents",
  all: "All",
  failures: "Failures",
  nodes: "Nodes",
  commander: "Commander",
  ranges: "Ranges",
};
const MATCHERS = {
  all: () => true,
  failures: (event) => ["warn", "bad"].includes(classify(event)[0]),
  nodes: (event) => event.kind.startsWith("Node"),
  commander: (event) => event.kind.startsWith("Commander") || event.kind === "SeatsChanged",
  ranges: (event) => event.ranges !== "",
};
const PAGE_SIZE = 200;

/** The numbers of the first events of the runs that the user has expanded. */
const expanded = new Set();
let limit = PAGE_SIZE;

export function timeline(parameters) {
  const fallback = parameters.event && !parameters.incident ? "all" : "incidents";
  const filter = Object.hasOwn(FILTERS, parameters.show) ? parameters.show : fallback;
  return loaded(events, ({ events: all }) => {
    const showsIncidents = filter === "incidents";
    const listed = showsIncidents ? (expandedIncident(parameters)?.data?.events ?? []) : all;
    const selected = listed.find((event) => String(event.number) === parameters.event);
    const rowsOf = (list) => runsOf(list).flatMap((run) => runRows(run, selected, "nested"));
    const main = card(
      "Timeline",
      segmented("Show", FILTERS, filter, (show) => setParameters({ show })),
      showsIncidents ? incidentList(parameters, rowsOf) : eventList(all.filter(MATCHERS[filter]), selected),
    );
    const hint = `${showsIncidents ? "Expand an incident, and select" : "Select"} an event to see what led to it.`;
    return h("div.split.even", {}, main, selected ? eventDetails(selected, listed) : placeholder("events", hint));
  });
}

function eventList(list, selected) {
  const rows = timelineRows(list, selected);
  const showMore = () => {
    limit += PAGE_SIZE;
    redraw();
  };
  return [
    rows.length > 0 ? itemList("Events", rows.slice(0, limit)) : empty("No such events."),
    rows.length > limit && button("Show older events", showMore),
  ];
}

/** A repair changes replicas in many steps, so consecutive changes form one run. */
function runsOf(list) {
  const runs = [];
  for (const event of list) {
    const continues = event.kind === "ChainsChanged" && runs.at(-1)?.[0].kind === event.kind;
    if (continues) runs.at(-1).push(event);
    else runs.push([event]);
  }
  return runs;
}

/** Newest first. */
function timelineRows(list, selected) {
  let lastDay = null;
  const runs = runsOf(list).reverse();
  return runs.flatMap((run) => {
    const day = format.date(run[0].wall_ms);
    const heading = day === lastDay ? [] : [h("h3", { key: day }, day)];
    lastDay = day;
    return [...heading, ...runRows(run, selected)];
  });
}

// A run is listed under its first event, so that a growing run does not replace the row that has the focus.
function runRows([first, ...later], selected, kind = "") {
  const isFolded = !expanded.has(first.number);
  const shown = isFolded ? later.filter((event) => event === selected) : later;
  const toggle = later.length > 0 ? [runToggle(first, later.length, isFolded, kind)] : [];
  const steps = shown.map((event) => eventRow(event, selected, `step ${kind}`));
  return [eventRow(first, selected, kind), ...toggle, ...steps];
}

function runToggle(first, hidden, isFolded, kind) {
  const toggle = () => {
    if (!expanded.delete(first.number)) expanded.add(first.number);
    redraw();
  };
  const label = `${isFolded ? "Show" : "Hide"} ${format.plural(hidden, "later change")}`;
  return button(label, toggle, { key: `run ${first.number}`, class: `item run ${kind}`, "aria-expanded": !isFolded });
}

function eventRow(event, selected, kind) {
  const [tone, title] = classify(event);
  const content = [h("time", {}, format.time(event.wall_ms)), icon(tone), h("b", {}, title), h("span", {}, event.text)];
  const properties = { key: event.number, class: `item event ${tone} ${kind}`, "aria-current": event === selected };
  return button(content, () => setParameters({ event: event.number }), properties);
}

function eventDetails(event, all) {
  const range = event.ranges.match(/\d+/)?.[0];
  const subject = range ? `range:${range}` : event.node && `node:${event.node.id}`;
  const explanation = subject ? explain(subject).data : null;
  // A node that has left has no explanation any more, but its events are still known.
  const related = new Set(explanation?.events.map((it) => it.number));
  const isCause = (it) =>
    related.has(it.number) || (event.node && it.node?.id === event.node.id) || (!range && MATCHERS.failures(it));
  // Moves of ranges explain only other moves.
  const earlier = all.filter((it) => it.number < event.number && (range || it.kind !== "ChainsChanged"));
  const causes = [...earlier.filter(isCause), event];
  const effects = all.filter((it) => it.number > event.number).slice(0, 4);
  return details(
    classify(event)[1],
    () => setParameters({ event: null }),
    h("p.summary", {}, event.text),
    facts({
      Time: format.time(event.wall_ms),
      Node: event.node?.name,
      Recorded: event.local && "Not yet; only this node knows it",
      Term: String(event.term),
      Version: String(event.version),
      Ranges: range && h("a.clamped", { href: link("ranges", { range }) }, event.ranges),
    }),
    h("div.stack", {}, history("What led to it", causes)),
    h("div.stack", {}, history("What followed", effects)),
    explanation && currentState(explanation),
  );
}
