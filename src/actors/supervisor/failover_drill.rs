//! Makes the commander step down periodically, so that failover is exercised in production.

use std::sync::Arc;

use actix_rt::time::sleep;

use super::shutdown::step_down;
use crate::actors::state::node::Node;

/// Steps down after a random number of heartbeats as commander, at most `max_heartbeats`.
pub async fn run(node: Arc<Node>, max_heartbeats: u32) {
    loop {
        node.wait_until(Node::is_commander).await;
        let heartbeats = 1 + (node.environment.seed() % u64::from(max_heartbeats)) as u32;
        sleep(node.timing().heartbeat_interval() * heartbeats).await; // deliberate delay: the time in office
        step_down(&node).await;
    }
}
