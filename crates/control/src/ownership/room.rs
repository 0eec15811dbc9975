//! Whether a drone has the memory for a further copy.
//!
//! A drone's reported use lags behind the copies that it receives, and includes outdated ones. So its
//! use is estimated from the dictionary instead: the sizes of the ranges that it holds or loads, times
//! the overhead that the drones have shown, such as that of search indexes.
//!
//! Replicas differ in how far they are compressed. So all sizes are plain ones, and each drone has its
//! own ratio of stored to plain bytes.

use std::collections::BTreeMap;

use keyval_messages::ownership::{Member, Replica};
use keyval_types::{NodeId, RangeId, ShardId};

use crate::placement::shares;
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Loads, NodeLoad, show_bytes};

/// A repair may fill this part of a drone's limit. The rest is for the writes that go on.
const MAX_FILL: f64 = 0.95;

/// A full node is over its limit by a little, because it evicts or refuses only there.
const FULL: f64 = 1.05;

/// Shares of the ranges are even only to within one range.
const UNEVENNESS: f64 = 1.1;

/// The plain size of the keys of each range.
#[derive(Debug)]
struct RangeSizes {
    /// The pinned and group ranges, and the large sharded ones.
    known: BTreeMap<RangeId, f64>,
    /// Of the other sharded ranges.
    average: f64,
}

impl RangeSizes {
    /// None unless the reports cover all sharded ranges.
    fn of(dictionary: &Dictionary, loads: &Loads) -> Option<Self> {
        let mut known = BTreeMap::new();
        let mut reported = 0.0;
        let mut others = 0.0;
        let mut bytes = 0.0;
        for (_, load) in loads.nodes() {
            let expansion =
                if load.memory_used == 0 { 1.0 } else { load.plain_memory() as f64 / load.memory_used as f64 };
            let plain = |stored: u64| stored as f64 * expansion;
            known.extend(load.ranges.iter().map(|range| (range.range, plain(range.bytes))));
            known.extend(load.large_ranges.iter().map(|(range, bytes)| (*range, plain(*bytes))));
            reported += load.sharded.ranges as f64;
            others += load.sharded.ranges as f64 - load.large_ranges.len() as f64;
            bytes += plain(load.sharded.bytes) - load.large_ranges.iter().map(|(_, bytes)| plain(*bytes)).sum::<f64>();
        }
        let average = bytes.max(0.0) / others.max(1.0);
        (reported >= dictionary.sharded_ranges() as f64).then_some(Self { known, average })
    }

    fn of_shard(&self, dictionary: &Dictionary, shard: ShardId) -> f64 {
        let size = |range: &RangeId| match self.known.get(range) {
            Some(bytes) => *bytes,
            None if usize::from(range.0) < dictionary.sharded_ranges() => self.average,
            None => 0.0,
        };
        dictionary.shard_with(shard).ranges().iter().map(size).sum()
    }
}

#[derive(Clone, Copy, Debug)]
struct NodeMemory {
    /// Zero if the node has none.
    limit: u64,
    /// Its memory in use, over that of its keys. None if it has none.
    overhead: Option<f64>,
    compresses: bool,
    /// How far its data can be compressed. None if it has not tried.
    ratio: Option<f64>,
}

impl NodeMemory {
    fn of(load: &NodeLoad) -> Self {
        let compresses = load.compression.is_on;
        let has_tried = compresses && load.memory_limit > 0 && load.memory_used > load.memory_limit / 2;
        let ratio = load.compression_ratio().or(has_tried.then_some(1.0));
        Self { limit: load.memory_limit, overhead: None, compresses, ratio }
    }
}

/// The last known figures. They outlast a gap in the reports, which must not let a waiting repair begin.
#[derive(Debug, Default)]
pub(super) struct MemoryFigures {
    nodes: BTreeMap<NodeId, NodeMemory>,
    sizes: Option<RangeSizes>,
}

impl MemoryFigures {
    /// Notes that `loads` has a new report from this node.
    pub fn record(&mut self, dictionary: &Dictionary, loads: &Loads, node: NodeId) {
        let Some(load) = loads.node(node) else { return };
        let mut memory = NodeMemory::of(load);
        self.nodes.retain(|known, _| dictionary.member(*known).is_some());
        if memory.limit > 0 || self.has_limit() {
            self.sizes = RangeSizes::of(dictionary, loads).or(self.sizes.take());
        }
        if let Some(sizes) = &self.sizes {
            let is_own = |replica: &Replica| replica.node == node && !dictionary.is_dead(node, replica.incarnation);
            let served = dictionary.shard_chains().filter(|(_, chain)| chain.serving().any(is_own));
            let key_bytes: f64 = served.map(|(shard, _)| sizes.of_shard(dictionary, shard)).sum();
            memory.overhead = (key_bytes > 0.0).then(|| load.plain_memory() as f64 / key_bytes);
        }
        self.nodes.insert(node, memory);
    }

    pub fn has_limit(&self) -> bool {
        self.nodes.values().any(|memory| memory.limit > 0)
    }

    /// `are_reports_due` tells that a missing figure is about to be reported.
    pub fn room(&self, dictionary: &Dictionary, are_reports_due: bool) -> Room {
        let mut room = Room { are_reports_due, ..Room::default() };
        let up = dictionary.drones().filter(|member| member.serves());
        let reported = up.filter_map(|member| Some((member.node.id, *self.nodes.get(&member.node.id)?)));
        let mut overheads = Vec::new();
        let worst_ratio = self.nodes.values().filter_map(|memory| memory.ratio).reduce(f64::max).unwrap_or(1.0);
        for (node, memory) in reported {
            let ratio = if memory.compresses { memory.ratio.unwrap_or(worst_ratio) } else { 1.0 };
            room.drones.insert(node, DroneUse { limit: memory.limit, bytes: 0.0, ratio });
            overheads.extend(memory.overhead);
        }
        let Some(sizes) = &self.sizes else { return room };
        // The other figures include copies that are incomplete or outdated.
        let overhead = overheads.into_iter().reduce(f64::min).unwrap_or(1.0).max(1.0);
        for (shard, chain) in dictionary.shard_chains() {
            room.shards.insert(shard, sizes.of_shard(dictionary, shard) * overhead);
            let alive = chain.holders.iter().filter(|replica| !dictionary.is_dead(replica.node, replica.incarnation));
            alive.for_each(|replica| room.reserve(shard, replica.node));
        }
        room
    }

    /// Describes a drone that would lack the memory for its copies if another were lost.
    pub fn unrepairable_loss(&self, dictionary: &Dictionary) -> Option<String> {
        if !self.has_limit() || dictionary.under_replicated_count() > 0 {
            return None;
        }
        let drones: Vec<&Member> = dictionary.drones().filter(|member| member.serves() && !member.drains).collect();
        let factor = dictionary.settings.factor;
        // With one copy nothing is left to copy, and with one on each drone there is nowhere to put it.
        if factor == 1 || drones.len() <= usize::from(factor) {
            return None;
        }
        let room = self.room(dictionary, false);
        let bytes: f64 = room.shards.values().sum();
        let describe = |lost: NodeId, drone: NodeId, needed: f64| {
            format!(
                "if {} were lost, {} would need about {}, and its memory.max is {}",
                dictionary.name_of(lost),
                dictionary.name_of(drone),
                show_bytes((needed * room.drones[&drone].ratio) as u64),
                show_bytes(room.drones[&drone].limit)
            )
        };
        if dictionary.is_packed() {
            let chain = dictionary.chain_of(Dictionary::PACKED_SHARD);
            let is_spare = |node: &NodeId| chain.holders.iter().all(|replica| replica.node != *node);
            let mut spares = drones.iter().map(|member| member.node.id).filter(is_spare);
            let spare = spares.find(|node| room.fit(Dictionary::PACKED_SHARD, *node) == Fit::No)?;
            return Some(describe(chain.head()?.node, spare, bytes));
        }
        drones.iter().find_map(|lost| {
            let weight = |member: &&Member| if member.node.id == lost.node.id { 0 } else { member.weight() };
            let weights: Vec<u32> = drones.iter().map(weight).collect();
            drones.iter().zip(shares(&weights, factor)).find_map(|(member, share)| {
                let needed = bytes * share;
                let is_too_much = room.drones.get(&member.node.id)?.fill(needed) > MAX_FILL;
                is_too_much.then(|| describe(lost.node.id, member.node.id, needed))
            })
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct DroneUse {
    limit: u64,
    bytes: f64,
    /// The memory that one plain byte takes on this drone.
    ratio: f64,
}

impl DroneUse {
    /// The part of the limit that so many plain bytes take. Zero without a limit.
    fn fill(&self, bytes: f64) -> f64 {
        if self.limit == 0 { 0.0 } else { bytes * self.ratio / self.limit as f64 }
    }
}

/// Whether a copy fits a drone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Yes,
    No,
    /// The figures are about to be reported.
    Unknown,
}

/// The estimated memory of each shard and drone. By default everything fits.
#[derive(Debug, Default)]
pub(super) struct Room {
    drones: BTreeMap<NodeId, DroneUse>,
    shards: BTreeMap<ShardId, f64>,
    are_reports_due: bool,
}

impl Room {
    /// If another drone is full already, a copy also fits if it leaves this one about as full.
    /// Otherwise a full cache could never replace a node.
    pub fn fit(&self, shard: ShardId, node: NodeId) -> Fit {
        let (drone, bytes) = match (self.drones.get(&node), self.shards.get(&shard)) {
            (Some(drone), _) if drone.limit == 0 => return Fit::Yes,
            (Some(drone), Some(bytes)) => (drone, bytes),
            _ => return if self.are_reports_due { Fit::Unknown } else { Fit::Yes },
        };
        let before = drone.fill(drone.bytes);
        let after = drone.fill(drone.bytes + bytes);
        let others = self.drones.iter().filter(|(other, _)| **other != node);
        let fullest = others.map(|(_, other)| other.fill(other.bytes)).fold(0.0, f64::max).min(FULL);
        let catches_up = fullest > MAX_FILL && f64::midpoint(before, after) <= fullest && after <= fullest * UNEVENNESS;
        if after <= MAX_FILL || catches_up { Fit::Yes } else { Fit::No }
    }

    /// Counts a copy that a drone has, or is about to receive.
    pub fn reserve(&mut self, shard: ShardId, node: NodeId) {
        if let (Some(drone), Some(bytes)) = (self.drones.get_mut(&node), self.shards.get(&shard)) {
            drone.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::Instant;

    use super::*;
    use crate::ownership::tests::test_mesh::TestMesh;
    use keyval_dictionary::groups::{CompressionLoad, ShardedLoad};
    use keyval_dictionary::spread::Spread;

    /// Whether a shard of 2,000 plain bytes, which its head stores in 800, fits an empty drone.
    fn fit_of_compressed_shard(memory_limit: u64, is_on: bool) -> Fit {
        let dictionary = TestMesh::with_load_reports(Spread::Never, 3, 2).dictionary;
        let head = dictionary.chain_of(Dictionary::PACKED_SHARD).head().unwrap().node;
        let spare = (1..=3).map(NodeId).find(|node| dictionary.replica_counts(*node).held == 0).unwrap();
        let of_head = NodeLoad {
            memory_limit: 1_000,
            memory_used: 800,
            sharded: ShardedLoad { ranges: dictionary.sharded_ranges() as _, keys: 1, bytes: 800, commands: 0 },
            compression: CompressionLoad { is_on: true, saved_bytes: 1_200, compressible_bytes: 0 },
            ..NodeLoad::default()
        };
        let compression = CompressionLoad { is_on, ..CompressionLoad::default() };
        let mut loads = Loads::default();
        let mut figures = MemoryFigures::default();
        for (node, load) in [(head, of_head), (spare, NodeLoad { memory_limit, compression, ..NodeLoad::default() })] {
            loads.record(Instant(0), node, load);
            figures.record(&dictionary, &loads, node);
        }
        figures.room(&dictionary, true).fit(Dictionary::PACKED_SHARD, spare)
    }

    #[test]
    fn a_drone_that_does_not_compress_needs_the_plain_size_of_a_copy() {
        assert_eq!([800, 900].map(|limit| fit_of_compressed_shard(limit, true)), [Fit::No, Fit::Yes]);
        assert_eq!([2_000, 2_200].map(|limit| fit_of_compressed_shard(limit, false)), [Fit::No, Fit::Yes]);
    }

    /// Whether a copy fits a drone beside one other drone. All sizes are percentages of the limit.
    fn fit(copy: f64, used: f64, used_by_other: f64) -> Fit {
        let drone = |bytes| DroneUse { limit: 100, bytes, ratio: 1.0 };
        let room = Room {
            drones: BTreeMap::from([(NodeId(1), drone(used)), (NodeId(2), drone(used_by_other))]),
            shards: BTreeMap::from([(Dictionary::PACKED_SHARD, copy)]),
            are_reports_due: false,
        };
        room.fit(Dictionary::PACKED_SHARD, NodeId(1))
    }

    #[test]
    fn a_copy_fills_a_drone_up_only_if_another_is_full_already() {
        assert_eq!(fit(15.0, 80.0, 91.0), Fit::Yes);
        assert_eq!(fit(19.0, 80.0, 91.0), Fit::No);
        assert_eq!(fit(19.0, 80.0, 99.0), Fit::Yes);
    }
}
