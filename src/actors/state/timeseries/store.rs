//! The points of all nodes at three resolutions, in blocks that nodes can compare by their digests.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::ops::{Bound, Range};

use keyval_messages::node::timeseries::{BlockKey, Entry, Point, PointBatch, SAMPLE_INTERVAL_MS, Tier};
use keyval_types::NodeId;
use rustc_hash::FxHasher;

/// The series with the peaks of the whole mesh. They cannot be derived from the nodes' peaks later, because those need not coincide.
/// No node has this id.
pub(super) const MESH: NodeId = NodeId(0);

const BLOCK_SLOTS: u64 = 60;

/// How far the clocks of nodes may differ. Points are kept this much longer, and accepted this far in the future.
const CLOCK_SLACK_MS: u64 = 60_000;

/// The most blocks of all series together, which take 64 MiB. Beyond that the oldest are dropped.
const MAX_BLOCKS: usize = (64 << 20) / size_of::<Block>();

fn block_of(series: NodeId, tier: Tier, slot: u64) -> BlockKey {
    BlockKey { tier, index: slot / BLOCK_SLOTS, series }
}

fn start_ms(block: BlockKey) -> u64 {
    block.index.saturating_mul(BLOCK_SLOTS * block.tier.step_ms())
}

fn end_ms(block: BlockKey) -> u64 {
    start_ms(block).saturating_add(BLOCK_SLOTS * block.tier.step_ms())
}

fn is_kept_at(block: BlockKey, now_ms: u64) -> bool {
    let oldest_ms = now_ms.saturating_sub(block.tier.span_ms() + CLOCK_SLACK_MS);
    end_ms(block) > oldest_ms && start_ms(block) <= now_ms + CLOCK_SLACK_MS
}

/// A hash of a point and its slot. Nodes compare these, so it must never change.
fn digest(point: &Point, slot: u64) -> u64 {
    let mut hasher = FxHasher::default();
    hasher.write_u64(slot);
    point.bits().for_each(|bits| hasher.write_u32(bits));
    hasher.finish()
}

struct Block {
    points: [Point; BLOCK_SLOTS as usize],
    /// Depends only on the points, and not on the order in which they arrived.
    digest: u64,
    /// One bit for each point that has changed since it was last saved.
    unsaved: u64,
}

impl Block {
    const EMPTY: Self = Self { points: [Point::EMPTY; BLOCK_SLOTS as usize], digest: 0, unsaved: 0 };

    /// The points that are not empty and whose bit is in `mask`.
    fn entries(&self, key: BlockKey, mask: u64) -> impl Iterator<Item = Entry> {
        let points = (0..BLOCK_SLOTS).zip(&self.points);
        let chosen = points.filter(move |(offset, point)| mask & (1 << *offset) != 0 && !point.is_empty());
        chosen.map(move |(offset, point)| Entry(key.series, key.tier, key.index * BLOCK_SLOTS + offset, *point))
    }
}

#[derive(Default)]
pub struct Store {
    blocks: BTreeMap<BlockKey, Box<Block>>,
    /// The last known name of each node, which outlives its entry in the roster.
    names: BTreeMap<NodeId, String>,
}

impl Store {
    /// Adds a sample of this node. Returns the changed points, for the other nodes.
    pub fn record(&mut self, me: NodeId, at_ms: u64, sample: &Point) -> PointBatch {
        let entries = Tier::ALL.map(|tier| {
            let slot = at_ms / tier.step_ms();
            Entry(me, tier, slot, self.update(me, tier, slot, |point| point.append(sample)))
        });
        self.raise_mesh_peaks(at_ms / SAMPLE_INTERVAL_MS);
        self.batch(entries.into())
    }

    /// Merges points from another node or from the disk.
    pub fn merge(&mut self, now_ms: u64, batch: PointBatch) {
        let mut fine_slots = BTreeSet::new();
        for Entry(series, tier, slot, other) in batch.entries {
            if is_kept_at(block_of(series, tier, slot), now_ms) {
                self.update(series, tier, slot, |point| point.join(&other));
                fine_slots.extend((tier == Tier::Fine).then_some(slot));
            }
        }
        fine_slots.into_iter().for_each(|slot| self.raise_mesh_peaks(slot));
        for (node, name) in batch.names {
            self.names.entry(node).or_insert(name);
        }
    }

    pub fn set_name(&mut self, node: NodeId, name: &str) {
        if self.name(node) != Some(name) {
            self.names.insert(node, name.to_owned());
        }
    }

    pub fn name(&self, node: NodeId) -> Option<&str> {
        self.names.get(&node).map(String::as_str)
    }

    /// Drops the blocks that are too old, and the names of nodes without any.
    pub fn expire(&mut self, now_ms: u64) {
        let before = self.blocks.len();
        self.blocks.retain(|key, _| is_kept_at(*key, now_ms));
        if self.blocks.len() < before {
            let series: BTreeSet<NodeId> = self.blocks.keys().map(|key| key.series).collect();
            self.names.retain(|node, _| series.contains(node));
        }
    }

    /// The memory that the blocks take.
    pub fn bytes(&self) -> usize {
        self.blocks.len() * size_of::<Block>()
    }

    /// The keys and digests of the blocks after a key, in order.
    pub fn digests(&self, after: Option<BlockKey>) -> impl Iterator<Item = (BlockKey, u64)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.blocks.range((start, Bound::Unbounded)).map(|(key, block)| (*key, block.digest))
    }

    /// Whether another node's block with this digest may have something that this store lacks and would keep.
    pub fn wants(&self, now_ms: u64, key: BlockKey, digest: u64) -> bool {
        let has_room = self.blocks.len() < MAX_BLOCKS;
        is_kept_at(key, now_ms) && self.blocks.get(&key).map_or(has_room, |block| block.digest != digest)
    }

    /// All points of these blocks.
    pub fn export(&self, keys: &[BlockKey]) -> PointBatch {
        let blocks = keys.iter().filter_map(|key| self.blocks.get_key_value(key));
        self.batch(blocks.flat_map(|(key, block)| block.entries(*key, u64::MAX)).collect())
    }

    /// About `limit` of the points that have changed since they were last taken.
    pub fn take_unsaved(&mut self, limit: usize) -> PointBatch {
        let mut entries = Vec::new();
        for (key, block) in self.blocks.iter_mut().filter(|(_, block)| block.unsaved != 0) {
            let mask = std::mem::take(&mut block.unsaved);
            entries.extend(block.entries(*key, mask));
            if entries.len() >= limit {
                break;
            }
        }
        self.batch(entries)
    }

    pub fn mark_saved(&mut self) {
        self.blocks.values_mut().for_each(|block| block.unsaved = 0);
    }

    /// The series, slot and point of everything that is known about these slots.
    pub(super) fn points(&self, tier: Tier, slots: Range<u64>) -> impl Iterator<Item = (NodeId, u64, &Point)> {
        let last = block_of(NodeId(u64::MAX), tier, slots.end.saturating_sub(1).max(slots.start));
        self.blocks.range(block_of(MESH, tier, slots.start)..=last).flat_map(move |(key, block)| {
            let (series, first) = (key.series, key.index * BLOCK_SLOTS);
            let wanted = slots.start.max(first)..slots.end.min(first + BLOCK_SLOTS);
            let points = wanted.map(move |slot| (series, slot, &block.points[(slot - first) as usize]));
            points.filter(|(_, _, point)| !point.is_empty())
        })
    }

    fn raise_mesh_peaks(&mut self, fine_slot: u64) {
        let nodes = self.points(Tier::Fine, fine_slot..fine_slot + 1).filter(|(series, ..)| *series != MESH);
        let total = Point::total(nodes.map(|(_, _, point)| point));
        if total.is_empty() {
            return;
        }
        for tier in Tier::ALL {
            self.update(MESH, tier, fine_slot * SAMPLE_INTERVAL_MS / tier.step_ms(), |point| point.join(&total));
        }
    }

    /// Changes a point, and returns its new value.
    fn update(&mut self, series: NodeId, tier: Tier, slot: u64, change: impl FnOnce(&mut Point)) -> Point {
        let (key, offset) = (block_of(series, tier, slot), (slot % BLOCK_SLOTS) as usize);
        if self.blocks.len() >= MAX_BLOCKS
            && !self.blocks.contains_key(&key)
            && let Some(oldest) = self.blocks.keys().copied().min_by_key(|key| end_ms(*key))
        {
            self.blocks.remove(&oldest);
        }
        let block = self.blocks.entry(key).or_insert_with(|| Box::new(Block::EMPTY));
        let before = block.points[offset];
        change(&mut block.points[offset]);
        let after = block.points[offset];
        if after != before {
            block.digest ^= digest(&before, slot) ^ digest(&after, slot);
            block.unsaved |= 1 << offset;
        }
        after
    }

    fn batch(&self, entries: Vec<Entry>) -> PointBatch {
        let nodes: BTreeSet<NodeId> = entries.iter().map(|entry| entry.0).collect();
        let names = nodes.into_iter().filter_map(|node| Some((node, self.name(node)?.to_owned())));
        PointBatch { names: names.collect(), entries }
    }
}
