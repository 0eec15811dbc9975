//! The messages about key groups. They travel as the JSON of a `MonitoringMessage::Report`, from feature level 9 on.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_control::dictionary::Dictionary;
use keyval_control::groups::{Evidence, NodeLoad};
use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::ServiceMessage;
use keyval_types::{FeatureLevel, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::actors::runtime::sync::lock;
use crate::actors::state::groups::GROUPS_MESSAGE_ID;
use crate::actors::state::node::Node;

/// How long to wait for an answer, in case the other node is frozen or unreachable.
const TIMEOUT: Duration = Duration::from_millis(900);

#[derive(Debug, Serialize, Deserialize)]
pub enum GroupsMessage {
    /// To the commander, once a second.
    Status { load: NodeLoad, evidence: Evidence },
    /// The answer is an ordinary report with this id.
    Ask { id: u64, question: Question },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Question {
    /// For the commander's `GroupsReport`. Another node answers null.
    Groups,
    /// For the node's `NodeLoad`.
    Load,
}

/// Sends a message to a node, which may be this one. Returns whether it was queued.
pub fn send(node: &Node, dictionary: &Dictionary, to: NodeId, message: &GroupsMessage) -> bool {
    let is_understood = to == node.me.id || dictionary.feature_level() >= FeatureLevel::KEY_GROUPS;
    is_understood && send_json(node, to, GROUPS_MESSAGE_ID, message)
}

/// Sends a value as the report with this id. Returns whether it was queued.
pub fn send_json(node: &Node, to: NodeId, id: u64, value: &impl Serialize) -> bool {
    let json = serde_json::to_string(value).expect("plain data always has an encoding");
    node.send(to, ServiceMessage::Monitoring(MonitoringMessage::Report { id, json })).is_ok()
}

/// A node's answer, if it arrives in time.
pub async fn ask<T: DeserializeOwned>(
    node: &Node,
    dictionary: &Dictionary,
    to: NodeId,
    question: Question,
) -> Option<T> {
    let (id, (reply, answer)) = (node.server.last_task_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
    lock(&node.server.reports).insert((to, id), reply);
    let is_sent = send(node, dictionary, to, &GroupsMessage::Ask { id, question });
    let json = if is_sent { timeout(TIMEOUT, answer).await.ok().and_then(Result::ok) } else { None };
    lock(&node.server.reports).remove(&(to, id));
    serde_json::from_str(&json?).ok()
}
