// The operator's actions. Each shows the node's preview, and can be confirmed only once that preview matches the input.

import { post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { mesh, tick } from "../lib/mesh.js";
import { redraw } from "../lib/page.js";
import { Resource } from "../lib/resource.js";
import { openDialog } from "./dialog.js";
import { withCode } from "./health.js";
import { button, loaded, notice, select } from "./widgets.js";

/** A button for a change, which only an administrator can press. */
export function adminButton(label, onclick, properties = {}) {
  const restriction = mesh.data.info.admin ? {} : { disabled: true, title: "Needs a user with +@admin" };
  return button(label, onclick, { ...properties, ...restriction });
}

/** The buttons for what can be done to a node in its state. */
export function nodeActions(node) {
  const action = (label, open) => adminButton(label, () => open(node), { "aria-label": `${label}: ${node.name}` });
  return h(
    "div.row",
    {},
    node.commander && action("Step down", stepDown),
    node.role === "drone" && action("Weight", changeWeight),
    node.state === "draining" ? action("Cancel drain", cancelDrain) : action("Drain", drain),
    node.state === "suspect" && action("Drop", drop),
  );
}

function drain({ id, name }) {
  confirmAction({
    title: `Drain ${name}`,
    text: "Its ranges move to the other drones while clients keep working. The node then leaves the mesh and exits.",
    confirmLabel: "Drain",
    isDangerous: true,
    action: { action: "drain", node: id },
  });
}

function cancelDrain({ id, name }) {
  confirmAction({
    title: `Cancel the drain of ${name}`,
    text: "The node stays in the mesh, and takes back its share of the ranges.",
    confirmLabel: "Keep the node",
    action: { action: "cancel-drain", node: id },
  });
}

function drop({ id, name }) {
  confirmAction({
    title: `Drop ${name}`,
    text: "Drop a node only if it has stopped for good. It can return only as a new, empty node.",
    confirmLabel: "Drop",
    isDangerous: true,
    action: { action: "drop", node: id },
  });
}

function stepDown({ name }) {
  const voters = mesh.data.nodes.filter((it) => it.seat === "voter" && it.role === "drone" && it.state === "up");
  const options = [
    ["", "The most suitable voter"],
    ...voters.filter((it) => !it.commander).map((it) => [it.id, it.name]),
  ];
  confirmAction({
    title: `Step down ${name}`,
    text: "Another voter becomes the commander. The commander is not on the path of reads or writes.",
    confirmLabel: "Step down",
    action: { action: "step-down", to: null },
    field: (change) => {
      const onchange = (event) => change({ to: event.target.value || null });
      return h("label.field", {}, "Hand over to", select({ onchange }, options, ""));
    },
  });
}

function changeWeight({ id, name, weight }) {
  confirmAction({
    title: `Change the weight of ${name}`,
    text: "A drone's share of the data is proportional to its weight. Leave the field empty to use the node's own setting.",
    confirmLabel: "Change weight",
    action: { action: "weight", node: id, weight },
    field: (change) => {
      const oninput = ({ target }) =>
        change({ weight: target.value === "" ? null : Math.max(0, Math.trunc(target.value)) });
      return h(
        "label.field",
        {},
        "Weight",
        h("input", { type: "number", min: 1, max: 10_000, value: weight, oninput }),
      );
    },
  });
}

/**
 * The preview of a dangerous action stays current, because a node may return or fail. Its warning must be accepted, and again if it
 * changes.
 */
function confirmAction({ text, action, field, ...options }) {
  const preview = new Resource();
  let accepted = null;
  const change = (changes) => {
    Object.assign(action, changes);
    redraw();
  };
  const acceptance = (warning) => {
    const onchange = ({ target }) => {
      accepted = target.checked ? warning : null;
      redraw();
    };
    const box = h("input", { type: "checkbox", key: warning, checked: accepted === warning && "", onchange });
    return [notice("bad", withCode(warning)), h("label.check", {}, box, `${options.confirmLabel} it anyway`)];
  };
  const outcome = (data) => [moves(data), data.warning && acceptance(data.warning)];
  const content = () => {
    preview.follow(JSON.stringify(action), () => post("actions/preview", action), options.isDangerous ? tick() : null);
    return [
      h("p.muted", {}, text),
      field?.(change),
      h("div.preview", { "aria-live": "polite" }, loaded(preview, outcome)),
    ];
  };
  const isAccepted = () => accepted !== null && accepted === preview.data.warning;
  const confirm = async () => {
    const { lines } = await post("actions/apply", isAccepted() ? { ...action, yes: true } : action);
    return lines.join("\n");
  };
  const isReady = () => preview.data !== null && !preview.error && (!preview.data.warning || isAccepted());
  openDialog({ ...options, content, confirm, isReady });
}

function moves({ lines: [summary, ...lines] }) {
  const list = lines.length > 0 && h("pre.scroll.unwrapped", { tabindex: 0, "aria-label": "Moves" }, lines.join("\n"));
  return [h("h3", {}, "Preview"), h("p.summary", {}, summary), list];
}
