//! Heartbeats, lease grants, probes and failure reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use keyval_types::{Incarnation, NodeId, RangeId, Term, Version};

pub use crate::deprecated::heartbeat::*;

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

/// The messages for failure detection and leases. They use the control connection between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeartbeatMessage {
    /// A heartbeat. One per interval covers all ranges that the two nodes share.
    Beacon(HeartbeatPayload),
    /// Grants the lease that the receiver requested in a heartbeat.
    Grant(Grant),
    /// The commander's liveness check before it declares a node suspect. Carries an id.
    Probe(u64),
    /// The reply to the probe with this id.
    Probed(u64),
    /// To the commander: the sender cannot reach a node. The report only triggers a probe; the commander decides.
    Report {
        /// The unreachable node.
        about: NodeId,
        /// The unreachable node's newest incarnation that the sender knows.
        incarnation: Incarnation,
        /// The symptom that makes the sender think that the node has failed.
        why: FailureReason,
    },
    /// The sender is making progress with a large value, so commands that depend on it must not time out. Needs feature level 3.
    Transferring {
        /// For how many milliseconds the receiver should keep waiting, unless the sender repeats this message.
        for_ms: u32,
    },
}

/// The code of the entry in [`HeartbeatPayload::ailing`] with which a node asks the commander to move its ranges to other nodes.
pub const ARCHIVE_FAILED: &str = "ArchiveFailed";

/// A heartbeat, which also requests leases and carries the sender's health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatPayload {
    /// The newest Raft term that the sender has learnt through Raft itself. A term learnt from heartbeats is never relayed, or stale
    /// information could circulate forever.
    pub term: Term,
    /// The commander (Raft leader) of `term`, if the sender has learnt of it through Raft.
    pub commander: Option<NodeId>,
    /// The dictionary version the sender has adopted.
    pub version: Version,
    /// Asks the receiver to grant leases to the sender: for all ranges that the sender heads and the receiver replicates, and, if the
    /// receiver is the commander, also for those of which the sender is the only serving replica.
    pub ask: LeaseRequestId,
    /// How many nodes the sender is in contact with, including itself. Elections prefer the better connected candidate.
    pub hears: u16,
    /// Descriptions of the sender's health problems. Empty if all its actors are healthy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ailing: Vec<String>,
    /// Bytes of keys and values that this incarnation has streamed to joining replicas.
    #[serde(default)]
    pub streamed: u64,
    /// From the commander: the progress of rebalancing, while ranges are moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The memory use of the sender's fullest store (one per worker thread), in thousandths of its limit. 0 if there is no limit.
    #[serde(default)]
    pub filled: u16,
    /// From the commander: the health problems that some other nodes have reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others_ailing: Vec<(NodeId, Vec<String>)>,
    /// The memory use of each of the sender's stores (one per worker thread), if it has several and one is full. If empty, `filled`
    /// applies to all the sender's ranges.
    #[serde(default, skip_serializing_if = "MemoryLevels::is_empty")]
    pub stores: MemoryLevels,
    /// The sender's wall clock, in milliseconds since the Unix epoch. Sent from feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_ms: Option<u64>,
    /// From the commander: nodes whose wall clock is far from its own, and by how many milliseconds each is ahead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skewed_clocks: Vec<(NodeId, i64)>,
}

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
