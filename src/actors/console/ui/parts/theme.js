// The choice between the light and the dark theme. Without one, the page follows the system.

import { icon } from "./icons.js";
import { button } from "./widgets.js";

const STORAGE_KEY = "keyval-theme";

const root = document.documentElement;

function withStorage(use) {
  try {
    return use(localStorage);
  } catch {
    // The browser may forbid storage. The choice then lasts until the page is closed.
    return null;
  }
}

function toggle() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const chosen = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  root.dataset.theme = chosen === system ? "" : chosen;
  withStorage((storage) => storage.setItem(STORAGE_KEY, root.dataset.theme));
}

export function themeButton() {
  const label = "Switch between light and dark";
  return button(icon("theme"), toggle, { class: "quiet", "aria-label": label, title: label });
}

root.dataset.theme = withStorage((storage) => storage.getItem(STORAGE_KEY)) ?? "";
