//! What operators see of the shards, in JSON.

use std::collections::BTreeMap;

use keyval_messages::status::ShardCounts;
use keyval_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::ownership::needs_regroup;
use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::{HOW_TO_UNDO, Spread, max_packed_drones};

/// The field `shards` of `MESH STATUS`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardsStatus {
    /// The number of shards.
    pub total: usize,
    /// The value of `placement.spread`.
    pub spread: Spread,
    /// Whether all ranges belong in one shard. They are still on their way while `total` exceeds 1.
    pub packed: bool,
    /// Whether shards have yet to be split or merged.
    pub regrouping: bool,
    /// The same in words, with what would spread the mesh or why it is spread.
    pub summary: String,
}

impl ShardsStatus {
    /// The status of a mesh's shards.
    pub fn of(dictionary: &Dictionary) -> Self {
        let total = dictionary.shard_chains().count();
        Self {
            total,
            spread: dictionary.spread(),
            packed: dictionary.is_packed(),
            regrouping: needs_regroup(dictionary),
            summary: describe(dictionary, total),
        }
    }
}

/// The shards of every node on the roster.
pub fn shard_counts(dictionary: &Dictionary) -> BTreeMap<NodeId, ShardCounts> {
    let mut counts: BTreeMap<NodeId, ShardCounts> =
        dictionary.roster.keys().map(|node| (*node, ShardCounts::default())).collect();
    for (_, chain) in dictionary.shard_chains() {
        for replica in &chain.holders {
            let Some(counts) = counts.get_mut(&replica.node) else { continue };
            counts.heads += usize::from(chain.head() == Some(replica));
            counts.holds += 1;
        }
    }
    counts
}

fn describe(dictionary: &Dictionary, total: usize) -> String {
    let key = Spread::KEY;
    let packed =
        if total == 1 { "1 (packed): each copy has all keys".into() } else { format!("{total}, being packed") };
    match (dictionary.spread(), dictionary.spread_reason()) {
        (Spread::Never, _) => format!("{packed}, because {key} is never"),
        (Spread::Auto, None) => {
            let nodes = max_packed_drones(dictionary) + 1;
            format!("{packed}. The mesh may spread when it has {nodes} nodes, or runs short of memory or CPU")
        }
        (Spread::Auto, Some(reason)) => format!("{total}, spread because {reason}; {HOW_TO_UNDO}"),
        (Spread::Always, _) => format!("{total}, spread because {key} is always"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::tests::test_mesh::TestMesh;

    #[test]
    fn the_summary_says_what_would_spread_the_mesh_and_then_what_did() {
        let mut mesh = TestMesh::with_shards(Spread::Auto, 3, 2, 1);
        let summary = ShardsStatus::of(&mesh.dictionary).summary;
        assert!(summary.starts_with("1 (packed)") && summary.contains("when it has 4 nodes"), "{summary}");
        mesh.join(4);
        mesh.settle();
        let status = ShardsStatus::of(&mesh.dictionary);
        assert!(status.summary.contains("spread because it reached 4 drones"), "{status:?}");
        assert!(!status.regrouping);
        let counts = shard_counts(&mesh.dictionary);
        assert_eq!(counts.values().map(|it| it.heads).sum::<usize>(), status.total);
        assert_eq!(counts.values().map(|it| it.holds).sum::<usize>(), 2 * status.total);
    }
}
