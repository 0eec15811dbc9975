// The ways to colour the range map. Each gives a cell a mark as well, so that colour is never the only cue.

import * as format from "../lib/format.js";
import { activity, mesh, nodeColor, nodeMarks } from "../lib/mesh.js";

const HEALTH = {
  good: { label: "Healthy", color: "var(--cell-good)", mark: "" },
  copying: { label: "Being copied", color: "var(--cell-busy)", mark: "+" },
  leaving: { label: "A replica is leaving", color: "var(--cell-leaving)", mark: "−" },
  few: { label: "Too few replicas", color: "var(--cell-warn)", mark: "!" },
  unserved: { label: "Not served", color: "var(--cell-bad)", mark: "×" },
};

const LOAD_LEVELS = 5;

/** Returns a function that gives the health of a range. */
export function healthOfRanges() {
  const { nodes, info } = mesh.data;
  const down = new Set(nodes.filter((node) => node.state === "suspect").map((node) => node.id));
  const wanted = Math.min(info.replicas, nodes.filter((node) => node.role === "drone").length);
  return ({ served, holders }) => {
    const has = (state) => holders.some((holder) => holder.state === state);
    if (!served) return HEALTH.unserved;
    if (has("loading")) return HEALTH.copying;
    if (holders.filter((holder) => !down.has(holder.id)).length < wanted) return HEALTH.few;
    return has("leaving") ? HEALTH.leaving : HEALTH.good;
  };
}

export function loadOf(range) {
  return activity.data?.load.get(range.id) ?? 0;
}

/** Each returns the entries of its legend, and a function that picks the entry of a range. */
export const STYLES = {
  head() {
    const marks = nodeMarks();
    const drones = mesh.data.nodes.filter((node) => node.role === "drone");
    const entries = new Map(
      drones.map(({ id, name }) => [id, { label: name, color: nodeColor(id), mark: marks.get(id) }]),
    );
    const pick = ({ served, holders }) => (served && entries.get(holders[0]?.id)) || HEALTH.unserved;
    return { legend: [...entries.values(), HEALTH.unserved], pick };
  },

  health() {
    return { legend: Object.values(HEALTH), pick: healthOfRanges() };
  },

  // The levels are powers of four, so that a few hot ranges do not hide the differences between the others.
  load(ranges) {
    const highest = Math.max(1, ...ranges.map(loadOf));
    const top = Math.max(LOAD_LEVELS - 1, Math.ceil(Math.log2(highest) / 2));
    const levels = Array.from({ length: LOAD_LEVELS }, (_, level) => {
      const bound = 4 ** (top - (LOAD_LEVELS - 1) + level);
      const label = `Up to ${format.count(bound)}/s`;
      return { bound, label, color: `var(--load-${level})`, mark: ["", "·", "•", "●", "■"][level] };
    });
    const pick = (range) =>
      range.served ? (levels.find((it) => loadOf(range) <= it.bound) ?? levels.at(-1)) : HEALTH.unserved;
    return { legend: [...levels, HEALTH.unserved], pick };
  },
};
