//! A node's account of a slow command. Commands carry no trace, which would cost all of them time. Instead, each
//! worker remembers what its shards have waited for, and those delays are matched with the time in which the command ran.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyval_messages::node::ServiceResponse;
use keyval_messages::node::traces::{Phase, TraceCommand, TraceRequest};
use keyval_store::inspection::{Delay, delays};
use keyval_types::Instant;
use tokio::sync::mpsc;

use crate::actors::control::reports;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;

const MAX_WAITING_REQUESTS: usize = 64;

/// The command's own execution may seem to start this much before the command, because the request takes time to arrive.
const TOLERANCE_NS: u64 = 20_000_000;

/// A phase with its start and its end.
type Span = (Phase, Instant, Instant);

/// Answers the requests of other nodes.
pub(super) async fn serve(node: Arc<Node>) {
    let (sender, mut requests) = mpsc::channel(MAX_WAITING_REQUESTS);
    let _ = node.activity.traces.requests.set(sender);
    while let Some((caller, request)) = requests.recv().await {
        match request {
            TraceRequest::Slowest(it) => {
                node.respond(caller, ServiceResponse::Report(reports::own_slowest(&node, it.count)))
            }
            TraceRequest::Command(command) => {
                let node = node.clone();
                actix_rt::spawn(async move {
                    let phases = account(&node, &command).await;
                    let times = phases.iter().map(|(phase, us)| format!("{} {:.1}ms", phase.name(), *us as f64 / 1e3));
                    let times = times.collect::<Vec<_>>().join(", ");
                    let trace = format!("{:016x}", command.id);
                    tracing::info!(%trace, "a slow command of {} spent here: [{times}]", node.name_of(caller.node));
                    node.respond(caller, ServiceResponse::Phases(phases));
                });
            }
        }
    }
}

/// The microseconds of the command that this node can explain.
pub(super) async fn account(node: &Arc<Node>, command: &TraceCommand) -> Vec<(Phase, u64)> {
    let Some(published) = node.published() else { return Vec::new() };
    let end = Instant(node.now().instant.0.saturating_sub(command.ago_us.saturating_mul(1000)));
    let start = Instant(end.0.saturating_sub(command.duration_us.saturating_mul(1000)));
    if command.is_for_replica {
        let writes = node.activity.archive_writes.recent();
        let spans: Vec<Span> = writes.into_iter().map(|(from, until)| (Phase::Archive, from, until)).collect();
        return overlay(&spans, start, end);
    }
    let known = command.shards.iter().filter(|shard| shard.index() < published.dictionary.chains.len());
    let workers: BTreeSet<usize> = known.map(|shard| published.dictionary.worker_for(*shard, node.workers)).collect();
    let mut spans = Vec::new();
    for worker in workers {
        let delays: Option<Vec<Delay>> = Worker::visit(node, worker, |it| delays(&it.store()).collect()).await;
        let delays = delays.into_iter().flatten().filter(|delay| command.shards.contains(&delay.shard));
        spans.extend(delays.map(|delay| (delay.phase, delay.from, delay.until)));
        let executions = node.activity.workers[worker].executions.recent();
        spans.extend(classify(executions, start, end, command.is_cheap));
    }
    overlay(&spans, start, end)
}

/// The longest execution within the command's time is taken for its own. It has queued behind the others.
fn classify(executions: Vec<(Instant, Instant)>, start: Instant, end: Instant, is_cheap: bool) -> Vec<Span> {
    let is_within =
        |(from, until): &&(Instant, Instant)| from.0 + TOLERANCE_NS >= start.0 && *until > start && *from < end;
    let overlap = |(from, until): &&(Instant, Instant)| until.min(&end).since(*from.max(&start));
    let own = executions.iter().filter(is_within).max_by_key(overlap).copied().filter(|_| !is_cheap);
    let phase = |execution| if Some(execution) == own { Phase::Execution } else { Phase::Queue };
    executions.into_iter().map(|(from, until)| (phase((from, until)), from, until)).collect()
}

/// Gives each moment between `start` and `end` to the greatest phase that covers it.
fn overlay(spans: &[Span], start: Instant, end: Instant) -> Vec<(Phase, u64)> {
    let spans: Vec<&Span> = spans.iter().filter(|(_, from, until)| *from < end && *until > start).collect();
    let edges: BTreeSet<Instant> = spans.iter().flat_map(|span| [span.1.max(start), span.2.min(end)]).collect();
    let mut totals: BTreeMap<Phase, u64> = BTreeMap::new();
    for (from, until) in edges.iter().zip(edges.iter().skip(1)) {
        if let Some(phase) = spans.iter().filter(|span| span.1 <= *from && span.2 >= *until).map(|span| span.0).max() {
            *totals.entry(phase).or_default() += until.since(*from).as_micros() as u64;
        }
    }
    totals.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_moment_counts_once_and_an_earlier_execution_is_a_queue() {
        let at = |ms: u64| Instant(ms * 1_000_000);
        let mut spans = classify(vec![(at(0), at(300)), (at(300), at(400))], at(100), at(500), false);
        spans.extend([(Phase::Replication, at(300), at(450)), (Phase::Locks, at(600), at(700))]);
        let expected = [(Phase::Replication, 50_000), (Phase::Queue, 200_000), (Phase::Execution, 100_000)];
        assert_eq!(overlay(&spans, at(100), at(500)), expected);
    }
}
