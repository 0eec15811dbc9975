//! Metrics about cross-range transactions.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use super::output::Output;
use crate::actors::state::node::Node;

pub fn encode(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let (all, load) = (&node.activity.transactions, |counter: &AtomicU64| counter.load(Ordering::Relaxed));
    let results = [("committed", &all.committed), ("aborted", &all.aborted), ("uncertain", &all.uncertain)];
    let results = results.into_iter().map(|(result, counter)| (result, load(counter)));
    out.counters(
        "cross_range_transactions",
        "Cross-range transactions that this node coordinated.",
        "result",
        results,
    )?;
    out.counter("cross_range_ranges", "The sum of the ranges of those transactions.", load(&all.ranges))?;
    out.counter("cross_range_restarts", "Attempts that were rolled back and run again.", load(&all.restarts))?;
    out.counter("cross_range_lock_waits", "Their requests that waited for a lock.", load(&all.waits))?;
    out.counter("cross_range_lock_wait_seconds", "The time of those waits.", load(&all.waited_us) as f64 / 1e6)?;
    let operations = node.sum(|stats| &stats.lock_operations);
    out.counter("lock_operations", "Checks of a request against the locks of transactions on this node.", operations)?;
    let requests = node.sum(|stats| &stats.transaction_requests);
    out.counter("transaction_requests", "Requests of coordinators that this node's heads received.", requests)?;
    let writes = node.sum(|stats| &stats.transaction_writes);
    out.counter(
        "transaction_writes",
        "Replicated writes with which this node's heads prepared and ended them.",
        writes,
    )?;
    let delayed = node.sum(|stats| &stats.lock_waits);
    out.counter("cross_range_delayed_commands", "Other commands that waited for a transaction on this node.", delayed)
}
