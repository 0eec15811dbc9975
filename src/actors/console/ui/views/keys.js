// The key browser's search form and list of results.

import { get } from "../lib/api.js";
import { TYPES } from "../lib/data-types.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { redraw, setParameters } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { button, card, empty, itemList, loaded, placeholder, select } from "../parts/widgets.js";
import { keyDetails } from "./key-details.js";
import { keyName, typeTag } from "./key-labels.js";

const DATABASES = Array.from({ length: 16 }, (_, number) => [String(number), `Database ${number}`]);
const TYPE_OPTIONS = [["", "All types"], ...Object.keys(TYPES).map((type) => [type, type])];

/** A search that finds nothing pauses after this many requests, so that it does not scan a large database unasked. */
const MAX_EMPTY_REQUESTS = 10;

const results = new Resource();
let searches = 0;

export function keys({ db = "0", q = "", type = "", hex }) {
  const query = { db, type, pattern: q === "" || /[*?[]/.test(q) ? q : `*${q}*` };
  results.follow(JSON.stringify([query, searches]), () => search(query, null));
  const list = card(
    "Keys",
    h("span.muted", {}, tally(results.data)),
    loaded(results, (found) => keyList(found, query, hex)),
  );
  const detail =
    hex === undefined ? placeholder("keys", "Select a key to see its value.") : keyDetails(db, hex, updateListed);
  return [searchForm(db, type, q), h("div.split.browser", {}, list, detail)];
}

function searchForm(db, type, q) {
  const submit = (form) => {
    const fields = Object.fromEntries(new FormData(form));
    searches += 1;
    setParameters({
      db: fields.db,
      q: fields.q || null,
      type: fields.type || null,
      ...(fields.db !== db && { hex: null }),
    });
  };
  const onsubmit = (event) => {
    event.preventDefault();
    submit(event.target);
  };
  const onchange = (event) => submit(event.target.form);
  const field = { name: "q", type: "search", value: q, placeholder: "Part of a key, or a pattern like user:*" };
  return h(
    "form.search",
    { role: "search", onsubmit },
    select({ name: "db", "aria-label": "Database", onchange }, DATABASES, db),
    select({ name: "type", "aria-label": "Type", onchange }, TYPE_OPTIONS, type),
    h("input", { ...field, "aria-label": "Pattern", autocomplete: "off", autocapitalize: "off", spellcheck: "false" }),
    h("button.primary", {}, "Search"),
  );
}

/** Continues after `earlier`, if given. New keys are sorted and appended, so that the listed ones stay in place. */
async function search(query, earlier) {
  const known = new Set(earlier?.keys.map((key) => key.hex));
  const found = { keys: [], total: earlier?.total, next: earlier?.next };
  for (let requests = 0; requests < MAX_EMPTY_REQUESTS; requests += 1) {
    const reply = await get("keys", { ...query, cursor: found.next });
    found.keys.push(...reply.keys.filter((key) => key.hex === null || !known.has(key.hex)));
    found.total ??= reply.total;
    found.next = reply.next;
    if (found.keys.length > 0 || found.next === null) break;
  }
  found.keys.sort((a, b) => a.text.localeCompare(b.text, "en", { numeric: true }));
  return { ...found, keys: [...(earlier?.keys ?? []), ...found.keys] };
}

function tally(found) {
  if (!found) return "";
  return `${format.count(found.keys.length)} ${Number.isFinite(found.total) ? `of ${format.count(found.total)}` : "found"}`;
}

function keyList(found, query, selected) {
  const searchOn = () => results.isLoading || results.load(() => search(query, found));
  const nothing = found.next === null ? "No key matches." : "No match so far.";
  return [
    found.keys.length > 0
      ? itemList(
          "Keys",
          found.keys.map((key) => keyRow(key, selected)),
        )
      : empty(nothing),
    found.next !== null && button(results.isLoading ? "Searching…" : "Load more", searchOn),
  ];
}

function keyRow(key, selected) {
  const content = [
    typeTag(key.type),
    keyName(key),
    h("small.muted", { title: "TTL" }, key.ttl_ms !== null && format.duration(key.ttl_ms)),
    h("small.muted", {}, format.bytes(key.bytes)),
  ];
  const properties = { key: key.hex, class: "item key", "aria-current": key.hex === selected };
  if (key.hex === null) return h("div.item.key", { title: "This key is too long to open in the console" }, content);
  return button(content, () => setParameters({ hex: key.hex }), properties);
}

/** Applies a change of a key to its row. Null removes the row. */
function updateListed(hex, changes) {
  const found = results.data;
  if (!found) return;
  found.keys = found.keys.flatMap((key) => (key.hex !== hex ? [key] : changes ? [{ ...key, ...changes }] : []));
  if (!changes && found.total > 0) found.total -= 1;
  redraw();
}
