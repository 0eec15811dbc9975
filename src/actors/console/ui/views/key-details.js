// The selected key: its facts, the dialogs that change it, and its value.

import { get, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { redraw, setParameters } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { adminButton } from "../parts/actions.js";
import { openDialog } from "../parts/dialog.js";
import { button, details, facts, loaded, select, table } from "../parts/widgets.js";
import { keyName, lengthOf, typeTag } from "./key-labels.js";
import { valueViewer } from "./key-value.js";

const TTL_UNITS = [
  ["1000", "seconds"],
  ["60000", "minutes"],
  ["3600000", "hours"],
  ["86400000", "days"],
];

const description = new Resource();
let reloads = 0;

/** `onChange` is called with the key and its changed facts, or with null once it is deleted. */
export function keyDetails(db, hex, onChange) {
  const target = { db: Number(db), hex };
  description.follow(`${db} ${hex}`, () => get("key", target), reloads);
  const content = (key) => [
    facts({
      Type: typeTag(key.type),
      Length: key.length !== null && lengthOf(key.type, key.length),
      Memory: format.bytes(key.bytes),
      TTL: remaining(key.ttl_ms),
    }),
    h(
      "div.row",
      {},
      button("Reload", reload),
      adminButton("Change TTL", () => changeTtl(target, key, onChange)),
      adminButton("Delete", () => remove(target, key, onChange), { class: "destructive" }),
    ),
    key.groups && groupTable(key.groups),
    valueViewer(target, key, reloads),
  ];
  const title = description.data ? keyName(description.data) : "Key";
  return details(title, () => setParameters({ hex: null }), loaded(description, content));
}

function reload() {
  reloads += 1;
  redraw();
}

function remaining(ttlMs) {
  if (ttlMs === null) return "No expiry";
  const left = description.loadedAt + ttlMs - Date.now();
  return left > 0 ? format.duration(left) : "Expired";
}

function groupTable(groups) {
  const columns = [
    { title: "Consumer group", class: "lead", cell: (group) => keyName({ text: group.name }) },
    { title: "Consumers", class: "number", cell: (group) => format.count(group.consumers) },
    { title: "Pending", class: "number", cell: (group) => format.count(group.pending) },
    { title: "Lag", class: "number", cell: (group) => format.count(group.lag) },
    { title: "Last delivered", cell: (group) => h("code", {}, group.last_delivered_id) },
  ];
  return groups.length > 0 ? table(columns, groups, (_, index) => index) : h("p.muted", {}, "No consumer groups.");
}

function changeTtl(target, key, onChange) {
  const amount = h("input", { name: "amount", type: "number", min: 1, "aria-label": "Expire after" });
  openDialog({
    title: "Change the TTL",
    confirmLabel: "Save",
    content: () => [
      h("p.summary", {}, keyName(key)),
      h(
        "div.field",
        {},
        "Expire after",
        h("div.row", {}, amount, select({ name: "unit", "aria-label": "Unit" }, TTL_UNITS, "1000")),
      ),
      h("p.muted", {}, "Leave the field empty to remove the expiry."),
    ],
    async confirm(fields) {
      const ttl_ms = fields.amount === "" ? null : fields.amount * fields.unit;
      const { changed } = await post("key/ttl", { ...target, ttl_ms });
      reload();
      if (!changed) return "Nothing has changed.";
      onChange(target.hex, { ttl_ms });
      return ttl_ms === null ? "The key no longer expires." : `The key expires in ${format.duration(ttl_ms)}.`;
    },
  });
}

function remove(target, key, onChange) {
  openDialog({
    title: "Delete the key",
    confirmLabel: "Delete",
    isDangerous: true,
    content: () => [
      h("p.summary", {}, keyName(key)),
      h("p.muted", {}, `This deletes the ${key.type} from database ${target.db}, and cannot be undone.`),
    ],
    async confirm() {
      const { changed } = await post("key/delete", target);
      onChange(target.hex, null);
      setParameters({ hex: null });
      reload();
      return changed ? "The key is deleted." : "The key no longer existed.";
    },
  });
}
