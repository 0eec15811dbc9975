//! What a node's actors share about key groups. `control::groups` works with it.

use std::sync::{Arc, Mutex};

use keyval_control::groups::{GroupsReport, Learner};
use keyval_control::memory_rules::{Scope, ScopeUsage};
use keyval_types::NodeId;
use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;

/// The id of a `MonitoringMessage::Report` that answers no request, and holds a message about key groups. Ids count up from zero.
pub const GROUPS_MESSAGE_ID: u64 = u64::MAX;

/// The most bytes of messages that wait. Each may be lost, and the next comes in a second.
const MAX_INBOX_BYTES: usize = 8 << 20;

#[derive(Default)]
pub struct NodeGroups {
    /// It has evidence and loads only on the commander. The control thread must not wait for this lock.
    pub learner: Mutex<Learner>,
    /// The latest report, while this node is the commander.
    pub report: Mutex<Option<Arc<GroupsReport>>>,
    /// What each scope took on each of this node's stores at the last measurement.
    pub scope_usage: Mutex<Vec<(Scope, ScopeUsage)>>,
    /// Notified when the inbox has a message.
    pub arrived: Notify,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// Each message in JSON, with its sender. They are parsed off the control thread.
    messages: Vec<(NodeId, String)>,
    bytes: usize,
}

impl NodeGroups {
    /// Queues a message. Returns false if the inbox is full.
    pub fn offer(&self, from: NodeId, json: String) -> bool {
        let mut inbox = lock(&self.inbox);
        if inbox.bytes + json.len() > MAX_INBOX_BYTES {
            return false;
        }
        inbox.bytes += json.len();
        inbox.messages.push((from, json));
        self.arrived.notify_one();
        true
    }

    /// Empties the inbox.
    pub fn take_messages(&self) -> Vec<(NodeId, String)> {
        std::mem::take(&mut *lock(&self.inbox)).messages
    }
}
