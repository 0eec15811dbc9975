//! Lets clients leave a node before it closes its ports.
//!
//! The node first commits that it is closing. From then on no node names it to Sentinel clients,
//! and each publishes `+switch-master` if it was their primary. Cluster clients are offered its
//! ports only until its slots have moved.

use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_dispatch::sentinel::primary_in_use;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::Report;

use super::shutdown::{POLL_INTERVAL, order};
use crate::actors::state::node::Node;

/// A mesh that stops as a whole may have no commander to take the announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// The clients count as gone once none has sent a command for this long.
const QUIET_MS: u64 = 250;

/// Clients that ignore `+switch-master`, and those that know no other node, never leave.
const MAX_WAIT: Duration = Duration::from_secs(2);

fn is_announced(node: &Node) -> bool {
    node.published().is_some_and(|published| published.dictionary.is_closing(node.me.id))
}

/// Returns once this node's dictionary shows that it is closing, or after a short time.
pub async fn announce(node: &Node) {
    let Some(published) = node.published().filter(|_| node.is_admitted()) else { return };
    let dictionary = &published.dictionary;
    if dictionary.roster.len() == 1 {
        return;
    }
    let announced = async {
        let report = || MeshOrder::Report(Box::new(Report::Closing(node.me.id, node.me.incarnation)));
        while let Err(reason) = order(node, report()).await {
            tracing::debug!("cannot announce the closing of the ports yet: {reason}");
            sleep(POLL_INTERVAL).await; // deliberate delay: before a retry
        }
        node.wait_until(is_announced).await;
    };
    let _ = timeout(ANNOUNCE_TIMEOUT, announced).await;
}

/// Waits for Sentinel clients to follow the switch to another node, if there has been one.
pub async fn wait_for_clients(node: &Node) {
    let primary = node.published().and_then(|published| primary_in_use(&published, node.me.id));
    if !is_announced(node) || primary.is_none_or(|primary| primary == node.me.id) {
        return;
    }
    let gone = async {
        while node.now().wall_ms < node.clients.last_activity_ms() + QUIET_MS {
            sleep(POLL_INTERVAL).await; // polling interval
        }
    };
    let _ = timeout(MAX_WAIT.min(node.settings.node.grace / 8), gone).await;
}
