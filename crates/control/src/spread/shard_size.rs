//! Bounds the bytes of a spread mesh's shards. Keys are hashed, so the sharded ranges are about
//! equal, and a limit on their number in a shard is enough.

use std::num::NonZeroU16;

use keyval_types::FeatureLevel;

use crate::dictionary::Dictionary;
use crate::groups::{GroupChange, Loads};

/// A larger shard takes long to copy, and an interrupted copy starts again.
pub(super) const MAX_SHARD_BYTES: u64 = 1 << 30;

/// The limit rises only by this factor or more, so that data of a steady size regroups nothing.
const MIN_RISE: u64 = 4;

/// The change of the limit that the commander should order, if any.
pub fn review_shard_size(dictionary: &Dictionary, loads: &Loads) -> Option<GroupChange> {
    let all = dictionary.sharded_ranges() as u64;
    let ranges: u64 = loads.nodes().map(|(_, load)| load.sharded.ranges).sum();
    if dictionary.feature_level() < FeatureLevel::SHARDS || dictionary.is_packed() || ranges < all {
        return None;
    }
    let bytes = loads.nodes().map(|(_, load)| load.sharded.bytes).fold(0, u64::saturating_add);
    let fitting = (MAX_SHARD_BYTES / (bytes / ranges).max(1)).max(1);
    let wanted = all.min(1 << fitting.ilog2());
    let current = dictionary.max_shard_ranges() as u64;
    let is_due = wanted < current || wanted > current && fitting >= current * MIN_RISE;
    NonZeroU16::new(wanted as u16).filter(|_| is_due).map(GroupChange::LimitShards)
}

#[cfg(test)]
mod tests {
    use keyval_types::{Instant, NodeId};

    use super::*;
    use crate::groups::{NodeLoad, ShardedLoad};
    use crate::ownership::tests::test_mesh::{RANGES, TestMesh};
    use crate::spread::Spread;

    /// Reports ranges of this size, and returns the number of shards once the mesh has settled.
    fn shards_with(mesh: &mut TestMesh, mebibytes: u64) -> usize {
        let ranges = u64::from(RANGES);
        let sharded = ShardedLoad { ranges, bytes: (ranges * mebibytes) << 20, ..ShardedLoad::default() };
        let mut loads = Loads::default();
        loads.record(Instant::default(), NodeId(1), NodeLoad { sharded, ..NodeLoad::default() });
        if let Some(change) = review_shard_size(&mesh.dictionary, &loads) {
            mesh.order(1, change.to_order());
        }
        mesh.settle();
        assert_eq!(review_shard_size(&mesh.dictionary, &loads), None);
        mesh.dictionary.shards().count()
    }

    #[test]
    fn shards_split_as_they_grow_and_merge_only_when_they_have_shrunk_a_lot() {
        let mut mesh = TestMesh::with_shards(Spread::Always, 1, 1, 1);
        let shards = [0, 16, 17, 15, 100, 60, 5_000, 1].map(|mebibytes| shards_with(&mut mesh, mebibytes));
        assert_eq!(shards, [1, 1, 2, 2, 8, 8, 64, 1]);
        assert_eq!(shards_with(&mut TestMesh::with_shards(Spread::Never, 1, 1, 1), 100), 1);
    }
}
