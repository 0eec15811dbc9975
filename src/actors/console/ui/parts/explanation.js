// The state and history of a node or a range, as `keyval ctl explain` shows them.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { tick } from "../lib/mesh.js";
import { Resource } from "../lib/resource.js";

const SHOWN_EVENTS = 8;

const KINDS = {
  CommanderElected: ["good", "Commander elected"],
  CommanderLost: ["warn", "Commander lost"],
  NodeAdmitted: ["note", "Node admitted"],
  NodeUp: ["good", "Node up"],
  NodeSuspect: ["warn", "Node suspect"],
  NodeLost: ["bad", "Node lost"],
  NodeRemoved: ["note", "Node removed"],
  NodeDraining: ["busy", "Drain"],
  SeatsChanged: ["note", "Voters changed"],
  ChainsChanged: ["busy", "Replicas changed"],
  RangesLost: ["bad", "Ranges lost"],
  SettingChanged: ["note", "Setting changed"],
  ClockSkew: ["warn", "Clock skew"],
  Noticed: ["note", "Notice"],
};

const explanation = new Resource();

/** The tone and the title of an event. */
export function classify({ kind }) {
  return KINDS[kind] ?? ["note", kind];
}

/** Keeps the explanation of "node:ID" or "range:N" current. */
export function explain(what) {
  return explanation.follow(what, () => get("explain", { what }), tick(2));
}

export function currentState({ what, now }) {
  return [
    h("h3", {}, `Now: ${what}`),
    h(
      "ul.lines",
      {},
      now.map((line) => h("li", {}, line)),
    ),
  ];
}

/** The last of these events, oldest first. */
export function history(title, events) {
  const item = (event) =>
    h(
      "li",
      { key: event.number || `${event.wall_ms} ${event.text}`, class: classify(event)[0] },
      h("time", {}, format.time(event.wall_ms)),
      h("p", {}, event.text),
    );
  return events.length > 0 && [h("h3", {}, title), h("ol.history", {}, events.slice(-SHOWN_EVENTS).map(item))];
}
