//! A store's shard replicas, found by their ids or by any of their ranges.

use keyval_types::{RangeId, ShardId};

use crate::chain::{RangeData, RangeRef, ShardReplica};

/// No two replicas have a range in common.
#[derive(Clone, Debug, Default)]
pub(super) struct Replicas {
    /// Indexed by the first range of each replica.
    shards: Vec<Option<Box<ShardReplica>>>,
    /// Indexed by range: the first range of its replica, or itself if it has none.
    ids: Vec<ShardId>,
}

impl Replicas {
    #[inline(always)]
    pub fn shard(&self, range: impl Into<RangeId>) -> Option<&ShardReplica> {
        self.shards[self.ids.get(usize::from(range.into().0))?.index()].as_deref()
    }

    #[inline(always)]
    pub fn shard_mut(&mut self, range: impl Into<RangeId>) -> Option<&mut ShardReplica> {
        self.shards[self.ids.get(usize::from(range.into().0))?.index()].as_deref_mut()
    }

    #[inline(always)]
    pub fn range(&self, range: RangeId) -> Option<RangeRef<'_>> {
        self.shard(range)?.range(range)
    }

    #[inline(always)]
    pub fn range_mut(&mut self, range: RangeId) -> Option<&mut RangeData> {
        self.shard_mut(range)?.executor.range_mut(range)
    }

    pub fn shards(&self) -> impl Iterator<Item = &ShardReplica> {
        self.shards.iter().filter_map(Option::as_deref)
    }

    pub fn shards_mut(&mut self) -> impl Iterator<Item = &mut ShardReplica> {
        self.shards.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// The first range of each shard in which something waits for a change of the leases, the settings or the free memory.
    pub fn stalled(&self) -> impl Iterator<Item = RangeId> {
        self.shards().filter(|replica| replica.waits_for_leases()).map(|replica| replica.id().first_range())
    }

    /// All ranges, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeRef<'_>> {
        (0..self.ids.len()).filter_map(|range| self.range(RangeId(range as u16)))
    }

    pub fn insert(&mut self, replica: ShardReplica) {
        let id = replica.id();
        for range in replica.replication.ranges() {
            assert!(self.shard(*range).is_none(), "range {range} has two replicas");
            self.ids.extend((self.ids.len() as u16..=range.0).map(RangeId).map(ShardId::starting_at));
            self.shards.resize_with(self.ids.len(), || None);
            self.ids[usize::from(range.0)] = id;
        }
        self.shards[id.index()] = Some(Box::new(replica));
    }

    /// Removes the replica that has this range.
    pub fn remove(&mut self, range: impl Into<RangeId>) -> Option<ShardReplica> {
        let replica = self.shards[self.ids.get(usize::from(range.into().0))?.index()].take()?;
        replica
            .replication
            .ranges()
            .iter()
            .for_each(|range| self.ids[usize::from(range.0)] = ShardId::starting_at(*range));
        Some(*replica)
    }
}
