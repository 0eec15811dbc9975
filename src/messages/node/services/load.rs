//! The sizes and traffic that nodes report, from which the commander learns key groups and places
//! ranges.

use std::cmp::Reverse;

use keyval_types::{Instant, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use super::evidence::EvidenceReport;
use crate::node::rule_edit::Scope;

/// The most ranges in [`NodeLoad::large_ranges`].
const MAX_LARGE_RANGES: usize = 32;

/// What each node sends the commander once a second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupsStatus {
    /// The sender's load.
    pub load: NodeLoad,
    /// The sender's cross-range work since its previous status.
    pub evidence: EvidenceReport,
}

/// A request to the service for key groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupsRequest {
    /// See [`GetGroupsReport`].
    Report,
    /// See [`GetLoad`].
    Load,
}

/// Asks the commander for its report on key groups.
#[derive(Clone, Copy, Debug)]
pub struct GetGroupsReport;

/// Asks a node for its [`NodeLoad`].
#[derive(Clone, Copy, Debug)]
pub struct GetLoad;

/// What a node reports of itself, and of the ranges that it heads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLoad {
    /// When it was measured, by the node's own clock.
    pub at: Instant,
    /// Its `memory.max`. Zero if it has no limit, or holds no data.
    pub memory_limit: u64,
    /// The bytes that count toward that limit, those of all replicas included.
    pub memory_used: u64,
    /// What each scope takes of those bytes. A scope is listed once for each store that has it.
    pub scopes: Vec<(Scope, ScopeUsage)>,
    /// The sum over the sharded ranges.
    pub sharded: ShardedLoad,
    /// The pinned and group ranges.
    pub ranges: Vec<RangeLoad>,
    /// For those ranges, the running total of the commands that each other node has forwarded. They are part of the range's commands.
    pub forwarded: Vec<(RangeId, NodeId, u64)>,
    /// The number of its workers.
    pub workers: usize,
    /// The sweeps that it runs.
    pub moves: Vec<(RangeId, MoveProgress)>,
    /// Present if the mesh is packed and the node heads its shard, which needs feature level 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packed: Option<PackedLoad>,
    /// The sharded ranges that are far larger than the others, with their bytes. They are part of
    /// `sharded`. Release 0.4.0 neither sends nor reads them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub large_ranges: Vec<(RangeId, u64)>,
    /// The running total of the commands on keys that it has served on its cluster port. Release
    /// 0.5.0 neither sends nor reads it.
    #[serde(skip_serializing_if = "is_zero")]
    pub cluster_port_commands: u64,
    /// Release 0.5.0, which compresses nothing, neither sends nor reads it.
    #[serde(skip_serializing_if = "CompressionLoad::is_unused")]
    pub compression: CompressionLoad,
}

/// What compression does for the memory of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CompressionLoad {
    /// False if `memory.compress` is off.
    pub is_on: bool,
    /// How much more the data would take if it were plain.
    pub saved_bytes: u64,
    /// About how much compression has yet to free, or would free if it were on.
    pub compressible_bytes: u64,
}

impl CompressionLoad {
    fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// The bytes that the node will free by itself.
    pub fn pending_bytes(&self) -> u64 {
        if self.is_on { self.compressible_bytes } else { 0 }
    }

    /// Whether compression is off, and would free a fifth or more of `used` bytes.
    pub fn is_worth_turning_on(&self, used: u64) -> bool {
        !self.is_on && self.compressible_bytes > used / 5
    }
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The load of a packed mesh's one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedLoad {
    /// The sum over its ranges, under the shard's id.
    pub total: RangeLoad,
    /// The CPU time that its worker has used so far, in microseconds.
    pub cpu_us: u64,
}

impl PackedLoad {
    /// Sums up the ranges that a worker heads. None unless those include the shard's first range.
    pub fn of(ranges: &[RangeLoad], cpu_us: u64) -> Option<Self> {
        let shard = ranges.iter().find(|load| load.range == RangeId(0))?.range;
        let sum = |figure: fn(&RangeLoad) -> u64| ranges.iter().map(figure).sum();
        let total = RangeLoad {
            range: shard,
            keys: sum(|load| load.keys),
            bytes: sum(|load| load.bytes),
            commands: sum(|load| load.commands),
            multi_key: sum(|load| load.multi_key),
        };
        Some(Self { total, cpu_us })
    }
}

/// The sum of the [`RangeLoad`]s of the sharded ranges that a node heads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardedLoad {
    /// The number of ranges.
    pub ranges: u64,
    /// Their keys.
    pub keys: u64,
    /// The memory of those keys.
    pub bytes: u64,
    /// A running total, which jumps when the node gains or loses a range.
    pub commands: u64,
}

impl NodeLoad {
    /// What `memory_used` would be without compression.
    pub fn plain_memory(&self) -> u64 {
        self.memory_used.saturating_add(self.compression.saved_bytes)
    }

    /// The size of the node's data with all compression done, over its plain size. None if no
    /// saving is known.
    pub fn compression_ratio(&self) -> Option<f64> {
        let compressed = self.memory_used.saturating_sub(self.compression.compressible_bytes);
        (1..self.plain_memory()).contains(&compressed).then(|| compressed as f64 / self.plain_memory() as f64)
    }

    /// The part of `memory_used` that a scope takes.
    pub fn bytes_in(&self, scope: Scope) -> u64 {
        let parts = self.scopes.iter().filter(|(listed, _)| *listed == scope);
        parts.map(|(_, usage)| usage.bytes).fold(0, u64::saturating_add)
    }

    /// Fills in all ranges that the node heads, in a mesh with this many sharded ranges.
    pub fn set_ranges(&mut self, ranges: Vec<RangeLoad>, sharded_ranges: usize) {
        let (sharded, others): (Vec<RangeLoad>, Vec<RangeLoad>) =
            ranges.into_iter().partition(|load| usize::from(load.range.0) < sharded_ranges);
        let sum = |figure: fn(&RangeLoad) -> u64| sharded.iter().map(figure).sum();
        self.ranges = others;
        self.sharded = ShardedLoad {
            ranges: sharded.len() as u64,
            keys: sum(|load| load.keys),
            bytes: sum(|load| load.bytes),
            commands: sum(|load| load.commands),
        };
        let average = self.sharded.bytes / self.sharded.ranges.max(1);
        let large = sharded.iter().filter(|load| load.bytes > 2 * average);
        self.large_ranges = large.map(|load| (load.range, load.bytes)).collect();
        self.large_ranges.sort_by_key(|(_, bytes)| Reverse(*bytes));
        self.large_ranges.truncate(MAX_LARGE_RANGES);
    }
}

/// The size and traffic of a range. The totals are those of one node, so they may fall when the head changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeLoad {
    /// The range.
    pub range: RangeId,
    /// The number of its keys.
    pub keys: u64,
    /// The memory of its keys and values.
    pub bytes: u64,
    /// The data commands that it has run so far.
    pub commands: u64,
    /// The transactions, scripts and commands with several keys among them, and the attempts of blocking
    /// commands with several keys. They are counted only in a mesh that has had groups.
    pub multi_key: u64,
}

/// How far the sweep of a group has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveProgress {
    /// The part of the sources that was searched, in thousandths.
    pub permille: u16,
    /// The keys that the sweep has moved since it began on this node.
    pub keys_moved: u64,
}

/// What a scope takes on a store or node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopeUsage {
    /// The memory of its keys, in heads and other replicas.
    pub bytes: u64,
    /// The keys that were evicted from it so far.
    pub evicted_keys: u64,
}
