//! Heartbeats, lease grants, probes and failure reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use keyval_types::{Incarnation, NodeId, RangeId, Term, Version};

/// The usage level of a node at its memory limit. Levels are in thousandths of the limit.
pub const FULL_LEVEL: u16 = 1_000;

/// Identifies a lease request. It is never reused, not even by a later incarnation of the requester (guard G13 in docs/internals/protocol.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseRequestId {
    /// The requester's incarnation.
    pub life: Incarnation,
    /// Increases with each request of that incarnation.
    pub number: u64,
}

/// The code of the problem with which a node asks the commander to move its ranges to other nodes.
pub const ARCHIVE_FAILED: &str = "ArchiveFailed";

/// The memory use of each store (one per worker thread) of a node, in thousandths of the store's limit. One that has room is
/// listed as 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemoryLevels(pub Vec<u16>);

/// The nodes on which a worker's store has reached its memory limit, with the memory use of their stores.
pub type FullNodes = BTreeMap<NodeId, MemoryLevels>;

impl MemoryLevels {
    /// Whether the list has no store's memory level.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The memory use of the fullest store, in thousandths of its limit.
    pub fn highest(&self) -> u16 {
        self.0.iter().copied().max().unwrap_or_default()
    }

    /// The memory use of the store that holds the shard with this id, in thousandths of its limit.
    pub fn of(&self, range: RangeId) -> u16 {
        if self.is_empty() { 0 } else { self.0[range.worker(self.0.len())] }
    }
}

impl From<u16> for MemoryLevels {
    /// Builds the list of memory levels for a node with a single store.
    fn from(level: u16) -> Self {
        Self(vec![level])
    }
}

/// The progress of rebalancing, since it began or since the current commander was elected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Ranges that have been moved.
    pub done: u32,
    /// Ranges still to move.
    pub left: u32,
    /// Bytes of keys and values that all nodes have streamed in that time.
    pub bytes: u64,
    /// The recent transfer rate, in bytes per second.
    pub rate: u64,
    /// The estimated seconds left, at the average pace so far. None until the first range has moved.
    pub remaining_s: Option<u32>,
}

impl Progress {
    /// Describes the ranges and bytes moved so far.
    pub fn describe_moved(&self) -> String {
        let all = self.done.saturating_add(self.left);
        format!("{} of {all} ranges moved, {:.1} MB streamed", self.done, self.bytes as f64 / 1e6)
    }

    /// Describes what has been moved, the rate, and the time left.
    pub fn describe(&self) -> String {
        format!("{} ({:.1} MB/s), {}", self.describe_moved(), self.rate as f64 / 1e6, self.describe_remaining())
    }

    /// Describes the estimated time left.
    pub fn describe_remaining(&self) -> String {
        match self.remaining_s {
            Some(seconds) => format!("about {seconds}s to go"),
            None => "none has finished yet".into(),
        }
    }
}

/// A lease grant. It covers every range that the receiver heads and whose chain has not changed after `version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The lease request that is granted. The holder counts the lease from when it sent that request.
    pub ask: LeaseRequestId,
    /// The grantor's dictionary version.
    pub version: Version,
    /// Set if the grantor grants as the commander: its term, which a quorum confirmed after the lease request arrived.
    pub commanding: Option<Term>,
    /// Whether the grantor promises, as a member of the receiver's chains, not to take over as their head during the lease.
    pub as_member: bool,
}

/// Why a node is thought to have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureReason {
    /// No heartbeat arrived for a failure timeout.
    NoBeacon,
    /// The link to the node broke, and an immediate reconnect failed.
    LinkBroken,
    /// A client's command could not be delivered to the node.
    Unreachable,
    /// The node did not answer an order.
    Unanswered,
    /// The node sends heartbeats, but reports that it receives no messages.
    Deaf,
    /// The node sends heartbeats, but has not applied log entries that were committed long ago.
    Stuck,
}

impl FailureReason {
    /// A description for logs and `explain`.
    pub fn description(self) -> &'static str {
        match self {
            Self::NoBeacon => "no heartbeat",
            Self::LinkBroken => "link broken",
            Self::Unreachable => "unreachable for client commands",
            Self::Unanswered => "order unanswered",
            Self::Deaf => "it reports that it receives no messages",
            Self::Stuck => "it is reachable, but does not apply the Raft log; check its disk",
        }
    }
}
