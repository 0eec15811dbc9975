// The search indexes of a database, and a query on one of them.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { setParameters } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { badge, button, card, empty, loaded, select, table } from "../parts/widgets.js";

const DATABASES = Array.from({ length: 16 }, (_, number) => [String(number), `Database ${number}`]);

/** Each update asks all heads for the figures of every index. */
const UPDATE_MS = 5000;

const COLUMNS = [
  { title: "Index", cell: ({ name }) => button(name, () => setParameters({ index: name, q: "*", offset: null })) },
  {
    title: "Keys",
    cell: ({ key_type, prefixes }) => `${key_type} ${prefixes.map((prefix) => `${prefix}*`).join(" ")}`,
  },
  { title: "Fields", cell: ({ fields }) => fields.map(([name, type]) => `${name} (${type})`).join(", ") },
  { title: "Documents", class: "number", cell: ({ documents }) => format.count(documents) },
  { title: "Memory", class: "number", cell: ({ bytes }) => format.bytes(bytes) },
  { title: "State", cell: state },
];

const MATCH_COLUMNS = [
  { title: "Key", cell: ({ key }) => key },
  {
    title: "Fields",
    cell: ({ fields }) => fields.map(([name, value]) => h("div", {}, h("span.muted", {}, `${name} `), value)),
  },
];

const indexes = new Resource();
const matches = new Resource();
let searches = 0;

export function search({ db = "0", index, q = "*", offset = "0" }) {
  indexes.follow(db, () => get("indexes", { db }), Math.floor(Date.now() / UPDATE_MS));
  const onchange = (event) => setParameters({ db: event.target.value, index: null, q: null, offset: null });
  const list = card(
    "Indexes",
    select({ "aria-label": "Database", onchange }, DATABASES, db),
    loaded(indexes, (data) =>
      data.indexes.length > 0
        ? table(COLUMNS, data.indexes, ({ name }) => name)
        : empty("This database has no index. FT.CREATE adds one."),
    ),
  );
  return index === undefined ? list : [list, queryForm(q), results({ db, index, query: q, offset })];
}

function state({ indexed, failures }) {
  if (indexed < 1) return badge("busy", `Indexing, ${format.percent(indexed)}`);
  return failures > 0 ? badge("warn", `${format.plural(failures, "document")} left out`) : badge("good", "Ready");
}

function queryForm(q) {
  const onsubmit = (event) => {
    event.preventDefault();
    searches += 1;
    setParameters({ q: new FormData(event.target).get("q") || "*", offset: null });
  };
  const field = { name: "q", type: "search", value: q, placeholder: "Words, @tag:{value} or @number:[1 10]" };
  return h(
    "form.search",
    { role: "search", onsubmit },
    h("input", { ...field, "aria-label": "Query", autocomplete: "off", autocapitalize: "off", spellcheck: "false" }),
    h("button.primary", {}, "Run"),
  );
}

function results(request) {
  matches.follow(JSON.stringify([request, searches]), () => get("search", request));
  return card(
    `Matches in ${request.index}`,
    h("span.muted", {}, matches.data && `${format.count(matches.data.total)} found`),
    loaded(matches, ({ rows, next }) => [
      rows.length > 0 ? table(MATCH_COLUMNS, rows, (_, number) => number) : empty("No document matches."),
      next !== null && button("Next page", () => setParameters({ offset: String(next) })),
    ]),
  );
}
