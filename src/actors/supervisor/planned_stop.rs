//! This node's part in a planned stop, with `node.return_within`. `keyval_control::stops` describes
//! the protocol.

use std::time::Duration;

use actix_rt::time::sleep;
use keyval_control::stops;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{PlannedStop, Report};

use super::shutdown::{POLL_INTERVAL, order};
use crate::actors::state::node::Node;

/// How often a node that cannot exit yet logs the reason.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// A node that is not admitted yet has nothing to hand over.
pub fn is_enabled(node: &Node) -> bool {
    node.is_admitted() && !node.settings.node.return_within.is_zero()
}

fn is_announced(node: &Node) -> bool {
    node.published().is_some_and(|published| published.dictionary.is_stopping(node.me.id))
}

/// Returns once this node's dictionary has the stop, and so all stops that were announced before
/// it.
pub async fn announce(node: &Node) {
    let return_within_ms = node.settings.node.return_within.as_millis() as u64;
    let stop = PlannedStop { incarnation: node.me.incarnation, return_within_ms };
    while !is_announced(node) {
        if let Err(reason) = order(node, MeshOrder::Report(Box::new(Report::Stop(node.me.id, stop)))).await {
            tracing::debug!("cannot announce the stop yet: {reason}");
        }
        sleep(POLL_INTERVAL).await; // deliberate delay: before a retry
    }
}

/// Waits until the mesh keeps its majority without this node, if it has announced a stop.
pub async fn hand_over_vote(node: &Node) {
    let is_needed = |node: &Node| node.published().is_some_and(|it| stops::is_vote_needed(&it, node.me.id));
    node.wait_until(|node| !is_announced(node) || !is_needed(node)).await;
}

/// Never returns.
pub async fn log_waits(node: &Node) {
    loop {
        sleep(LOG_INTERVAL).await; // deliberate delay: between log lines
        if let Some(published) = node.published() {
            let reason = stops::describe_wait(&published, node.health.forecast.get().as_deref(), node.me.id);
            tracing::warn!("this node has not stopped yet: {reason}");
        }
    }
}
