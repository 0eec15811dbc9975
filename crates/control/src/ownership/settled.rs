//! Caches which ranges need no action, so that the commander does not re-examine all ranges while a few are moving.
//!
//! A range's next step depends only on its chain, the placement plan, the set of healthy incarnations and, during a hand-over of
//! its head, the replicas' reports. A cache entry is valid until one of these changes.

use std::sync::Arc;

use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, NodeId, ShardId};

#[derive(Debug, Default)]
pub(super) struct SettledRanges {
    /// The node incarnations that were healthy when the cache was filled. The cache is valid only while they stay the same.
    healthy: Vec<(NodeId, Incarnation)>,
    /// For each range, the chain that was found to need no action.
    chains: Vec<Option<Arc<Chain>>>,
}

impl SettledRanges {
    /// Clears the cache of ranges that need no action, because the placement plan has changed.
    pub fn forget(&mut self) {
        self.chains.clear();
    }

    /// Prepares the cache for a pass over all ranges. Clears it if the healthy incarnations have changed, and always clears the
    /// entries of the `parking` ranges, whose heads are handing over.
    pub fn begin(&mut self, ranges: usize, healthy: &[(NodeId, Incarnation)], parking: impl Iterator<Item = ShardId>) {
        if self.healthy != healthy {
            self.healthy = healthy.to_vec();
            self.chains.clear();
        }
        self.chains.resize(ranges, None);
        parking.for_each(|shard| self.chains[shard.index()] = None);
    }

    /// Whether the range is known to need no action with this chain.
    pub fn contains(&self, shard: ShardId, chain: &Arc<Chain>) -> bool {
        self.chains[shard.index()].as_ref().is_some_and(|known| Arc::ptr_eq(known, chain))
    }

    pub fn insert(&mut self, shard: ShardId, chain: &Arc<Chain>) {
        self.chains[shard.index()] = Some(Arc::clone(chain));
    }
}
