//! What nodes and mirrors report to the commander, so that every node can show it.

use std::collections::BTreeMap;

use keyval_types::{FeatureLevel, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use crate::status::Problem;

/// A report. The variants are numbered in the Raft log, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The start, the progress or the end of a disturbance.
    Disturbance(Disturbance),
    /// How far a follower has got. None removes it.
    Progress(Follower, Option<FollowerProgress>),
    /// A node without replicas was told to stop. Other nodes show that by handing over their ranges.
    Shutdown(NodeId),
    /// A node was told to stop, and does not know whether it will be started again. Needs feature
    /// level 11.
    Stop(NodeId, PlannedStop),
    /// A node's part in recent flushes. Needs feature level 12.
    Flushes(FlushReport),
    /// What has been posted to the webhook. None if no webhook is set any more. Needs feature level 12.
    Deliveries(Option<Deliveries>),
    /// The address of a drone's replica port, or an empty text if it has none. Needs feature level 13.
    ReplicaPort(NodeId, String),
    /// This incarnation of a node will soon close its client ports. Needs feature level 13.
    Closing(NodeId, Incarnation),
}

/// The announcement that a process is about to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedStop {
    /// The incarnation that stops.
    pub incarnation: Incarnation,
    /// The node has left for good if it stays away for this many milliseconds.
    pub return_within_ms: u64,
}

/// What follows the mesh's writes without holding them up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Follower {
    /// The continuous backup.
    BackupLog,
    /// The mirror with this name.
    Mirror(String),
}

/// A follower's progress, in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerProgress {
    /// The follower has all writes up to this time. Zero until its first copy is complete.
    pub as_of_ms: u64,
    /// When it said so.
    pub reported_ms: u64,
    /// Why it has failed, until it makes progress again. Needs feature level 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// What an operator must know of although no node has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    /// Writes are refused for lack of memory.
    Memory,
    /// Commands are held by a pause, or the process does not run.
    Pause,
    /// Far more commands fail than usual.
    Errors,
    /// Commands are slow.
    Latency,
    /// Status shows a problem that needs an operator.
    Problem,
    /// A flush has deleted keys.
    Flush,
}

impl Symptom {
    /// The level from which every node can read a report of it.
    pub fn feature_level(self) -> FeatureLevel {
        match self {
            Self::Memory | Self::Pause | Self::Errors | Self::Latency => FeatureLevel::OPERATIONS,
            Self::Problem | Self::Flush => FeatureLevel::PROBLEM_INCIDENTS,
        }
    }
}

/// One node's account of a symptom, from its start until now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disturbance {
    /// The node whose clients are affected.
    pub node: NodeId,
    /// Rises with each report of the node, also across restarts.
    pub number: u64,
    /// What happens.
    pub symptom: Symptom,
    /// When it was first seen, in Unix milliseconds.
    pub began_ms: u64,
    /// When it was last seen.
    pub last_ms: u64,
    /// Whether it has ended.
    pub is_over: bool,
    /// The number of failed or slow commands, or of flushed keys.
    pub count: u64,
    /// The most frequent error code, or the kind of pause.
    pub detail: String,
    /// Who was involved.
    pub worst: Worst,
    /// The problem, for [`Symptom::Problem`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
    /// For [`Symptom::Flush`], the Unix time at which the node gives up the oldest flushed keys that it keeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoable_until_ms: Option<u64>,
}

/// The commands, keys and clients that took the most time or failed most often, the worst first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worst {
    /// By the command's name.
    pub commands: Vec<Offender>,
    /// By the command's first key.
    pub keys: Vec<Offender>,
    /// By the client's name and host.
    pub clients: Vec<Offender>,
}

/// A command, key or client, with figures from a sample of the commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offender {
    /// Shortened and escaped.
    pub name: String,
    /// The number of sampled commands.
    pub count: u64,
    /// Their total duration. Zero for commands that only failed.
    pub total_us: u64,
}

/// What a node has seen of flushes since its previous report. Times are in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushReport {
    /// The reporting node.
    pub node: NodeId,
    /// Differs from that of the node's previous report, also across restarts.
    pub number: u64,
    /// The commands that it has received.
    pub commands: Vec<FlushCommand>,
    /// What flushes have deleted from the ranges that it heads.
    pub deletions: Vec<FlushDeletion>,
    /// What it can still bring back.
    pub kept: KeptFlushes,
}

/// A flush command, which one client may have sent several times in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushCommand {
    /// None for `FLUSHALL`.
    pub database: Option<u8>,
    /// The client's host, name and user, shortened and escaped. None if they are not known.
    pub client: Option<String>,
    /// When it was first sent.
    pub first_ms: u64,
    /// When it was last sent.
    pub last_ms: u64,
    /// How often it was sent.
    pub count: u64,
}

/// The keys that a flush has deleted from one node's part of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushDeletion {
    /// The database's number.
    pub database: u8,
    /// When they were deleted.
    pub wall_ms: u64,
    /// How many they were.
    pub keys: u64,
}

/// The flushes whose keys a node keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFlushes {
    /// When the node said so.
    pub reported_ms: u64,
    /// When it applied them, rounded down to seconds, the oldest first.
    pub times_ms: Vec<u64>,
    /// For how long it keeps the keys of each.
    pub keep_ms: u64,
}

/// What has been posted to `alerts.webhook`, so that the next commander can continue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliveries {
    /// The process that has recorded this.
    pub process: (NodeId, Incarnation),
    /// The last post of each open or recent incident, by its id.
    pub receipts: BTreeMap<u64, Receipt>,
    /// Why the last post failed, if it did.
    pub failure: Option<String>,
    /// The Unix time in milliseconds until which the receiver has asked for no posts.
    pub retry_after_ms: Option<u64>,
}

/// A post that the receiver has accepted, or refused for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Whether it told of the incident's end.
    pub is_end: bool,
    /// The Unix time of that end, or else of the post.
    pub wall_ms: u64,
    /// A measure of the loss that it told of. A greater one is posted again.
    pub harm: u64,
}
