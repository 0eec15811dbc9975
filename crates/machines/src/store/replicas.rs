//! A store's shard replicas, found by any of their ranges.

use keyval_types::RangeId;

use crate::chain::{RangeData, RangeRef, ShardReplica};

/// No two replicas have a range in common.
#[derive(Clone, Debug, Default)]
pub(super) struct Replicas {
    /// Indexed by the first range of each replica.
    shards: Vec<Option<Box<ShardReplica>>>,
    /// Indexed by range: the first range of its replica, or itself if it has none.
    ids: Vec<RangeId>,
}

impl Replicas {
    #[inline(always)]
    pub fn shard(&self, range: RangeId) -> Option<&ShardReplica> {
        self.shards[usize::from(self.ids.get(usize::from(range.0))?.0)].as_deref()
    }

    #[inline(always)]
    pub fn shard_mut(&mut self, range: RangeId) -> Option<&mut ShardReplica> {
        self.shards[usize::from(self.ids.get(usize::from(range.0))?.0)].as_deref_mut()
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

    /// All ranges, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeRef<'_>> {
        (0..self.ids.len()).filter_map(|range| self.range(RangeId(range as u16)))
    }

    pub fn insert(&mut self, replica: ShardReplica) {
        let id = replica.id();
        for range in replica.replication.ranges() {
            assert!(self.shard(*range).is_none(), "range {range} has two replicas");
            self.ids.extend((self.ids.len() as u16..=range.0).map(RangeId));
            self.shards.resize_with(self.ids.len(), || None);
            self.ids[usize::from(range.0)] = id;
        }
        self.shards[usize::from(id.0)] = Some(Box::new(replica));
    }

    /// Removes the replica that has this range.
    pub fn remove(&mut self, range: RangeId) -> Option<ShardReplica> {
        let replica = self.shards[usize::from(self.ids.get(usize::from(range.0))?.0)].take()?;
        replica.replication.ranges().iter().for_each(|range| self.ids[usize::from(range.0)] = *range);
        Some(*replica)
    }
}
