//! The ranges that a job covers, in the forms that it needs. A head works them out once for each epoch of a shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use fixedbitset::FixedBitSet;
use keyval_search::Partitions;
use keyval_types::{Epoch, RangeId};

use crate::chain::ShardReplica;
use crate::search::protocol::RangeSet;

/// Ranges that are all in one shard during an epoch.
#[derive(Debug)]
pub(super) struct Scope {
    pub epoch: Epoch,
    pub ranges: RangeSet,
    pub bits: FixedBitSet,
    pub partitions: Partitions,
}

/// The latest scope of the requests that were addressed to each range.
#[derive(Debug, Default)]
pub(super) struct Scopes(BTreeMap<RangeId, Arc<Scope>>);

impl Scopes {
    /// None if the shard of `home` lacks one of the ranges.
    pub fn get(&mut self, home: RangeId, shard: &ShardReplica, ranges: &RangeSet) -> Option<Arc<Scope>> {
        let epoch = shard.replication.epoch();
        if let Some(known) = self.0.get(&home).filter(|known| known.epoch == epoch && known.ranges == *ranges) {
            return Some(known.clone());
        }
        if ranges.iter().any(|range| shard.range(range).is_none()) {
            return None;
        }
        let scope = Arc::new(Scope {
            epoch,
            ranges: ranges.clone(),
            bits: ranges.iter().map(|range| usize::from(range.0)).collect(),
            partitions: ranges.iter().map(|range| u32::from(range.0)).collect(),
        });
        self.0.insert(home, scope.clone());
        Some(scope)
    }
}
