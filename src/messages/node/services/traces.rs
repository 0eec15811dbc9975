//! How a node learns where the time of a slow command went. These calls need feature level 10.

use keyval_types::ShardId;
use serde::{Deserialize, Serialize};

/// A request about slow commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceRequest {
    /// See [`TraceCommand`].
    Command(TraceCommand),
    /// See [`GetSlowest`].
    Slowest(GetSlowest),
}

/// Asks a node what held up the commands of some shards while a slow command ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceCommand {
    /// The id under which both nodes log the command.
    pub id: u64,
    /// The shards of the command's keys.
    pub shards: Vec<ShardId>,
    /// How long ago the command ended. Unlike a time, this does not depend on the nodes' clocks.
    pub ago_us: u64,
    /// How long its client waited.
    pub duration_us: u64,
    /// Whether it takes constant time, so that a long execution was another command's.
    pub is_cheap: bool,
    /// The asked node is another replica than the head, and so accounts only for its archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_replica: bool,
}

/// Asks for the slowest commands of the last day, in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSlowest {
    /// The most entries to report.
    pub count: u16,
}

/// What a command spends time on. If several apply at once, the later variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// On the way to a head and back, or waiting for the range to get one.
    Forwarding,
    /// Waiting for the other replicas.
    Replication,
    /// Waiting for a node's disk.
    Archive,
    /// Behind other commands, a pause or a lack of memory.
    Queue,
    /// Waiting for a cross-range transaction.
    Locks,
    /// Running.
    Execution,
}

impl Phase {
    /// The name in replies and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Forwarding => "forwarding",
            Self::Replication => "replication",
            Self::Archive => "archive",
            Self::Queue => "queue",
            Self::Locks => "locks",
            Self::Execution => "execution",
        }
    }
}

/// Where a slow command's time went, as `MESH SLOWLOG` reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// Appears as `trace=ID` in the logs of the nodes.
    pub id: String,
    /// The longest first. They add up to the time that the client waited.
    pub phases: Vec<PhaseTime>,
}

/// The time of one phase on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseTime {
    /// The phase.
    pub phase: Phase,
    /// The node's name.
    pub node: String,
    /// The time.
    pub duration_us: u64,
}

/// An entry of the slow log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TracedCommand {
    /// The fields of release 0.2.0.
    #[serde(flatten)]
    pub command: crate::activity::SlowCommand,
    /// Absent if too many commands were slow at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<Trace>,
    /// Whether the command takes constant time, and so can only have waited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cheap: bool,
    /// How many further commands have waited at the same time, and have no entry of their own.
    #[serde(default)]
    pub similar: u64,
    /// The slow command that these have waited for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<crate::activity::SlowCommand>,
}

impl TracedCommand {
    /// An entry that stands for itself alone.
    pub fn new(command: crate::activity::SlowCommand, trace: Option<Trace>) -> Self {
        Self { command, trace, is_cheap: false, similar: 0, behind: None }
    }
}

impl std::fmt::Display for Trace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let describe =
            |it: &PhaseTime| format!("{} {:.1}ms on {}", it.phase.name(), it.duration_us as f64 / 1e3, it.node);
        f.write_str(&self.phases.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}
