//! Which keys take the memory, and who sends the commands: what each node reports, and the replies
//! to `MESH PREFIXES` and `MESH LOAD`. The calls need feature level 13.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::KeyName;

/// A request for one node's part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageRequest {
    /// See [`GetPrefixes`].
    Prefixes(GetPrefixes),
    /// See [`GetTraffic`].
    Traffic,
}

/// Asks for the prefixes of the keys in the ranges that a node heads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPrefixes {
    /// Whether to scan the keys even if a recent result exists.
    pub rescan: bool,
}

/// Asks for the commands that a node's clients have sent in the last minute.
#[derive(Clone, Copy, Debug)]
pub struct GetTraffic;

/// What some keys add up to, in one copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTotals {
    /// The number of keys.
    pub keys: u64,
    /// Their memory as stored.
    pub bytes: u64,
    /// The number of keys without an expiry.
    pub persistent_keys: u64,
    /// The memory of the keys without an expiry.
    pub persistent_bytes: u64,
}

impl std::ops::AddAssign for KeyTotals {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.persistent_keys += other.persistent_keys;
        self.persistent_bytes += other.persistent_bytes;
    }
}

/// The keys of a database that have the same name, apart from ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefix {
    /// The database's number.
    pub database: u8,
    /// The name, with `*` for each id.
    pub pattern: Bytes,
    /// What the keys add up to.
    pub totals: KeyTotals,
}

/// The prefixes of the whole mesh at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixSample {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The largest is first.
    pub prefixes: Vec<Prefix>,
}

/// One node's answer to [`GetPrefixes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePrefixes {
    /// The result of the last scan.
    pub prefixes: Vec<Prefix>,
    /// How many ranges the last scan covered.
    pub ranges: u32,
    /// Whether another scan is under way.
    pub scanning: bool,
    /// The oldest sample of the last hour that this node has taken.
    pub earlier: Option<PrefixSample>,
}

/// A node without a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingNode {
    /// The node's name.
    pub name: String,
    /// Why it has not answered.
    pub error: String,
}

/// The reply to `MESH PREFIXES`. It covers only the prefixes that the user may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixReport {
    /// The largest prefixes and those that have grown most, largest first.
    pub prefixes: Vec<ListedPrefix>,
    /// All prefixes together, listed or not.
    pub total: KeyTotals,
    /// The time with which `grown_bytes` compares, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// Whether a scan is under way. The figures of its node are then older, or absent.
    pub scanning: bool,
    /// The nodes whose keys are not counted.
    pub missing: Vec<MissingNode>,
}

/// A row of [`PrefixReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedPrefix {
    /// The database's number.
    pub database: u8,
    /// The keys' name, with `*` for each id.
    pub prefix: KeyName,
    /// What the keys add up to.
    #[serde(flatten)]
    pub totals: KeyTotals,
    /// The change of `bytes`. None without an earlier sample.
    pub grown_bytes: Option<i64>,
}

/// The commands of the last minute: one node's answer to [`GetTraffic`], or their sum in the reply
/// to `MESH LOAD`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The time that the figures cover. It is less than a minute after a start.
    pub duration_ms: u64,
    /// The commands of all clients, listed or not.
    pub total: u64,
    /// By the client's name, or its host if it has none. The busiest is first.
    pub clients: Vec<Load>,
    /// By command, including the calls from scripts. The most frequent is first.
    pub commands: Vec<Load>,
    /// The nodes whose clients are not counted.
    pub missing: Vec<MissingNode>,
}

/// A row of [`Traffic`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The client or the command.
    pub name: String,
    /// The number of commands.
    pub commands: u64,
    /// For a command: how long its clients have waited in all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_us: Option<u64>,
}
