// A line chart of a reply of /api/history. Pointing at one chart shows that moment's values in all of them, and a click zooms in.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { endOf, incidentsIn, period, showPeriod, WINDOWS } from "../lib/history.js";
import { redraw } from "../lib/page.js";
import { card, swatch } from "./widgets.js";

/** The pointer's position, from 0 at the left edge to 1 at the right. */
let pointer = null;

/** The outlines of each list of values, so that moving the pointer does not compute them again. */
const outlines = new WeakMap();

/** A line for a series of the history. A rate also has the peaks of its points. */
export function line(history, name, series, color, isDashed = false) {
  return { name, color, isDashed, values: history?.series[series], peaks: history?.series[`${series}_peak`] };
}

export function throughputChart(history) {
  const lines = [
    line(history, "Commands/s", "commands", "var(--accent)"),
    line(history, "Errors/s", "errors", "var(--bad)", true),
  ];
  return chart({ title: "Throughput", history, lines, formatValue: format.compact });
}

export function latencyChart(history, title) {
  const lines = [
    line(history, "p99", "p99_us", "var(--accent)"),
    line(history, "Median", "p50_us", "var(--good)", true),
  ];
  return chart({ title, history, lines, formatValue: format.microseconds });
}

/** Each line has a `name`, a `color`, `values`, and optionally `peaks` and `isDashed`. The scale reaches at least `least`. */
export function chart({ title, history, lines, formatValue, base = 10, least = 1.9 }) {
  const columns = history?.series.commands.length ?? 0;
  const highest = Math.max(0, ...lines.map((it) => Math.max(0, ...(it.peaks ?? it.values ?? []))));
  const top = roundUp(Math.max(least, highest), base);
  const pointed = pointer === null || !history ? null : Math.min(columns - 1, Math.floor(pointer * columns));
  const zoom = history && period().closer && ((event) => zoomIn(history, position(event)));
  const plot = h(
    "svg.plot",
    {
      viewBox: `0 0 ${columns || 1} 100`,
      preserveAspectRatio: "none",
      "aria-hidden": true,
      class: zoom && "zoomable",
      onpointermove,
      onpointerleave,
      onclick: zoom || null,
    },
    [0, 50, 100].map((level) => h("line.grid", { x1: 0, x2: columns || 1, y1: level, y2: level })),
    history && [background(history), lines.map((it, index) => paths(it, top, index === 0 && lines.length < 3))],
    pointed !== null && h("line.cursor", { x1: pointed + 0.5, x2: pointed + 0.5, y1: 0, y2: 100 }),
  );
  const levels = [top, top / 2].map((level) => h("span", {}, highest > 0 && formatValue(level)));
  const times = history && [history.start_ms, endOf(history)].map((ms) => h("span", {}, format.dayAndTime(ms)));
  const entries = lines.map((it) => legendEntry(it, pointed, formatValue));
  return card(
    title,
    h("span.muted", {}, pointed !== null && format.time(history.start_ms + pointed * history.step_ms)),
    h(
      "div.chart",
      {},
      h("div.levels", { "aria-hidden": true }, levels, h("span", {}, "0")),
      plot,
      h("div.times", { "aria-hidden": true }, times || "\u00a0"),
    ),
    h("ul.legend", {}, entries),
  );
}

/** The values of the point under the pointer. Without one, the last value and the peak of the whole period. */
function legendEntry({ name, color, values = [], peaks }, pointed, formatValue) {
  const known = (peaks ?? values).filter((value) => value !== null);
  const peak = pointed === null ? Math.max(...known) : peaks?.[pointed];
  const value = h("b", {}, formatValue(values.at(pointed ?? -1)));
  return h("li", {}, swatch(color), h("bdi", {}, name), value, peak > 0 && h("span", {}, `peak ${formatValue(peak)}`));
}

/** The next round number. Sizes are round in base 2. */
function roundUp(value, base) {
  const power = base ** Math.floor(Math.log(value) / Math.log(base));
  return power * [1, 1.5, 2, 3, 4, 6, 8, 10].find((factor) => power * factor >= value * 1.02 || factor === 10);
}

/** The first and last index of each run of values that pass a test. */
function runs(values, test) {
  const found = [];
  for (const [index, value] of values.entries()) {
    if (!test(value)) continue;
    if (found.at(-1)?.[1] === index - 1) found.at(-1)[1] = index;
    else found.push([index, index]);
  }
  return found;
}

/** Bands for the times without any sample, and for incidents. */
function background(history) {
  const band = (from, to) => `M${from} 0H${to}V100H${from}z`;
  const column = (ms) =>
    (Math.min(Math.max(ms, history.start_ms), endOf(history)) - history.start_ms) / history.step_ms;
  const gaps = runs(history.series.commands, (value) => value === null).map(([first, last]) => band(first, last + 1));
  const mark = ({ kind, began_ms, end }) =>
    h("path.incident-band", { class: kind === "change" ? "busy" : "bad", d: band(column(began_ms), column(end)) });
  return [h("path.gap", { d: gaps.join("") }), incidentsIn(history).map(mark)];
}

/** A stroke and an area, both broken wherever a value is missing. */
function outline(values, top) {
  if (outlines.get(values)?.top === top) return outlines.get(values);
  const y = (index) => (100 - (values[index] / top) * 100).toFixed(1);
  const parts = runs(values, (value) => value !== null).map(([first, last]) => {
    const points = values.slice(first, last + 1).map((_, offset) => `${first + offset + 0.5} ${y(first + offset)}`);
    const stroke = `M${first} ${y(first)}L${points.join(" ")}H${last + 1}`;
    return { stroke, area: `${stroke}V100H${first}z` };
  });
  const join = (name) => parts.map((part) => part[name]).join("");
  outlines.set(values, { top, stroke: join("stroke"), area: join("area") });
  return outlines.get(values);
}

function paths({ color, isDashed, values, peaks }, top, isFilled) {
  const style = { "--color": color };
  return [
    isFilled && h("path.area", { style, d: outline(values, top).area }),
    peaks && h("path.line.peak", { style, d: outline(peaks, top).stroke }),
    h("path.line", { style, class: isDashed && "dashed", d: outline(values, top).stroke }),
  ];
}

function zoomIn(history, share) {
  const { closer } = period();
  showPeriod(closer, history.start_ms + share * (endOf(history) - history.start_ms) + WINDOWS[closer].ms / 2);
}

function position(event) {
  const { left, width } = event.currentTarget.getBoundingClientRect();
  return Math.max(0, (event.clientX - left) / width);
}

function onpointermove(event) {
  pointer = position(event);
  redraw();
}

function onpointerleave() {
  pointer = null;
  redraw();
}
