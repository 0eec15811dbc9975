//! The messages of the control plane's state machines. Any of them may be lost.

use serde::{Deserialize, Serialize};

use crate::election::ElectionMessage;
use crate::events::Observations;
use crate::heartbeat::HeartbeatMessage;
use crate::ownership::OwnershipMessage;

/// A message for one of the control plane's state machines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ControlMessage {
    /// Raft messages.
    Election(ElectionMessage),
    /// Heartbeats, leases and probes.
    Heartbeat(HeartbeatMessage),
    /// Orders to the commander and their answers.
    Ownership(OwnershipMessage),
    /// To the commander: add these events to the history. Repeated until the history has them.
    Observed(Observations),
}

impl ControlMessage {
    /// Whether the message is too large for the control connection.
    pub fn is_bulk(&self) -> bool {
        matches!(self, Self::Election(message) if message.is_bulk())
    }
}
