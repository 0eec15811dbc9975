// A line chart of the last minutes. Pointing at one chart shows that moment's values in all of them.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { HISTORY_MS } from "../lib/mesh.js";
import { redraw } from "../lib/page.js";
import { card, swatch } from "./widgets.js";

const MIN_SPAN_MS = 30_000;
/** Points that are further apart are not connected. A tab in the background may poll only once a minute. */
const MAX_GAP_MS = 90_000;

/** The pointer's position, from 0 at the left edge to 1 at the right. */
let pointer = null;

/** Each series has a `name`, a `color`, a `value` function of a point, and optionally `isDashed`. */
export function chart({ title, history, series, formatValue, base = 10 }) {
  const end = history.at(-1)?.time ?? Date.now();
  const span = Math.min(HISTORY_MS, Math.max(MIN_SPAN_MS, end - (history[1]?.time ?? end)));
  const highest = Math.max(0, ...series.map((line) => Math.max(...history.map((point) => line.value(point) || 0))));
  const top = roundUp(Math.max(1.9, highest), base);
  const x = (point) => 100 - ((end - point.time) / span) * 100;
  const y = (value) => 100 - (value / top) * 100;
  const shown = (pointer !== null && history.find((point) => x(point) >= pointer * 100)) || history.at(-1);
  const plot = h(
    "svg.plot",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true, onpointermove, onpointerleave },
    [0, 50, 100].map((level) => h("line.grid", { x1: 0, x2: 100, y1: level, y2: level })),
    series.map((line, index) => paths(line, segments(history, line, x, y), index === 0 && series.length < 3)),
    pointer !== null && shown && h("line.cursor", { x1: x(shown), x2: x(shown), y1: 0, y2: 100 }),
  );
  const levels = [top, top / 2].map((level) => h("span", {}, highest > 0 && formatValue(level)));
  const entry = ({ name, color, value }) =>
    h("li", {}, swatch(color), h("bdi", {}, name), h("b", {}, formatValue(shown && value(shown))));
  return card(
    title,
    h("span.muted", {}, pointer !== null && shown && format.time(shown.time)),
    h(
      "div.chart",
      {},
      h("div.levels", { "aria-hidden": true }, levels, h("span", {}, "0")),
      plot,
      h("div.times", { "aria-hidden": true }, h("span", {}, format.time(end - span)), h("span", {}, format.time(end))),
    ),
    h("ul.legend", {}, series.map(entry)),
  );
}

/** The next round number. Sizes are round in base 2. */
function roundUp(value, base) {
  const power = base ** Math.floor(Math.log(value) / Math.log(base));
  return power * [1, 1.5, 2, 3, 4, 6, 8, 10].find((factor) => power * factor >= value * 1.02 || factor === 10);
}

/** Runs of connected coordinates. */
function segments(history, line, x, y) {
  const runs = [[]];
  for (const [index, point] of history.entries()) {
    const value = line.value(point);
    if (!Number.isFinite(value) || point.time - history[index - 1]?.time > MAX_GAP_MS) runs.push([]);
    if (Number.isFinite(value)) runs.at(-1).push([x(point).toFixed(2), y(value).toFixed(2)]);
  }
  return runs.filter((run) => run.length > 0);
}

function paths({ color, isDashed }, runs, isFilled) {
  const style = { "--color": color };
  // The first point is repeated, so that a single one shows as a dot.
  const outline = (run) => `M${run[0]}L${run.join(" ")}`;
  const area = (run) => `${outline(run)}V100H${run[0][0]}z`;
  return [
    isFilled && h("path.area", { style, d: runs.map(area).join("") }),
    h("path.line", { style, class: isDashed && "dashed", d: runs.map(outline).join("") }),
  ];
}

function onpointermove(event) {
  const { left, width } = event.currentTarget.getBoundingClientRect();
  pointer = (event.clientX - left) / width;
  redraw();
}

function onpointerleave() {
  pointer = null;
  redraw();
}
