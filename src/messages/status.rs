//! The replies of the `MESH` commands, which `keyval ctl` reads as JSON in a bulk string. Fields may be added, but never changed
//! or removed.
//!
//! Ids are hexadecimal strings, because not every JSON parser preserves 64-bit integers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::heartbeat::Progress;

/// A node's id and display name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeName {
    /// The node's id.
    pub id: String,
    /// The node's name, or its id if no name is known.
    pub name: String,
}

/// `MESH STATUS`: the state of the mesh, as the queried node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The queried node.
    pub me: NodeName,
    /// The node's state: joining, up, suspect, draining or gone.
    pub state: String,
    /// The id of the node's mesh, if it has joined one.
    pub mesh: Option<String>,
    /// The newest term that the node knows.
    pub term: u64,
    /// The node's dictionary version.
    pub version: u64,
    /// The commander, if the node knows one.
    pub commander: Option<Commander>,
    /// How many nodes are on the roster, in total and by state and role.
    pub nodes: NodeCounts,
    /// How many ranges there are, in total and by state.
    pub ranges: RangeCounts,
    /// The progress of rebalancing, while ranges are moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// Whether the mesh is healthy, which means that no problem is critical.
    pub well: bool,
    /// Problems and ongoing operations, the critical ones first.
    pub problems: Vec<Problem>,
    /// The feature level. Absent before the node has joined a mesh, and in replies of release 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<FeatureLevelStatus>,
    /// The queried node's TLS state. Absent if it has no certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStatus>,
}

/// The TLS state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsStatus {
    /// The value of `tls.mode`.
    pub mode: String,
    /// When the certificate in use expires, in seconds since 1970.
    pub expires_at: u64,
}

/// The mesh's feature level, as the queried node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevelStatus {
    /// The level that the mesh uses.
    pub committed: u16,
    /// The highest level that the queried node supports.
    pub supported: u16,
    /// The nodes that keep the mesh below `supported`, because they run an older build or are not up.
    pub held_back_by: Vec<NodeName>,
}

/// The current commander.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commander {
    /// The commander's node id.
    pub id: String,
    /// The commander's name.
    pub name: String,
    /// The address of its client port, as `host:port`.
    pub client: String,
}

/// Counts of the nodes on the roster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCounts {
    /// All nodes on the roster.
    pub roster: usize,
    /// The nodes that are up.
    pub up: usize,
    /// The nodes that are drones, not witnesses.
    pub drones: usize,
    /// The Raft voters.
    pub voters: usize,
    /// The Raft learners, which receive the log but do not vote.
    pub learners: usize,
}

/// Counts of the ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCounts {
    /// The total number of ranges.
    pub total: usize,
    /// Ranges whose head is up.
    pub served: usize,
    /// Ranges without a head that is up.
    pub unserved: usize,
    /// Ranges with a replica that is still receiving its copy.
    pub loading: usize,
    /// Ranges with a replica that is about to be removed.
    pub leaving: usize,
}

/// A problem or an ongoing operation, and what is being done about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A stable code, listed in docs/errors.md.
    pub code: String,
    /// Whether the problem is critical. False for ongoing operations and notices.
    pub grave: bool,
    /// A description of the problem.
    pub what: String,
    /// What the mesh is doing about the problem, or what the operator should do.
    pub doing: String,
}

/// `MESH NODES`: the roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    /// The dictionary version that the reply reflects.
    pub version: u64,
    /// The nodes, sorted by name.
    pub nodes: Vec<NodeStatus>,
    /// The feature level. Absent before the node has joined a mesh, and in replies of release 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<FeatureLevelStatus>,
    /// The shards of each node, by its id.
    #[serde(default)]
    pub shards: BTreeMap<String, ShardCounts>,
}

/// One node of the roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The node's role: drone or witness.
    pub role: String,
    /// The node's state: joining, up, suspect or draining.
    pub state: String,
    /// Whether the node is the commander.
    pub commander: bool,
    /// The node's Raft role: voter, learner or none.
    pub seat: String,
    /// The node's incarnation on the roster.
    pub incarnation: u64,
    /// The number of ranges that the node heads.
    pub heads: usize,
    /// The number of ranges of which the node has a replica in any state.
    pub holds: usize,
    /// How many of the node's replicas are still receiving their copy.
    pub loading: usize,
    /// The node's placement weight.
    pub weight: u32,
    /// The node's zone, or empty for none.
    pub zone: String,
    /// The machine that the node runs on, or empty if it is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// The address of the client port, as `host:port`.
    pub client: String,
    /// The address of the cluster port.
    pub cluster: String,
    /// The address of the HTTP console.
    pub console: String,
    /// The address of the peer port.
    pub peer: String,
    /// Whether this is the queried node.
    pub me: bool,
}

/// `MESH MAP`: the replicas of all ranges. Adjacent ranges with the same replicas are merged into one run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Map {
    /// The dictionary version that the reply reflects.
    pub version: u64,
    /// The number of ranges that the slots are divided into, not counting those of pinned (unsharded) databases.
    pub ranges: usize,
    /// The groups of adjacent ranges that have the same replicas, in slot order.
    pub runs: Vec<Run>,
    /// The databases that keep all their keys in one range (pinned databases), in the order of their ranges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<PinnedDatabase>,
    /// The ranges of the key groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupRange>,
    /// The ranges that hold no keys now, and are kept for key groups or a pinned database 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spare_ranges: Vec<u16>,
    /// Tells whether keys have changed their ranges.
    #[serde(default)]
    pub layout: KeyLayout,
    /// The shards with several ranges. Any other range is a shard of its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardRanges>,
}

/// The field `layout` of `MESH MAP`. No key has changed its range between two equal layouts that are
/// not moving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLayout {
    /// The version of the table of key groups.
    pub version: u64,
    /// Whether keys are joining or leaving a group.
    pub moving: bool,
}

/// The shards of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardCounts {
    /// The shards that the node heads.
    pub heads: usize,
    /// The shards of which it is a replica, including those that it heads or is loading.
    pub holds: usize,
}

/// A shard with several ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRanges {
    /// Its first range.
    pub id: u16,
    /// All its ranges.
    pub ranges: Vec<u16>,
    /// Its replicas, head first.
    pub holders: Vec<ReplicaStatus>,
}

/// The range of a key group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRange {
    /// The group's name.
    pub name: String,
    /// The number of the range.
    pub range: u16,
    /// Whether it accepts commands.
    pub served: bool,
    /// Its replicas, head first.
    pub holders: Vec<ReplicaStatus>,
}

/// A database that keeps all its keys in one range, and that range's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedDatabase {
    /// The database's number, as in `SELECT`.
    pub database: usize,
    /// The id of the range that holds all keys of the database.
    pub range: u16,
    /// Whether the head of the database's range is up.
    pub served: bool,
    /// The replicas, head first.
    pub holders: Vec<ReplicaStatus>,
}

/// Adjacent ranges with the same replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// First and last slot, both included.
    pub slots: (u16, u16),
    /// First and last range, both included.
    pub ranges: (u16, u16),
    /// Whether the head of these ranges is up.
    pub served: bool,
    /// The replicas, head first.
    pub holders: Vec<ReplicaStatus>,
}

/// A member of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The replica's state: loading, serving or leaving.
    pub state: String,
}

/// `MESH LOCATE key`: where a key is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The key, converted to text.
    pub key: String,
    /// The key's slot.
    pub slot: u16,
    /// The key's range.
    pub range: u16,
    /// The current epoch of the key's range.
    pub epoch: u64,
    /// The range's generation, which rises when it is reinitialized after the loss of all replicas.
    pub generation: u64,
    /// Whether the range's head is up.
    pub served: bool,
    /// The range's head, with its addresses.
    pub head: Option<Head>,
    /// The replicas, head first.
    pub holders: Vec<ReplicaStatus>,
}

/// The node that heads a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The address of the client port, as `host:port`.
    pub client: String,
    /// The address of the cluster port.
    pub cluster: String,
}

/// `MESH EXPLAIN what`: the current state of a subject such as a node or a range, and the events that led to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The node, range or other subject that `MESH EXPLAIN` was asked about.
    pub what: String,
    /// The subject's current state, as lines of text.
    pub now: Vec<String>,
    /// The subject's events that the queried node still has, oldest first.
    pub events: Vec<EventStatus>,
}

/// `MESH WATCH [after]`: the events after a given event number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchReply {
    /// The queried node's incarnation. Below feature level 7, event numbers restart with each one.
    pub incarnation: u64,
    /// The number to pass as `after` in the next request.
    pub last: u64,
    /// How many of the requested events have already been discarded.
    pub missed: u64,
    /// The events, oldest first.
    pub events: Vec<EventStatus>,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventStatus {
    /// The event's number in the mesh's event history. 0 while only the queried node has the event (`local`).
    pub number: u64,
    /// Whether only the queried node has the event so far, because no commander could record it.
    #[serde(default)]
    pub local: bool,
    /// When the event happened, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The kind of event.
    pub kind: String,
    /// The Raft term in which the event happened.
    pub term: u64,
    /// The dictionary version at which the event happened.
    pub version: u64,
    /// The node concerned, if there is exactly one.
    pub node: Option<NodeName>,
    /// The ranges concerned, formatted like "3, 7-9".
    pub ranges: String,
    /// What happened and why.
    pub text: String,
}

/// The commander's reply to an order such as `MESH STEPDOWN` or `MESH DROP`. A refusal is an error reply instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderDone {
    /// What the commander did to carry out the order, as lines of text.
    pub lines: Vec<String>,
}

/// `MESH VERIFY [range:N|slot:N]`: whether all replicas have the same data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The dictionary version that the reply reflects.
    pub version: u64,
    /// Whether all replicas answered and none differs.
    pub well: bool,
    /// The number of keys in the verified ranges, as their heads count them.
    pub keys: u64,
    /// The sum of the keys' digests, in hexadecimal. It does not depend on how the keys are divided into ranges.
    #[serde(default)]
    pub digest: String,
    /// The result for each range, sorted by id.
    pub ranges: Vec<RangeComparison>,
}

/// The result of comparing the replicas of one range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeComparison {
    /// The range's id.
    pub range: u16,
    /// First and last slot, both included.
    pub slots: (u16, u16),
    /// The number of the pinned (unsharded) database that this range holds. None for a range of slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<usize>,
    /// The epoch in which the replicas were compared.
    pub epoch: u64,
    /// Whether all replicas answered and none differs.
    pub well: bool,
    /// The replicas, head first.
    pub holders: Vec<ReplicaComparison>,
}

/// The result of the comparison for one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaComparison {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The replica's state: loading, serving or leaving.
    pub state: String,
    /// How the replica compares with the others.
    pub compared: ComparisonResult,
    /// The replica's number of keys. None if it was not compared.
    pub keys: Option<u64>,
    /// A digest of the replica's keys, values and expiries, in hexadecimal. Under concurrent writes it combines parts of the keyspace
    /// that were read at different times, but all replicas read each part after the same write.
    pub digest: Option<String>,
}

/// `MESH CHECK`: the result of reading the queried node's whole archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveCheck {
    /// Whether the node has an archive.
    pub archives: bool,
    /// The number of ranges in the archive.
    pub ranges: usize,
    /// The archive's size on disk.
    pub bytes: u64,
    /// The ranges whose archived data is corrupt.
    pub damaged: Vec<ArchiveDamage>,
}

/// A corrupt range in an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveDamage {
    /// The range's id.
    pub range: u16,
    /// A description of the damage.
    pub what: String,
}

/// How a replica compares with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ComparisonResult {
    /// The replica's data matches that of the majority, compared after the same writes.
    Same,
    /// The replica's data differs from that of the majority or, if there are two replicas, from the head's.
    Differs,
    /// The replica's node did not answer.
    Silent,
    /// The replica could not be compared, because another one did not answer or they never reported after the same write.
    Unsettled,
    /// The replica is still receiving its copy, and was not compared.
    Loading,
}
