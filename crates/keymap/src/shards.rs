//! Which ranges share a log, in the form that the command path reads.

use keyval_types::{RangeId, ShardId};

/// The shard of each range. A range beyond its end is a shard of its own.
#[derive(Clone, Debug, Default)]
pub struct ShardMap {
    /// For each range whose shard has other ranges too: the id of that shard. Empty if there is none.
    shared: Vec<Option<ShardId>>,
    is_packed: bool,
}

impl ShardMap {
    /// The map of a mesh, from the shard id of each of its ranges.
    pub fn new(ids: impl Iterator<Item = ShardId>) -> Self {
        let mut shared = Vec::new();
        for (range, id) in (0..).map(RangeId).zip(ids) {
            shared.push(None);
            if id.first_range() != range {
                shared[id.index()] = Some(id);
                shared[usize::from(range.0)] = Some(id);
            }
        }
        if shared.iter().all(Option::is_none) {
            return Self::default();
        }
        Self { is_packed: shared.iter().all(|id| *id == Some(ShardId::starting_at(RangeId(0)))), shared }
    }

    /// Whether every range is a shard of its own.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.shared.is_empty()
    }

    /// Whether all ranges of the mesh are one shard.
    #[inline]
    pub fn is_packed(&self) -> bool {
        self.is_packed
    }

    /// The id of a range's shard, if that has other ranges too.
    #[inline]
    pub fn shard_of(&self, range: RangeId) -> Option<ShardId> {
        self.shared.get(usize::from(range.0)).copied().flatten()
    }
}
