//! Heartbeats, lease grants, probes and failure reports, and the health problems in heartbeats.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keyval_types::{Incarnation, NodeId, Term, Version};
use serde::{Deserialize, Serialize};

use super::Forecast;
use crate::heartbeat::{ARCHIVE_FAILED, FailureReason, Grant, LeaseRequestId, MemoryLevels, Progress};

/// The messages for failure detection and leases. They use the control connection between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LivenessMessage {
    /// A heartbeat. One per interval covers all ranges that the two nodes share.
    Beacon(HeartbeatBody),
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
    /// The sender's workers are behind with their work, so its data connections may pause although
    /// the network is sound. Repeated while that lasts. Needs feature level 12.
    Overloaded,
    /// Asks the receiver to watch its link to the sender for a failure timeout. Needs feature level 13.
    WatchLink,
}

/// A heartbeat, which also requests leases and carries the sender's health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatBody {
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
    /// The sender's health problems. Empty if all its actors are healthy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ailing: Vec<HealthProblem>,
    /// Bytes of keys and values that this incarnation has streamed to joining replicas.
    pub streamed: u64,
    /// From the commander: the progress of rebalancing, while ranges are moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The memory use of the sender's fullest store (one per worker thread), in thousandths of its limit. 0 if there is no limit.
    pub filled: u16,
    /// From the commander: the health problems that some other nodes have reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others_ailing: Vec<(NodeId, Vec<HealthProblem>)>,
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
    /// From the commander: its forecast, unless that is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Arc<Forecast>>,
    /// In a mesh with search indexes: the sender has indexed all replicas that it had at this dictionary version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexed: Option<Version>,
    /// From the commander: the lowest `indexed` of all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_indexed: Option<Version>,
    /// The peers whose links to the sender do not work at this moment. Unlike a problem in `ailing`,
    /// a doubt may last for one heartbeat. Sent from feature level 12.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<NodeId>,
}

/// A problem that a node reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthProblem {
    /// Nothing arrives from the peer with this name, although both nodes are up.
    BrokenLink(String),
    /// The node's own archive takes no writes, so the commander should move its ranges away.
    ArchiveFailed,
    /// Any other fault, described for operators.
    Other(String),
    /// Messages arrive from the peer with this name, but work does not get through well. Needs
    /// feature level 12.
    PoorLink(String, LinkSymptom),
    /// Commands on this node keep failing, whatever the cause. Needs feature level 12.
    FailingCommands {
        /// Whether none succeeds.
        is_total: bool,
    },
    /// The node's disk syncs slowly. Needs feature level 13.
    SlowDisk {
        /// The mean time of a sync of one block, in milliseconds.
        sync_ms: u32,
        /// Whether clients' writes wait for the disk, and for so long that they time out.
        blocks_writes: bool,
    },
    /// Writes of this node's clients have waited for seconds. Needs feature level 14.
    WaitingWrites {
        /// Whether some node is busy with a large value or a long command.
        is_mesh_busy: bool,
    },
    /// The node is draining, and must stay on the roster until its clients have their replies.
    /// Needs feature level 14.
    HasClients,
}

/// What is wrong with a link over which messages still arrive. Round trips are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkSymptom {
    /// The peer answers no probe.
    Unanswered,
    /// The peer answers so late that a lease would expire on its way.
    Late(u32),
    /// Heartbeats arrive, but the data connection carries nothing.
    NoData,
    /// The link works, but is far slower than the node's other links.
    Slow(u32),
}

impl LinkSymptom {
    /// Whether a chain can replicate over the link at all.
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Slow(_))
    }
}

impl fmt::Display for LinkSymptom {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => formatter.write_str("messages pass in one direction only"),
            Self::Late(ms) => write!(formatter, "a round trip takes {ms} ms, which is too long for a lease"),
            Self::NoData => formatter.write_str("heartbeats pass, but data does not, as with a wrong MTU"),
            Self::Slow(ms) => write!(formatter, "a round trip takes {ms} ms, far longer than between other nodes"),
        }
    }
}

impl HealthProblem {
    /// The name of the peer, if the problem is a broken link.
    pub fn unreached_peer(&self) -> Option<&str> {
        if let Self::BrokenLink(peer) = self { Some(peer) } else { None }
    }

    /// The time of a sync, if the problem is a slow disk.
    pub fn sync_time(&self) -> Option<Duration> {
        if let Self::SlowDisk { sync_ms, .. } = self { Some(Duration::from_millis((*sync_ms).into())) } else { None }
    }

    /// Whether the node itself is at fault, rather than a link or another node.
    pub fn is_own_fault(&self) -> bool {
        matches!(self, Self::ArchiveFailed | Self::Other(_))
    }

    /// Whether this tells of trouble, and not only of a drain's progress.
    pub fn is_trouble(&self) -> bool {
        *self != Self::HasClients
    }

    /// Describes several problems in one line.
    pub fn join<'a>(problems: impl IntoIterator<Item = &'a Self>) -> String {
        problems.into_iter().map(Self::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for HealthProblem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BrokenLink(peer) => write!(formatter, "LinkBroken: no messages arrive from {peer}"),
            Self::ArchiveFailed => write!(
                formatter,
                "{ARCHIVE_FAILED}: healthy drones take over this node's ranges until its archive works reliably"
            ),
            Self::Other(text) => formatter.write_str(text),
            Self::PoorLink(peer, symptom) => write!(formatter, "on the link to {peer}, {symptom}"),
            Self::FailingCommands { is_total: true } => formatter.write_str("no command succeeds"),
            Self::FailingCommands { is_total: false } => formatter.write_str("many commands fail"),
            Self::SlowDisk { sync_ms, .. } => write!(formatter, "its disk takes {sync_ms} ms for a sync"),
            Self::WaitingWrites { .. } => formatter.write_str("writes have waited for seconds"),
            Self::HasClients => formatter.write_str("it leaves once its clients have their replies"),
        }
    }
}
