//! Sends the messages about key groups.

use std::time::Duration;

use futures_util::future::join_all;
use keyval_messages::node::evidence::{GetKeyUses, KeyUse};
use keyval_messages::node::load::GroupsStatus;
use keyval_messages::node::{Call, Notice};
use keyval_types::NodeId;

use crate::actors::state::node::Node;

/// How long to wait for an answer, in case the other node is frozen or unreachable.
const TIMEOUT: Duration = Duration::from_millis(900);

/// Sends this node's status to the commander, which may be this node.
pub fn send_status(node: &Node, commander: NodeId, status: GroupsStatus) {
    let _ = node.send(commander, Notice::GroupsStatus(status));
}

/// The response of a node, which may be this one, if it arrives in time.
pub async fn call<C: Call>(node: &Node, to: NodeId, call: C) -> Option<C::Response> {
    node.call(to, call, TIMEOUT).await.ok()
}

/// The sampled keys of those of the nodes that answer in time.
pub async fn key_uses(node: &Node, of: impl Iterator<Item = NodeId>) -> Vec<KeyUse> {
    let answers = join_all(of.map(|to| call(node, to, GetKeyUses))).await;
    answers.into_iter().flatten().flatten().collect()
}
