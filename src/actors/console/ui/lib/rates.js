// Turns the nodes' cumulative counters into rates and percentiles.

import { sum } from "./format.js";

/** What happened on a node between two of its reports. Null if there is no such interval, as after a restart. */
function interval(before, after) {
  const seconds = (after.uptime_ms - before?.uptime_ms) / 1000;
  if (!(seconds > 0) || after.commands < before.commands) return null;
  const rate = (counter) => Math.max(0, after[counter] - before[counter]) / seconds;
  const ranges = growth(before.ranges, after.ranges, "range", "commands");
  return {
    commands: rate("commands"),
    hits: rate("hits"),
    misses: rate("misses"),
    cpu: rate("cpu_ms") / 1000,
    latency: growth(before.latency, after.latency, "up_to_us", "count"),
    ranges: ranges.map(([range, commands]) => [range, commands / seconds]),
  };
}

function growth(before, after, key, counter) {
  const earlier = new Map(before.map((entry) => [entry[key], entry[counter]]));
  return after.map((entry) => [entry[key], Math.max(0, entry[counter] - (earlier.get(entry[key]) ?? 0))]);
}

/** The upper bound of the bucket that holds this share of the commands. Null without any. */
function percentile(buckets, share) {
  let remaining = sum(buckets, ([, count]) => count) * share;
  if (remaining === 0) return null;
  for (const [bound, count] of buckets) {
    remaining -= count;
    if (remaining <= 0) return bound;
  }
  return buckets.at(-1)[0];
}

/** The current figures, from the previous ones and a reply of /api/activity. */
export function sample(previous, reply) {
  const nodes = new Map();
  for (const { id, report } of reply.nodes.filter((node) => node.report)) {
    nodes.set(id, { report, rates: interval(previous?.nodes.get(id)?.report, report) });
  }
  const rates = [...nodes.values()].map((node) => node.rates).filter(Boolean);
  const total = (name) => (rates.length > 0 ? sum(rates, (rate) => rate[name]) : null);
  const latency = rates.flatMap((rate) => rate.latency).sort(([a], [b]) => a - b);
  const point = {
    commands: total("commands"),
    hitRate: total("hits") / (total("hits") + total("misses")),
    p99: percentile(latency, 0.99),
  };
  return { nodes, point, load: smoothLoad(previous?.load, rates) };
}

// The counts of ranges are sampled, so they are averaged over a few seconds.
function smoothLoad(previous, rates) {
  const weight = previous?.size > 0 ? 0.25 : 1;
  const load = new Map([...(previous ?? [])].map(([range, rate]) => [range, rate * (1 - weight)]));
  for (const [range, rate] of rates.flatMap((rate) => rate.ranges)) {
    load.set(range, (load.get(range) ?? 0) + rate * weight);
  }
  return load;
}
