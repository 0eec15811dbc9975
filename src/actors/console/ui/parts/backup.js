// The age and outcome of the last scheduled backup, for the overview.

import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { badge, card, facts, notice } from "./widgets.js";

const calendar = new Intl.DateTimeFormat("en", { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

/** Nothing if no backups are scheduled. The list of problems explains a failure. */
export function backupCard({ backup }) {
  if (!backup) return null;
  const { last, running, failure } = backup;
  const figures = {
    "Last backup": last ? `${format.duration(backup.age_ms)} ago, by ${last.node}` : "None yet",
    Size: last && `${format.plural(last.keys, "key")}, ${format.bytes(last.bytes)}`,
    Took: last && format.duration(last.duration_ms),
    Running: running && `On ${running.node} since ${calendar.format(running.started_ms)}`,
    [failure ? "Next attempt" : "Next"]: !running && calendar.format(failure?.retry_ms ?? backup.due_ms),
    Schedule: h("code", {}, backup.schedule),
    Keeps: format.plural(backup.keep, "backup"),
    Location: h("code", { style: { "overflow-wrap": "anywhere" } }, last?.location ?? backup.target),
  };
  const warnings = (last?.warnings ?? []).map((warning) => notice("note", warning));
  return card("Backups", badge(...outcome(backup)), facts(figures), warnings);
}

function outcome({ last, running, failure, overdue }) {
  if (failure) return ["bad", "Failed"];
  if (overdue) return ["warn", "Overdue"];
  if (running) return ["busy", "Running"];
  if (last?.keys === 0) return ["note", "Empty"];
  return last ? ["good", "Up to date"] : ["note", "Scheduled"];
}
