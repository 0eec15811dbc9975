// The frame around the views: navigation, the theme, and the state of the connection to the node.

import { h } from "./lib/dom.js";
import * as format from "./lib/format.js";
import { mesh, startPolling } from "./lib/mesh.js";
import { link, redraw, route, start } from "./lib/page.js";
import { dialog, toasts } from "./parts/dialog.js";
import { assess } from "./parts/health.js";
import { icon } from "./parts/icons.js";
import { themeButton } from "./parts/theme.js";
import { badge, button, empty, notice } from "./parts/widgets.js";
import { timeline } from "./views/events.js";
import { groups } from "./views/groups.js";
import { hotspots } from "./views/hotspots.js";
import { openFailure } from "./views/incidents.js";
import { keys } from "./views/keys.js";
import { memory } from "./views/memory.js";
import { nodePage } from "./views/node.js";
import { overview } from "./views/overview.js";
import { ranges } from "./views/ranges.js";
import { search } from "./views/search.js";

const VIEWS = {
  overview: { title: "Overview", describe: overview },
  ranges: { title: "Ranges", describe: ranges },
  groups: { title: "Groups", describe: groups },
  memory: { title: "Memory", describe: memory },
  events: { title: "Events", describe: timeline },
  hotspots: { title: "Hot spots", describe: hotspots },
  keys: { title: "Keys", describe: keys },
  search: { title: "Search", describe: search },
  node: { title: "Node", describe: nodePage, parent: "overview" },
};

function page() {
  const { view, parameters } = route();
  const name = Object.hasOwn(VIEWS, view) ? view : "overview";
  const { title, describe, parent } = VIEWS[name];
  const [tone, word] = condition();
  document.title = `${title} · ${word} · keyval`;
  const content = mesh.data ? describe(parameters) : !mesh.error && empty("Loading…");
  return [
    button("Skip to the content", () => document.querySelector("main").focus(), { class: "skip" }),
    sidebar(parent ?? name),
    h(
      "main",
      { tabindex: -1 },
      h(
        "header",
        {},
        h("h1", {}, title),
        h("span", { role: "status", "aria-label": "Mesh" }, badge(tone, word)),
        themeButton(),
      ),
      mesh.error && connectionNotice(),
      h("div.view", { key: name, class: mesh.error && "stale" }, content),
    ),
    toasts(),
    dialog(),
  ];
}

function condition() {
  if (mesh.error) return ["bad", mesh.error.status > 0 ? "No access" : "Disconnected"];
  return mesh.data ? assess(mesh.data, openFailure()) : ["busy", "Connecting"];
}

function sidebar(current) {
  const entry = ([name, { title }]) =>
    h("a", { href: link(name), "aria-current": name === current ? "page" : null }, icon(name), title);
  const listed = Object.entries(VIEWS).filter(([, view]) => !view.parent);
  const { status, info } = mesh.data ?? {};
  return h(
    "div.sidebar",
    {},
    h("div.brand", {}, h("img", { src: "ui/icon.svg", alt: "" }), "keyval"),
    h("nav", { "aria-label": "Views" }, listed.map(entry)),
    status &&
      h(
        "footer",
        {},
        h("p", {}, "Served by ", h("b", {}, status.me.name)),
        h("p", {}, "User ", h("b", {}, info.user), !info.admin && " (read only)"),
        h("p", {}, `Version ${info.version}`),
      ),
  );
}

function connectionNotice() {
  if (!mesh.data || mesh.error.status > 0) return notice("bad", mesh.error.message);
  const others = mesh.data.nodes.filter((node) => !node.me && node.state === "up");
  const consoleLink = (node) => h("a", { href: `${location.protocol}//${node.console}/${location.hash}` }, node.name);
  return notice(
    "bad",
    h(
      "p",
      {},
      h("b", {}, `Lost contact with ${mesh.data.status.me.name}. `),
      `This page shows the state at ${format.time(mesh.loadedAt)}, and keeps retrying.`,
    ),
    others.length > 0 && h("p.row", {}, "Other consoles:", others.map(consoleLink)),
  );
}

addEventListener("hashchange", () => {
  scrollTo(0, 0);
  redraw();
});
addEventListener("keydown", (event) => {
  if (event.key !== "Escape" || document.querySelector("dialog")) return;
  const current = document.querySelector('.items [aria-current="true"]');
  document.querySelector(".details > header button")?.click();
  current?.focus();
});
start(page);
startPolling();
