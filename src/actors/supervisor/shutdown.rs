//! Graceful shutdown: hands this node's duties to others, closes the client ports and flushes the archive.
//!
//! With `node.on_term = leave` the node drains its ranges and leaves the roster. Otherwise it keeps its place and only
//! takes its replicas out of service. Either must fit into `node.grace`. The process exits with a failure if changes
//! remain unarchived. The node fails `/health` for `node.linger` before it closes its ports, and then waits for
//! the outcomes of the commands that it has sent.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_control::election;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::Report;
use keyval_messages::ownership::Order;
use keyval_messages::peer::Lane;
use keyval_settings::OnTerm;
use keyval_store::router::GRACE;
use tokio::sync::oneshot;

use super::{closing, own_drain, planned_stop};
use crate::actors::archive::monitor;
use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::messages::OrderRequest;
use crate::actors::state::node::Node;

/// How long a commander that steps down waits for another node to take over.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(400);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// For how many failure timeouts a stopping node without a commander or peers waits for its clients'
/// commands. That outlasts an election.
const ISOLATION_TIMEOUTS: u32 = 4;

/// How long a node that failed to drain tries to leave the roster anyway.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

/// The final flush of the archive gets the rest of the grace period, within these bounds.
const MIN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Closes the client ports of a drained node shortly before it leaves the roster. Until then the node redirects or
/// forwards the commands of clients with an old slot map.
pub async fn close_when_drained(node: Arc<Node>) {
    loop {
        let changed = node.changed();
        if node.is_drained() {
            let period = node.timing().failure_timeout + node.settings.node.linger;
            sleep(period).await; // deliberate delay: the redirection period
            if node.is_drained() {
                // Only a command that waits for a lock or a large value takes longer.
                let give_up = sleep(2 * (node.settings.park() + GRACE)); // deliberate delay: the wait for replies
                return node.close_client_ports(give_up).await;
            }
        }
        changed.await;
    }
}

/// Shuts down gracefully on SIGTERM, SIGINT or `SHUTDOWN`, and immediately on a second signal.
pub async fn handle_signals(node: Arc<Node>) {
    let Ok(mut signals) = node.environment.signals() else {
        return tracing::error!("cannot install signal handlers; this process will not shut down gracefully");
    };
    let (name, is_signal) = tokio::select! {
        biased;
        name = signals.next() => (name, true),
        () = node.server.shutdown_requested.notified() => ("SHUTDOWN", false),
    };
    node.mark_stopping();
    tracing::info!("received {name}, shutting down");
    let second_signal = async {
        if !is_signal {
            signals.next().await;
        }
        signals.next().await;
    };
    let exit = tokio::select! {
        biased;
        () = second_signal => exit_at_once(&node),
        exit = shut_down(&node) => exit,
    };
    node.exit(name, exit);
}

fn exit_at_once(node: &Node) -> Exit {
    if node.sum(|stats| &stats.unarchived_changes) == 0 {
        return Exit::Clean;
    }
    report_unarchived(node, "a second signal interrupted the shutdown");
    Exit::Error
}

fn report_unarchived(node: &Node, reason: &str) {
    let changes = node.sum(|stats| &stats.unarchived_changes);
    tracing::error!("exiting with {changes} changes that are not in this node's archive: {reason}");
}

async fn shut_down(node: &Arc<Node>) -> Exit {
    let started = node.now().instant;
    closing::announce(node).await;
    let should_leave = node.settings.node.on_term == OnTerm::Leave && node.mesh().is_some();
    if should_leave && drain(node).await {
        return node.exit_after_leaving();
    }
    let lingered = if should_leave { Duration::ZERO } else { linger(node).await };
    step_down(node).await;
    if !should_leave {
        withdraw_replicas(node, handover_budget(node) - lingered).await;
    }
    closing::wait_for_clients(node).await;
    let budget = handover_budget(node).saturating_sub(node.now().instant.since(started)).max(HANDOVER_TIMEOUT);
    let give_up = async {
        let _ = timeout(budget, isolated(node, node.timing().failure_timeout * ISOLATION_TIMEOUTS)).await;
    };
    node.close_client_ports(give_up).await;
    // The service manager may kill the process when the grace period ends.
    let remaining = node.settings.node.grace.saturating_sub(node.now().instant.since(started));
    let limit = remaining.clamp(MIN_FLUSH_TIMEOUT, MAX_FLUSH_TIMEOUT);
    let is_flushed = timeout(limit, monitor::flush_and_repair(node)).await.is_ok();
    if !is_flushed {
        node.mark_unflushed();
        report_unarchived(node, &node.archive_problem().unwrap_or_else(|| format!("the flush took over {limit:?}")));
    }
    match () {
        () if should_leave && drop_from_roster(node).await => node.exit_after_leaving(),
        () if is_flushed => Exit::Clean,
        () => Exit::Error,
    }
}

/// The part of the grace period for handing over ranges. The rest is for exiting if that fails.
fn handover_budget(node: &Node) -> Duration {
    node.settings.node.grace * 3 / 4
}

/// Serves as before, while load balancers take this node out. Returns for how long.
async fn linger(node: &Node) -> Duration {
    let period = node.settings.node.linger.min(node.settings.node.grace / 2);
    if period.is_zero() || node.mesh().is_none() {
        return Duration::ZERO;
    }
    sleep(period).await; // deliberate delay: `node.linger`
    period
}

fn has_peers(node: &Node) -> bool {
    node.published().is_some_and(|published| published.dictionary.roster.len() > 1)
}

/// Takes this node's replicas out of service, so that no write waits for it after it exits. This is quick unless the
/// node has the only replica of a range.
async fn withdraw_replicas(node: &Node, budget: Duration) {
    if !has_peers(node) {
        return;
    }
    let is_planned = planned_stop::is_enabled(node);
    let withdrawn = async {
        announce_if_idle(node).await;
        if is_planned {
            planned_stop::announce(node).await;
        }
        // Moving the heads away may take longer than one request to the commander, so repeat the request until it succeeds.
        while let Err(reason) = order(node, Order::Rest { node: node.me.id, incarnation: node.me.incarnation }).await {
            tracing::debug!("other nodes still depend on this node: {reason}");
            sleep(POLL_INTERVAL).await; // deliberate delay: before a retry
        }
        planned_stop::hand_over_vote(node).await;
    };
    // A planned stop may wait for long, and must not mistake an election for the end of the mesh.
    let patience = if is_planned { node.timing().voter_timeout() } else { HANDOVER_TIMEOUT };
    tokio::select! {
        result = timeout(budget, withdrawn) => match result {
            Ok(()) => sleep(node.timing().failure_timeout.min(budget)).await, // deliberate delay: the redirection period
            Err(_) => tracing::warn!("exiting while other nodes depend on this node: the handover took over {budget:?}"),
        },
        () = isolated(node, patience) => tracing::info!("no commander or no peer is reachable; the whole mesh seems to be stopping"),
        () = planned_stop::log_waits(node), if is_planned => {}
    }
}

/// Reports the shutdown of a node without replicas, whose exit would otherwise be recorded as a failure.
async fn announce_if_idle(node: &Node) {
    let Some(published) = node.published() else { return };
    let dictionary = &published.dictionary;
    if dictionary.replica_counts(node.me.id).held == 0 {
        let _ = order(node, MeshOrder::Report(Box::new(Report::Shutdown(node.me.id)))).await;
    }
}

/// Waits until there has been no commander or no reachable peer for `patience`.
async fn isolated(node: &Node, patience: Duration) {
    let is_isolated = || {
        let commander = node.adopted().and_then(|adopted| adopted.commander);
        commander.is_none() || node.connections.connected_peers(Lane::Control).is_empty()
    };
    let required = patience.as_millis() / POLL_INTERVAL.as_millis();
    let mut polls = 0;
    while polls < required {
        polls = if is_isolated() { polls + 1 } else { 0 };
        sleep(POLL_INTERVAL).await; // polling interval
    }
}

/// Transfers leadership if this node is the commander and has peers.
pub async fn step_down(node: &Node) {
    let Some(election) = node.election().filter(|_| node.is_commander() && has_peers(node)) else { return };
    deliver(election, election::Input::StepDown { to: None });
    let handed_over = async {
        while node.is_commander() {
            sleep(Duration::from_millis(5)).await; // polling interval
        }
    };
    if timeout(HANDOVER_TIMEOUT, handed_over).await.is_err() {
        tracing::warn!("no node took over as commander within {HANDOVER_TIMEOUT:?}");
    }
}

/// Moves all ranges to other nodes while still serving clients. Returns whether this node has left the roster.
async fn drain(node: &Node) -> bool {
    own_drain::record(node);
    node.mark_leaving();
    let budget = handover_budget(node);
    let drained = async {
        while let Err(reason) = order(node, Order::Drain { node: node.me.id }).await {
            // With a commander, the error is a refusal and is final. Without one, nobody has answered yet, so try again.
            if node.adopted().is_some_and(|adopted| adopted.commander.is_some()) {
                return Err(reason);
            }
        }
        node.wait_until(Node::is_removed).await;
        Ok(())
    };
    match timeout(budget, drained).await {
        Ok(Ok(())) => return true,
        Ok(Err(reason)) => tracing::warn!("cannot drain this node: {reason}"),
        Err(_) => {
            let ranges = node.published().map_or(0, |published| published.dictionary.replica_counts(node.me.id).held);
            tracing::warn!(
                "{ranges} ranges were not moved within {budget:?} (node.grace); only their replicas on other nodes remain"
            );
        }
    }
    false
}

/// Leaves the roster without draining, like a node that has died. Returns whether that succeeded.
async fn drop_from_roster(node: &Node) -> bool {
    match timeout(DROP_TIMEOUT, order(node, Order::Drop { node: node.me.id })).await {
        Ok(Ok(())) => return true,
        Ok(Err(reason)) => tracing::warn!("this node stays on the roster: {reason}"),
        Err(_) => tracing::warn!("this node stays on the roster: no reply from the commander within {DROP_TIMEOUT:?}"),
    }
    false
}

/// Sends a request, such as draining this node, to the commander and waits for the result.
pub(super) async fn order(node: &Node, order: impl Into<MeshOrder>) -> Result<(), String> {
    let (answer, result) = oneshot::channel();
    deliver(&node.actors().orders, OrderRequest { order: order.into(), answer });
    result.await.map_err(|_| "this node is shutting down".to_owned())?.map(drop).map_err(|why| why.to_string())
}
