// Redraws the page, and keeps the current view and its selection in the URL.

import { queryString } from "./api.js";
import { render } from "./dom.js";

let describePage = () => [];
let isScheduled = false;

export function start(describe) {
  describePage = describe;
  redraw();
}

/** Several calls in one turn of the event loop cause one update. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    render(document.body, describePage());
  });
}

/** The view's name and parameters, from a fragment like "#/keys?db=1". */
export function route() {
  const [path, query] = location.hash.split("?");
  return { view: path.slice(2) || "overview", parameters: Object.fromEntries(new URLSearchParams(query)) };
}

export function link(view, parameters = {}) {
  return [`#/${view}`, queryString(parameters)].filter(Boolean).join("?");
}

/** Changes parameters of the current view, without an entry in the history. Null removes one. */
export function setParameters(changes) {
  const { view, parameters } = route();
  history.replaceState(null, "", link(view, { ...parameters, ...changes }));
  redraw();
}
