//! Failover, rehearsed: who sees his mesh get another commander every day fears no night in which it has to.

use std::sync::Arc;

use actix_rt::time::sleep;

use crate::actors::state::node::Node;
use crate::actors::supervisor::step_down;

/// Lays down the command whenever this node has had it for some beacons: each time for another number of them, `most` at most.
pub async fn rehearse(node: Arc<Node>, most: u32) {
    loop {
        let changed = node.changed();
        if !node.published().is_some_and(|published| published.commanding) {
            changed.await;
            continue;
        }
        let beacons = 1 + (node.environment.seed() % u64::from(most)) as u32;
        sleep(node.timing().beat() * beacons).await; // not a guess: for so long it commands
        step_down(&node).await;
    }
}
