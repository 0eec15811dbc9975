//! What a node's actors share about key groups. `control::groups` works with it.

use std::sync::{Arc, Mutex};

use keyval_dictionary::groups::{GroupsReport, Learner};
use keyval_dictionary::memory_rules::{Scope, ScopeUsage};
use keyval_messages::node::load::{GroupsRequest, GroupsStatus};
use keyval_types::NodeId;
use keyval_wire::codec;

use crate::actors::state::inbox::Inbox;
use crate::actors::state::messages::Caller;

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
    pub inbox: Inbox<GroupsInput, MAX_INBOX_BYTES>,
}

/// What a node, which may be this one, has sent about key groups.
pub enum GroupsInput {
    Status(NodeId, GroupsStatus),
    Request(Caller, GroupsRequest),
    KeyUsesWanted(Caller),
}

impl NodeGroups {
    /// Queues a message. Returns false if the inbox is full.
    pub fn offer(&self, input: GroupsInput) -> bool {
        let contents = match &input {
            GroupsInput::Status(_, status) => codec::encode(status).len(),
            GroupsInput::Request(..) | GroupsInput::KeyUsesWanted(_) => 0,
        };
        self.inbox.offer(input, size_of::<GroupsInput>() + contents)
    }
}
