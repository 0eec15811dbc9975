//! Opens the port that cluster clients are given as a replica, and records its address in the dictionary.
//!
//! The port opens only once the mesh is known to have fixed roles, so that an upgrade takes no port
//! that another program may need. Only an address that this node has bound is recorded.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::Report;
use keyval_messages::ownership::Role;

use super::script_orders::send_order;
use crate::actors::state::node::Node;
use crate::io::streams::Listener;

const ORDER_TIMEOUT: Duration = Duration::from_secs(10);
const ORDER_RETRY_PAUSE: Duration = Duration::from_millis(100);
const BIND_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Returns the listener once the dictionary has its address, by which commands recognize the port.
/// None if the node has no replica port.
pub(super) async fn open(node: &Arc<Node>) -> Option<Listener> {
    if node.me.role != Role::Drone || !node.environment.has_sockets() {
        return None;
    }
    node.wait_until(|node| node.published().is_some()).await;
    let settings = &node.settings;
    let Some((listen, address)) =
        settings.replica_listen_address().zip(settings.replica_address(&node.me.addresses.cluster))
    else {
        record(node, "").await;
        return None;
    };
    let mut has_failed = false;
    loop {
        match crate::io::sockets::listen(&listen.to_string()) {
            Ok(socket) => {
                record(node, &address).await;
                return Some(Listener::Socket(socket));
            }
            Err(error) if !std::mem::replace(&mut has_failed, true) => {
                tracing::error!(
                    "cluster.replica_listen = {listen}: {error}; until that port is free or another is set, cluster clients \
                     see this node as a primary without a replica"
                );
                record(node, "").await;
            }
            Err(_) => {}
        }
        sleep(BIND_RETRY_PAUSE).await; // deliberate delay: before a retry
    }
}

async fn record(node: &Arc<Node>, address: &str) {
    let is_recorded = |node: &Node| {
        node.observed().is_some_and(|known| known.dictionary.operations().replica_port(node.me.id) == Some(address))
    };
    while !is_recorded(node) {
        if node.is_admitted() {
            let report = MeshOrder::Report(Box::new(Report::ReplicaPort(node.me.id, address.to_owned())));
            // Ignore the result: the dictionary shows whether the report was committed.
            let _ = timeout(ORDER_TIMEOUT, send_order(node, report)).await;
            let _ = timeout(ORDER_RETRY_PAUSE, node.wait_until(is_recorded)).await;
        } else {
            node.wait_until(|node| node.is_admitted() || is_recorded(node)).await;
        }
    }
}
