//! Metrics about commands: calls, errors, latency, hits and misses.

use std::fmt;

use keyval_dispatch::statistics::{CommandStats, public_error_counts};
use keyval_dispatch::view::NodeStats;

use super::output::{Histogram, Output};
use crate::actors::state::activity::command_stats;
use crate::actors::state::node::Node;

/// The latency buckets, from 4 µs to 4 s. Each is also a bound of the node's own, finer histogram, so the counts are exact.
const BOUNDS_US: [u64; 15] =
    [4, 16, 64, 128, 256, 512, 1 << 10, 1 << 11, 1 << 12, 1 << 13, 1 << 14, 1 << 16, 1 << 18, 1 << 20, 1 << 22];

pub fn encode(out: &mut Output<'_>, node: &Node, facts: &NodeStats) -> fmt::Result {
    let errors = public_error_counts(&facts.errors).into_iter();
    out.counter("commands", "Commands received from clients.", facts.commands)?;
    out.counters("errors", "Error replies sent to clients.", "code", errors)?;
    out.counter("keyspace_hits", "Reads that found their key.", facts.hits)?;
    out.counter("keyspace_misses", "Reads that did not find their key.", facts.misses)?;
    let thread_changes = node.sum(|stats| &stats.thread_changes);
    out.counter(
        "thread_changes",
        "Batches of commands, writes or replies passed between this node's workers.",
        thread_changes,
    )?;

    let commands = command_stats(node);
    let series = |count: fn(&CommandStats) -> u64| commands.iter().map(move |(name, stats)| (*name, count(stats)));
    let latencies = commands.iter().map(|(name, stats)| (*name, latency(stats)));
    out.counters("command_calls", "Commands that ran, including failed ones.", "command", series(|it| it.calls))?;
    out.counters("command_failed", "Commands that ran and returned an error.", "command", series(|it| it.failed))?;
    out.counters("command_rejected", "Commands refused before they ran.", "command", series(|it| it.rejected))?;
    out.histograms("command_duration_seconds", "Command latency at the client's node.", "command", latencies)
}

fn latency(stats: &CommandStats) -> Histogram {
    let bounds = BOUNDS_US.iter().map(|bound| *bound as f64 / 1e6).chain([f64::INFINITY]);
    let mut buckets: Vec<(f64, u64)> = bounds.map(|bound| (bound, 0)).collect();
    for (up_to_us, count) in stats.histogram.buckets() {
        buckets[BOUNDS_US.partition_point(|bound| *bound < up_to_us)].1 += count;
    }
    Histogram { sum: stats.total_ns as f64 / 1e9, buckets }
}
