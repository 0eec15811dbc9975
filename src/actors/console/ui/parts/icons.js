// Line icons on a grid of 24 by 24.

import { h } from "../lib/dom.js";

const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";

const PATHS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  ranges: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z",
  groups: "M12 3 3 8l9 5 9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  memory: "M3 7h18v9H3zM7 16v3M12 16v3M17 16v3M8 10v3M12 10v3M16 10v3",
  events: `${CIRCLE}M12 7v5l3 2`,
  hotspots: "M13 3 5 14h6l-1 7 8-11h-6z",
  search: "M10.5 4a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM15.2 15.2 20 20",
  keys: "M8 11a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM11.3 12.3 20 4M16 8l3 3",
  good: `${CIRCLE}M8 12.5l3 3 5-6.5`,
  busy: "M20 12a8 8 0 1 1-2.6-5.9M20 4v4h-4",
  warn: "M12 4 2.5 20h19zM12 10v4M12 17v.1",
  bad: `${CIRCLE}M9 9l6 6M15 9l-6 6`,
  note: `${CIRCLE}M12 11v5M12 8v.1`,
  close: "M6 6l12 12M18 6 6 18",
  theme: `${CIRCLE}M12 3v18M12 8h8M12 12h9M12 16h8`,
};

export function icon(name) {
  return h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": true }, h("path", { d: PATHS[name] }));
}
