//! The messages of the control plane's state machines. Any of them may be lost.

pub mod backup_change;
pub mod footprints;
mod forecast;
pub mod group_change;
pub mod index_change;
mod liveness;
mod log;
mod regroup;
pub mod report;
pub mod rule_edit;
mod trigger;

use keyval_types::Version;
use serde::{Deserialize, Serialize};

use self::backup_change::BackupChange;
pub use self::forecast::Forecast;
use self::group_change::GroupChange;
use self::index_change::IndexChange;
pub use self::liveness::{HealthProblem, HeartbeatBody, LinkSymptom, LivenessMessage};
pub use self::log::{LogEntry, Proposal, SlotOwners};
pub use self::regroup::{Regroup, ShardMessage};
use self::report::Report;
pub use self::trigger::Trigger;
use crate::election::ElectionMessage;
use crate::events::Observations;
use crate::ownership::{Order, OwnershipMessage};

/// A message for one of the control plane's state machines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ControlMessage {
    /// Raft messages.
    Election(ElectionMessage),
    /// Heartbeats, leases and probes.
    Heartbeat(LivenessMessage),
    /// The roster, the moves of ranges, and the answers to orders.
    Ownership(OwnershipMessage),
    /// To the commander: add these events to the history. Repeated until the history has them.
    Observed(Observations),
    /// A request or report for the commander. Any other node ignores it.
    Commander(CommanderMessage),
    /// Splits and merges of shards.
    Shards(ShardMessage),
}

impl ControlMessage {
    /// Whether the message is too large for the control connection.
    pub fn is_bulk(&self) -> bool {
        matches!(self, Self::Election(message) if message.is_bulk())
    }
}

/// What any node sends to the commander's `Ownership` state machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommanderMessage {
    /// Repeated until [`OwnershipMessage::Ordered`] answers it.
    Order {
        /// Identifies the order at the sender.
        id: u64,
        /// What the commander should do.
        order: MeshOrder,
    },
    /// The sender has adopted the change of the lease terms that began in this version. Repeated
    /// until that change has ended, and not answered.
    AdoptedTransition(Version),
}

/// What an operator or a node asks of the commander.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeshOrder {
    /// An order about nodes, settings, scripts or users.
    Admin(Order),
    /// Changes the key groups or memory rules. Needs feature level 9.
    Groups(GroupChange),
    /// Changes the state of the scheduled backups. Needs feature level 9.
    Backups(BackupChange),
    /// Changes the search indexes or, with None, nothing. The reply is their revision. Needs feature level 10.
    Indexes(Option<IndexChange>),
    /// Records a report. Needs feature level 10.
    Report(Box<Report>),
}

impl From<Order> for MeshOrder {
    fn from(order: Order) -> Self {
        Self::Admin(order)
    }
}
