// The list of incidents, each of which expands to its explanation and its events.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { tick } from "../lib/mesh.js";
import { link, setParameters } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { withCode } from "../parts/health.js";
import { icon } from "../parts/icons.js";
import { badge, button, card, empty, facts, itemList, loaded, notice } from "../parts/widgets.js";

const DAY_MS = 86_400_000;
const MAX_RECENT = 6;

const list = new Resource();
const opened = new Resource();

/** The reply of /api/incidents, oldest first. It stays current while a view calls this on each redraw. */
function incidents() {
  return list.follow("all", () => get("incidents"), tick());
}

/** The reply of /api/incidents for the incident that the parameters expand. Null if there is none. */
export function expandedIncident(parameters) {
  const incident = incidents().data?.incidents.find((it) => String(it.id) === parameters.incident);
  if (!incident) return null;
  const revision = opened.error ? tick() : incident.event_count;
  opened.follow(incident.id, () => get("incidents", { id: incident.id }).then(withNumbers), revision);
  return opened;
}

/** Events that no commander has recorded have no number, but rows are identified by it. */
function withNumbers(reply) {
  return { ...reply, events: reply.events.map((it, index) => (it.local ? { ...it, number: -1 - index } : it)) };
}

/** `eventRows` turns the events of the expanded incident into rows. */
export function incidentList(parameters, eventRows) {
  return loaded(incidents(), ({ recording, incidents: all }) => {
    if (!recording) return notice("note", "Incidents are recorded once every node is upgraded. See the other tabs.");
    if (all.length === 0) return empty("No incidents.");
    let lastDay = null;
    const rows = [...all].reverse().flatMap((incident) => {
      const day = format.date(incident.began_ms);
      const heading = day === lastDay ? [] : [h("h3", { key: day }, day)];
      lastDay = day;
      const isExpanded = String(incident.id) === parameters.incident;
      const content = isExpanded ? expansion(incident, expandedIncident(parameters), eventRows) : [];
      return [...heading, incidentRow(incident, isExpanded), ...content];
    });
    return itemList("Incidents", rows);
  });
}

/** The newest failure that is still open. */
export function openFailure() {
  return incidents().data?.incidents.findLast((it) => it.kind === "failure" && it.state === "open");
}

/** For the overview: a flush that can still be undone, with the time left and the command. */
export function undoableFlush() {
  const incident = incidents().data?.incidents.findLast((it) => it.flush?.undoable_until_ms);
  if (!incident) return null;
  const text = `${incident.title} at ${format.time(incident.began_ms)}. ${incident.impact} ${incident.repair}`;
  return notice("warn", withCode(text));
}

/** For the overview: the last failures of a day, each with its cause. Nothing if there were none. */
export function recentIncidents() {
  const isRecent = (it) => it.kind === "failure" && (it.ended_ms ?? Infinity) > Date.now() - DAY_MS;
  const recent = (incidents().data?.incidents ?? []).filter(isRecent).slice(-MAX_RECENT).reverse();
  const row = (incident) => {
    const tone = toneOf(incident);
    const worst = Object.entries(offenders(incident)).filter(([kind, names]) => names && kind !== "Commands");
    return h(
      "a.item.event",
      { key: incident.id, class: tone, href: link("events", { incident: incident.id }) },
      h("time", { title: format.date(incident.began_ms) }, format.time(incident.began_ms)),
      icon(tone),
      h("div.row", {}, h("b", {}, incident.title), stateBadge(incident)),
      h(
        "span",
        {},
        incident.symptom || incident.problem ? incident.impact : incident.cause,
        worst.map(([kind, names]) => [` ${kind}: `, h("bdi", {}, names), "."]),
      ),
    );
  };
  return recent.length > 0 && card("Recent incidents", null, h("div.recent", {}, recent.map(row)));
}

/** The names of the commands, keys and clients that were most involved. */
function offenders({ worst }) {
  const names = (all) => all?.map((it) => it.name).join(", ");
  return { Commands: names(worst?.commands)?.toUpperCase(), Keys: names(worst?.keys), Clients: names(worst?.clients) };
}

function toneOf({ kind, state, data }) {
  if (data === "lost") return "bad";
  if (kind === "change") return { open: "busy", mitigated: "warn" }[state] ?? "note";
  return state === "open" ? "bad" : "warn";
}

/** Most failovers take less than a second, which `format.duration` rounds up. */
function span(ms) {
  return ms < 10_000 ? format.microseconds(ms * 1000) : format.duration(ms);
}

function stateBadge({ kind, state, duration_ms }) {
  const isFailure = kind === "failure";
  if (state === "closed" && isFailure && duration_ms === 0) return badge("good", "Closed");
  if (state === "closed" && isFailure) return badge("good", `Closed after ${span(duration_ms)}`);
  if (state === "closed") return duration_ms > 0 && h("span.tag", {}, `Took ${span(duration_ms)}`);
  if (state === "mitigated") return badge("warn", `Mitigated, began ${format.duration(duration_ms)} ago`);
  return badge(isFailure ? "bad" : "busy", `${isFailure ? "Open" : "Under way"} for ${format.duration(duration_ms)}`);
}

function incidentRow(incident, isExpanded) {
  const tone = toneOf(incident);
  const loss = { lost: badge("bad", "Data lost"), maybe_lost: badge("warn", "Loaded from the archive") }[incident.data];
  const content = [
    h("time", {}, format.time(incident.began_ms)),
    icon(tone),
    h("div.row", {}, h("b", {}, incident.title), stateBadge(incident), loss),
    !isExpanded && incident.kind === "failure" && h("span", {}, `${incident.impact} ${incident.repair}`),
  ];
  const toggle = () => setParameters({ incident: isExpanded ? null : incident.id, event: null });
  const properties = { key: `incident ${incident.id}`, class: `item event ${tone}`, "aria-expanded": isExpanded };
  return button(content, toggle, properties);
}

function expansion(incident, { data, error }, eventRows) {
  const observed = incident.nodes.filter((node) => node.evidence);
  const missed = data?.missed ? `, of which ${format.count(data.missed)} no longer kept` : "";
  const summary = h(
    "div.incident",
    { key: "summary", role: "group", "aria-label": incident.title },
    facts({
      Cause: incident.cause,
      Impact: incident.impact,
      Repair: incident.repair,
      ...offenders(incident),
      Data: incident.data_text,
      Ended: incident.ended_ms && `${format.time(incident.ended_ms)}, ${format.date(incident.ended_ms)}`,
      Seen: observed.length > 0 && observed.map((node) => h("p", {}, `${node.name}: ${node.evidence}`)),
      Events: `${format.count(incident.event_count)}${missed}`,
    }),
    error && notice("bad", error.message),
  );
  return [summary, ...eventRows(data?.events ?? [])];
}
