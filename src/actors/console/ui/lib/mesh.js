// Polls the node, and holds what every view needs to know about the mesh.

import { get } from "./api.js";
import { sample } from "./rates.js";
import { Resource } from "./resource.js";

const POLL_MS = 1000;
const STATUS_TIMEOUT_MS = 4000;
const MAX_EVENTS = 5000;
const NODE_COLORS = 8;

/** The replies of /api/status, /api/nodes and /api/info. */
export const mesh = new Resource();
/** The latest sample of all nodes. */
export const activity = new Resource();
/** The events so far, oldest first. */
export const events = new Resource();

const nodeNumbers = new Map();

export function startPolling() {
  // One failure may only mean that the browser was busy or asleep.
  poll(mesh, () => loadMesh().catch(loadMesh));
  poll(activity, loadActivity);
  poll(events, loadEvents);
}

async function poll(resource, request) {
  const started = Date.now();
  await resource.load(request);
  setTimeout(() => poll(resource, request), started + POLL_MS - Date.now());
}

async function loadMesh() {
  const replies = ["status", "nodes", "info"].map((path) => get(path, {}, STATUS_TIMEOUT_MS));
  const [status, { nodes }, info] = await Promise.all(replies);
  for (const node of nodes) nodeNumber(node.id);
  return { status, nodes, info };
}

async function loadActivity() {
  return sample(activity.data, await get("activity"));
}

async function loadEvents() {
  const known = events.data;
  const reply = await get("events", { after: known?.last });
  // A node that has restarted may number its events differently.
  const isRenumbered = known && (reply.incarnation !== known.incarnation || reply.last < known.last);
  // Local events come again once they are recorded.
  const isReplaced = known?.events.some((event) => event.local) && reply.events.length > 0;
  if (isRenumbered || isReplaced) return withNumbers(await get("events"));
  return withNumbers({ ...reply, events: [...(known?.events ?? []), ...reply.events].slice(-MAX_EVENTS) });
}

/** Local events have no number yet, but the views identify and order events by it. */
function withNumbers(reply) {
  let last = 0;
  const numbered = (event) => {
    last = event.local ? last + 1 : event.number;
    return { ...event, number: last };
  };
  return { ...reply, events: reply.events.map(numbered) };
}

// A node keeps its number while the page is open, whichever nodes come and go.
function nodeNumber(id) {
  if (!nodeNumbers.has(id)) nodeNumbers.set(id, nodeNumbers.size);
  return nodeNumbers.get(id);
}

export function nodeColor(id) {
  return `var(--node-${nodeNumber(id) % NODE_COLORS})`;
}

/** Short labels by node id: the numbers at the end of the names if these are distinct, or else letters. */
export function nodeMarks() {
  const { nodes } = mesh.data;
  const suffixes = nodes.map((node) => node.name.match(/(?<!\d)\d{1,2}$/)?.[0]);
  const areUsable = suffixes.every(Boolean) && new Set(suffixes).size === nodes.length;
  const letters = (id) => (nodeNumber(id) + 10).toString(36).toUpperCase();
  return new Map(nodes.map(({ id }, index) => [id, areUsable ? suffixes[index] : letters(id)]));
}

/** Changes with each poll, or with every few, while the page is visible. A view passes it to `Resource.follow` to stay current. */
export function tick(polls = 1) {
  if (document.hidden) return 0;
  return polls === 1 ? mesh.loadedAt : Math.floor(mesh.loadedAt / (polls * POLL_MS));
}
