//! Drives the `ServiceMonitor`: sends its reads through a router, and tells it how the clients'
//! commands end, and how long their writes wait.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use actix_rt::time::{Instant, sleep_until};
use keyval_control::service::{LongestWait, Outcomes, ServiceMonitor};
use keyval_dispatch::statistics::{CommandId, CommandStats};
use keyval_dispatch::{Work, lookup};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::ErrorCode;
use keyval_types::RangeId;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::actors::runtime::mailbox::offer;
use crate::actors::state::messages::Query;
use crate::actors::state::node::Node;

/// No client has this id.
const CLIENT: u64 = (1 << 48) + 2;

/// The errors with which the mesh says that it could not serve a command.
const FAILURES: [&str; 3] = ["TRYAGAIN", "UNCERTAIN", "CLUSTERDOWN"];

pub(super) async fn run(node: Arc<Node>) {
    let is_data = |id: &CommandId| lookup(id.name().as_bytes()).is_some_and(|spec| matches!(spec.work, Work::Data(..)));
    let data_commands: Vec<CommandId> = CommandId::all().filter(is_data).collect();
    let (report, mut outcomes) = unbounded_channel();
    let mut monitor = ServiceMonitor::new(node.now().instant);
    while !node.is_closing() {
        let timing = node.timing();
        match node.adopted() {
            Some(published) => {
                actix_rt::spawn(read(node.clone(), monitor.next_reads(&published.dictionary), report.clone()));
                let totals = client_outcomes(&node, &data_commands);
                // An operator's pause is meant to hold the writes.
                match published.dictionary.paused {
                    Some(_) => monitor.forget_outcomes(totals),
                    None => {
                        monitor.on_outcomes(node.now().instant, totals, &timing);
                        monitor.on_wait(node.now().instant, longest_wait(&node), &timing);
                    }
                }
            }
            None => monitor = ServiceMonitor::new(node.now().instant),
        }
        let next_round = Instant::now() + timing.failure_timeout;
        loop {
            node.health.is_serving.store(monitor.is_serving(), Ordering::Relaxed);
            let problems = monitor.problem(node.now().instant, &timing).into_iter().chain(monitor.waiting_writes());
            node.health.service_problems.set(problems.collect());
            tokio::select! {
                biased;
                Some((range, is_served)) = outcomes.recv() => monitor.on_read(node.now().instant, range, is_served),
                () = sleep_until(next_round) => break, // polling interval
            }
        }
    }
}

/// Reports for each request its range, and whether a head has served it.
async fn read(node: Arc<Node>, requests: Vec<RangeRequest>, report: UnboundedSender<(RangeId, bool)>) {
    let ranges: Vec<RangeId> = requests.iter().map(|request| request.range()).collect();
    let (reply_to, mut answers) = unbounded_channel();
    offer(&node.actors().queries, Query { client: CLIENT, requests, reply_to });
    while let Some(replies) = answers.recv().await {
        for (place, reply) in replies {
            let has_failed = ErrorCode::of(&reply).is_some_and(ErrorCode::is_for_waiting);
            // Nobody listens once the node is closing.
            let _ = report.send((ranges[place as usize], !has_failed));
        }
    }
}

fn longest_wait(node: &Node) -> Option<LongestWait> {
    let since = node.stats.iter().filter_map(|stats| stats.oldest_waiting_write.get()).min()?;
    Some(LongestWait { since, is_mesh_busy: node.transfers.is_active(|| node.now().instant) })
}

fn client_outcomes(node: &Node, data_commands: &[CommandId]) -> Outcomes {
    let mut stats = CommandStats::default();
    for worker in &node.activity.workers {
        data_commands.iter().for_each(|id| worker.add_to(*id, &mut stats));
    }
    let errors = node.clients.errors();
    let failed = FAILURES.iter().filter_map(|code| errors.get(*code)).sum();
    Outcomes { served: stats.calls.saturating_sub(stats.failed), failed }
}
