// The bar above the charts: the choice of their period, and the incidents in it.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { DAY_MS, incidentsIn, now, period, showPeriod, WINDOWS } from "../lib/history.js";
import { link } from "../lib/page.js";
import { icon } from "./icons.js";
import { button, notice, segmented } from "./widgets.js";

const LISTED_INCIDENTS = 5;

export function periodBar({ data, error }) {
  const { name, ms, end } = period();
  const labels = Object.fromEntries(Object.entries(WINDOWS).map(([key, { label }]) => [key, label]));
  const last = end ?? now();
  // A disabled button would lose the focus.
  const move = (label, to, isPossible) =>
    button(label, () => isPossible && showPeriod(name, to), { "aria-disabled": !isPossible });
  return h(
    "section.period.stack",
    { "aria-label": "Period" },
    h(
      "div.row",
      {},
      segmented("Window", labels, name, (chosen) => showPeriod(chosen, end)),
      h(
        "div.segmented",
        { role: "group", "aria-label": "Move" },
        move("Earlier", last - ms / 2, last - ms > now() - DAY_MS + 60_000),
        move("Later", last + ms / 2, end !== null),
        move("Now", null, end !== null),
      ),
      h(
        "span.muted",
        {},
        data && `One point is ${format.duration(data.step_ms)}. Thin lines are peaks, and grey means no data.`,
      ),
    ),
    error?.status > 0 && notice("warn", `The history is not available: ${error.message}`),
    data?.shared === false && notice("note", "Until all nodes are upgraded, this node has only its own history."),
    data && incidentList(incidentsIn(data)),
  );
}

function incidentList(incidents) {
  const item = ({ id, kind, began_ms, title }) => {
    const tone = kind === "change" ? "busy" : "bad";
    const label = h("a", { href: link("events", { incident: id }) }, title);
    return h("li", { key: id, class: tone }, icon(tone), h("time", {}, format.dayAndTime(began_ms)), label);
  };
  const hidden = incidents.length - LISTED_INCIDENTS;
  const more = hidden > 0 && h("li.muted", {}, `and ${format.plural(hidden, "earlier incident")}`);
  const items = incidents.slice(-LISTED_INCIDENTS).reverse().map(item);
  return items.length > 0 && h("ul.incident-links", { "aria-label": "Incidents in this period" }, items, more);
}
