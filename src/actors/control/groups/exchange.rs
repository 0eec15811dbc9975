//! Sends the messages about key groups. Other nodes understand them from feature level 9 on.

use std::time::Duration;

use futures_util::future::join_all;
use keyval_control::dictionary::Dictionary;
use keyval_messages::node::evidence::{GetKeyUses, KeyUse};
use keyval_messages::node::load::GroupsStatus;
use keyval_messages::node::{Call, Notice};
use keyval_types::{FeatureLevel, NodeId};

use crate::actors::state::node::Node;

/// How long to wait for an answer, in case the other node is frozen or unreachable.
const TIMEOUT: Duration = Duration::from_millis(900);

/// Sends this node's status to the commander, which may be this node.
pub fn send_status(node: &Node, dictionary: &Dictionary, commander: NodeId, status: GroupsStatus) {
    if understands(node, dictionary, commander) {
        let _ = node.send(commander, Notice::GroupsStatus(status));
    }
}

/// The response of a node, which may be this one, if it arrives in time.
pub async fn call<C: Call>(node: &Node, dictionary: &Dictionary, to: NodeId, call: C) -> Option<C::Response> {
    if !understands(node, dictionary, to) {
        return None;
    }
    node.call(to, call, TIMEOUT).await.ok()
}

/// The sampled keys of those of the nodes that answer in time. Empty below feature level 10.
pub async fn key_uses(node: &Node, dictionary: &Dictionary, of: impl Iterator<Item = NodeId>) -> Vec<KeyUse> {
    if dictionary.feature_level() < FeatureLevel::TYPED_MESSAGES {
        return Vec::new();
    }
    let answers = join_all(of.map(|to| call(node, dictionary, to, GetKeyUses))).await;
    answers.into_iter().flatten().flatten().collect()
}

fn understands(node: &Node, dictionary: &Dictionary, receiver: NodeId) -> bool {
    receiver == node.me.id || dictionary.feature_level() >= FeatureLevel::KEY_GROUPS
}
