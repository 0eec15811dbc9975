// The period that the charts show, which is part of the URL, and the history that the node has for it.

import { get } from "./api.js";
import { tick } from "./mesh.js";
import { link, route, setParameters } from "./page.js";
import { Resource } from "./resource.js";

const MINUTE = 60_000;
export const DAY_MS = 24 * 60 * MINUTE;

/** For each window its label, its length, the seconds between updates, and the window that a click zooms in to. */
export const WINDOWS = {
  "15m": { label: "15 min", ms: 15 * MINUTE, refresh: 2 },
  "1h": { label: "1 h", ms: 60 * MINUTE, refresh: 5, closer: "15m" },
  "6h": { label: "6 h", ms: 360 * MINUTE, refresh: 15, closer: "1h" },
  "24h": { label: "24 h", ms: DAY_MS, refresh: 15, closer: "1h" },
};

const history = new Resource();
const incidents = new Resource();

/** The window's name and properties, and its end. That is null while the charts follow the present. */
export function period() {
  const { parameters } = route();
  const name = Object.hasOwn(WINDOWS, parameters.window) ? parameters.window : "15m";
  return { name, ...WINDOWS[name], end: /^\d{1,15}$/.test(parameters.end) ? Number(parameters.end) : null };
}

/** The time by the mesh's clock, from which the browser's may differ. */
export function now() {
  return history.data?.now_ms ?? Date.now();
}

/** Shows a window that ends at this time, as far as the kept day allows. */
export function showPeriod(name, end) {
  const kept = end === null ? null : Math.round(Math.max(end, now() - DAY_MS + WINDOWS[name].ms));
  setParameters({ window: name, end: kept < now() - 10_000 ? kept : null });
}

/** Keeps the history of a node current, or without one that of the mesh, and the incidents too. */
export function followHistory(node = null) {
  const { ms, end, refresh } = period();
  const parameters = { window_s: ms / 1000, end_ms: end, node };
  incidents.follow("all", () => get("incidents"), tick(5));
  return history.follow(JSON.stringify(parameters), () => get("history", parameters), tick(end ? 15 : refresh));
}

/** A link to a view that shows the same period. */
export function periodLink(view, parameters = {}) {
  const { window, end } = route().parameters;
  return link(view, { ...parameters, window, end });
}

export function nodeLink(id) {
  return periodLink("node", { id });
}

/** The time at which the last column of a reply ends. */
export function endOf({ start_ms, step_ms, series }) {
  return start_ms + step_ms * series.commands.length;
}

/** The incidents that overlap a reply's period, oldest first, each with the `end` of its mark. */
export function incidentsIn(reply) {
  const withEnd = (incident) => ({ ...incident, end: incident.began_ms + markedMs(incident) });
  const all = (incidents.data?.incidents ?? []).map(withEnd);
  return all.filter(({ began_ms, end }) => end >= reply.start_ms && began_ms <= endOf(reply));
}

// A node may stay away for days after its ranges are repaired. That time is not marked, or it would cover the charts.
function markedMs({ kind, state, duration_ms, unserved, under_replicated, leaderless_ms }) {
  const harmMs = Math.max(unserved.ms, under_replicated.ms, leaderless_ms);
  return state === "open" || kind === "change" || harmMs === 0 ? duration_ms : Math.min(harmMs, duration_ms);
}
