//! What nodes send each other after the handshake.

mod broker;
mod control;
mod services;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::broker::*;
pub use self::control::*;
pub use self::services::*;
use crate::batch::BatchMessage;
use crate::chain::ChainFrame;
use crate::peer::Lane;
use crate::request::RelayMessage;
use crate::rewind::RewindFrame;
use crate::watches::WatchHandover;

/// A message between two nodes. The connection identifies the sender and its incarnation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NodeMessage {
    /// Raft, heartbeats and orders.
    Control(ControlMessage),
    /// What one node asks of another on behalf of a client or an operator.
    Service(ServiceMessage),
    /// Subscriptions, published messages and invalidations.
    Broker(BrokerMessage),
    /// Replication of one range.
    Chain(ChainFrame),
    /// Requests from a router to a head, and their outcomes.
    Relay(RelayMessage),
    /// Clients' commands and their replies as RESP bytes.
    Batch(BatchMessage),
    /// The watched keys of a shard that is handed over.
    Watches(WatchHandover),
    /// The rewind of a joining replica. Feature level 12.
    Rewind(RewindFrame),
    /// Shows that a data connection works. The bytes are padding. Needs feature level 12.
    KeepAlive(Bytes),
}

impl NodeMessage {
    /// The connection on which this message must be sent.
    pub fn lane(&self) -> Lane {
        match self {
            Self::Control(message) if message.is_bulk() => Lane::Bulk,
            Self::Control(_) | Self::Service(_) => Lane::Control,
            Self::Chain(frame) => lane_of(frame),
            Self::Rewind(frame) => frame.lane(),
            Self::Broker(_) | Self::Relay(_) | Self::Batch(_) | Self::Watches(_) | Self::KeepAlive(_) => Lane::Data,
        }
    }
}

/// The first frame of a data connection, from the node that has dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataLink {
    /// The connection that all workers of that node share.
    Shared,
    /// The connection of one worker, for its replication frames and its forwarded commands.
    Worker {
        /// The worker's index.
        worker: usize,
        /// The number of workers on its node.
        workers: usize,
    },
}

/// The connection on which a replication frame must be sent.
pub fn lane_of(frame: &ChainFrame) -> Lane {
    if frame.is_bulk() { Lane::Bulk } else { Lane::Data }
}

impl From<ControlMessage> for NodeMessage {
    fn from(message: ControlMessage) -> Self {
        Self::Control(message)
    }
}

impl From<ServiceMessage> for NodeMessage {
    fn from(message: ServiceMessage) -> Self {
        Self::Service(message)
    }
}
