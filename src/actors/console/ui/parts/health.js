// The mesh's health in one sentence, its problems, and the progress of moves.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { icon } from "./icons.js";
import { meter } from "./widgets.js";

/** A tone, a word and a sentence. `failure` is an open incident, if there is one. */
export function assess({ status, nodes }, failure) {
  const { ranges, problems } = status;
  const moving = status.progress?.left || ranges.loading + ranges.leaving;
  const grave = problems.find((problem) => problem.grave);
  const down = nodes.filter((node) => node.state === "suspect");
  if (!status.mesh) return ["warn", "Joining", "This node belongs to no mesh yet."];
  if (ranges.unserved > 0) {
    return [
      "bad",
      "Unavailable",
      `${format.count(ranges.unserved)} of ${format.plural(ranges.total, "range")} cannot be served.`,
    ];
  }
  if (!status.commander) return ["bad", "No commander", "The mesh has no commander, so it cannot repair itself."];
  if (down.length > 0) {
    const subject = down.length === 1 ? `${down[0].name} does` : `${down.length} nodes do`;
    return ["warn", "Degraded", `${subject} not answer, but every range is served.`];
  }
  if (grave) return ["warn", "Degraded", `The mesh needs attention: ${grave.what}.`];
  if (failure) return ["warn", "Incident", `Every range is served, but an incident is open: ${failure.title}.`];
  if (moving > 0)
    return ["busy", "Rebalancing", `The mesh is healthy, and is moving ${format.plural(moving, "range")}.`];
  const up = `${format.plural(status.nodes.up, "node is", "nodes are")} up`;
  return ["good", "Healthy", `The mesh is healthy: ${up} and every range is served.`];
}

/** The node puts commands between backticks. */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 === 1 ? h("code", {}, part) : part));
}

export function problemList({ problems }) {
  const item = ({ grave, what, doing }) => {
    const tone = grave ? "warn" : "note";
    return h("li", { class: tone }, icon(tone), h("div", {}, h("p", {}, what), h("p.muted", {}, withCode(doing))));
  };
  const listed = problems.filter((problem) => problem.code !== "ranges-moving");
  return listed.length > 0 && h("ul.problems", { "aria-label": "Problems" }, listed.map(item));
}

export function moveProgress({ progress }) {
  if (!progress) return null;
  const { done, left, bytes, rate, remaining_s } = progress;
  const figures = [`${format.bytes(bytes)} copied`, `${format.bytes(rate)}/s`];
  if (remaining_s !== null) figures.push(`${format.duration(remaining_s * 1000)} left`);
  return h(
    "div.progress",
    {},
    h("b", {}, `${format.count(done)} of ${format.plural(done + left, "range")} moved`),
    h("span.muted", {}, figures.join(" · ")),
    meter(done / (done + left)),
  );
}
