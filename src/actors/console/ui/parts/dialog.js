// The modal dialog that confirms a change, and the message that reports its result.

import { h } from "../lib/dom.js";
import { redraw } from "../lib/page.js";
import { icon } from "./icons.js";
import { button, notice } from "./widgets.js";

const TOAST_MS = 8000;

let current = null;
let toast = null;

/**
 * Opens the dialog. `content` describes its body on each redraw, and `isReady` tells whether it may be confirmed. `confirm` gets the
 * form's fields, makes the change, and returns a message.
 */
export function openDialog(options) {
  current = { isReady: () => true, ...options, isBusy: false, error: null };
  redraw();
}

export function dialog() {
  if (!current) return null;
  const { title, content, confirmLabel, isDangerous, isReady, isBusy, error } = current;
  const cancel = button("Cancel", (event) => event.target.closest("dialog").close());
  const confirm = h(
    "button",
    { class: isDangerous ? "danger" : "primary", disabled: isBusy || !isReady() },
    confirmLabel,
  );
  return h(
    "dialog",
    { "aria-labelledby": "dialog-title", mounted: (element) => element.showModal(), onclose },
    h(
      "form",
      { onsubmit },
      h("h2", { id: "dialog-title" }, title),
      h("div.stack", {}, content()),
      error && notice("bad", error.message),
      h("footer", {}, cancel, confirm),
    ),
  );
}

export function toasts() {
  return h("div.toasts", { role: "status" }, toast && h("div.toast", {}, icon("good"), toast.text));
}

function onclose() {
  current = null;
  redraw();
}

async function onsubmit(event) {
  event.preventDefault();
  const [opened, form] = [current, event.target];
  Object.assign(opened, { isBusy: true, error: null });
  redraw();
  try {
    showToast(await opened.confirm(Object.fromEntries(new FormData(form))));
    form.closest("dialog").close();
  } catch (error) {
    opened.error = error;
  }
  opened.isBusy = false;
  redraw();
}

function showToast(text) {
  clearTimeout(toast?.timer);
  const hide = () => {
    toast = null;
    redraw();
  };
  toast = { text, timer: setTimeout(hide, TOAST_MS) };
}
