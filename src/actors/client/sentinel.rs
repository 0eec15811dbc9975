//! Follows the primary that Sentinel clients are given: publishes the events when it changes, and records it in the dictionary.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use bytes::Bytes;
use keyval_dispatch::sentinel::{Roles, Topology, pending_record};
use keyval_dispatch::server::ServerAction;
use keyval_messages::config::ConfigChange;
use keyval_messages::ownership::Order;

use super::script_orders::send_order;
use super::server_actions;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::node::Node;
use crate::actors::state::sentinel::discovery_state;

const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client waits for all nodes to learn that the mesh has Sentinel clients. Some clients give a sentinel only a second.
const FIRST_USE_TIMEOUT: Duration = Duration::from_millis(800);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Publishes Sentinel's events. Like a real Sentinel, each node notifies only its own subscribers.
pub(super) async fn announce_switches(node: Arc<Node>) {
    let mut announced = None;
    loop {
        let changed = node.changed();
        if let Some(new) = discovery_state(&node).and_then(|state| Topology::of(&state, node.me.id)) {
            if let Some(old) = &announced {
                publish_events(&node, old, &new);
            }
            announced = Some(new);
        }
        changed.await;
    }
}

fn publish_events(node: &Node, old: &Topology, new: &Topology) {
    let configured = node.settings.sentinel.names.iter().cloned().map(Bytes::from);
    let services: BTreeSet<Bytes> = configured.chain(node.sentinel.names()).collect();
    for event in services.iter().flat_map(|service| new.events_since(old, service)) {
        node.pubsub.with(|broker, effects| broker.publish_locally(&event, effects));
    }
}

pub(super) async fn record_primary(node: Arc<Node>) {
    loop {
        let changed = node.changed();
        if let Some(change) = needed_change(&node) {
            // Ignore the result: the next iteration sees in the dictionary whether the change was committed.
            let _ = timeout(RECORD_TIMEOUT, send_order(&node, Order::Config(vec![change]))).await;
            sleep(RETRY_PAUSE).await; // deliberate delay: before a retry
            continue;
        }
        tokio::select! {
            biased;
            () = changed => {}
            () = node.sentinel.first_query.notified() => {}
        }
    }
}

/// Commits the change that records the mesh's first Sentinel client, and waits until the other nodes have applied it. Clients that
/// arrive together share one attempt. If it fails, [`record_primary`] commits the change later.
pub(super) async fn announce_first_use(node: &Arc<Node>, change: ConfigChange) {
    let attempt = || async move {
        if let Some(applied) = server_actions::start(node, Endpoint::Client, ServerAction::Configure(vec![change])) {
            let _ = timeout(FIRST_USE_TIMEOUT, applied).await;
        }
    };
    node.sentinel.first_use.get_or_init(attempt).await;
}

fn needed_change(node: &Node) -> Option<ConfigChange> {
    let state = discovery_state(node)?;
    pending_record(&state, Roles::of(&state, node.me.id)?.primary, node.sentinel.was_asked())
}
