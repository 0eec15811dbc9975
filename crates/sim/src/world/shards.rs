//! Watches splits and merges: checks that each was safe when it was committed, and keeps the
//! generations of merged ranges comparable.

use std::collections::BTreeMap;

use keyval_dictionary::Dictionary;
use keyval_messages::archive::ArchivedCopy;
use keyval_store::store::{Archiving, Progress};
use keyval_types::{Generation, RangeId, Stamp};

use super::{HostState, World};

#[derive(Debug, Default)]
pub(crate) struct ShardHistory {
    /// The number of dictionary versions with more shards than the one before, and with fewer.
    pub splits: u64,
    pub merges: u64,
    /// The latest seal of each range, and the generation in which its next shard began.
    seals: BTreeMap<RangeId, (Stamp, Generation)>,
    /// How many generations each range has skipped in merges.
    skipped_generations: BTreeMap<RangeId, u64>,
}

impl ShardHistory {
    /// Notes that a merge has raised a range's generation by this much.
    pub(super) fn skip_generations(&mut self, range: RangeId, count: u64) {
        *self.skipped_generations.entry(range).or_default() += count;
    }

    /// The generation that a range would have without merges. It rises only when the range restarts.
    pub fn own_generation(&self, range: RangeId, generation: Generation) -> Generation {
        let skipped = self.skipped_generations.get(&range).copied().unwrap_or(0);
        Generation(generation.0.saturating_sub(skipped))
    }

    /// A merge gives all ranges the highest of their generations. A copy that ends with its seal
    /// belongs to that one, even before its node has learnt of the merge.
    pub fn in_merged_generation(&self, range: RangeId, progress: Progress) -> Progress {
        match self.seals.get(&range).filter(|(seal, _)| *seal == progress.applied) {
            Some((_, generation)) => Progress { generation: progress.generation.max(*generation), ..progress },
            None => progress,
        }
    }
}

impl World {
    pub(super) fn count_regroups(&mut self, before: &Dictionary, dictionary: &Dictionary) {
        if before.chains.len() == dictionary.chains.len() {
            self.shards.splits += u64::from(dictionary.shard_chains().count() > before.shard_chains().count());
            self.shards.merges += u64::from(dictionary.shard_chains().count() < before.shard_chains().count());
        }
    }

    /// Checks a range that has just got a new shard: each member that still runs must have the
    /// seal in memory and in its archive (guards S1 and S2 in docs/internals/protocol.md).
    pub(super) fn on_regrouped(&mut self, range: RangeId, dictionary: &Dictionary) {
        let chain = dictionary.chain(range);
        let Some(seal) = dictionary.shard_with(range).seal_of(range) else { return };
        self.shards.seals.insert(range, (seal, chain.generation));
        let lacks_seal = |place: &HostState| {
            let node = place.node.as_ref().filter(|node| chain.replica(node.me().0, node.me().1).is_some())?;
            // The range may be on its way to another worker.
            let in_memory = node.store_of(range).stamp_of(range).unwrap_or(seal);
            let archived = place.archive.copy(range).map(|(copy, _)| copy.applied).unwrap_or_default();
            let is_durable = archived >= seal || place.spec.limits.archiving == Archiving::Off;
            let name = &place.name;
            (in_memory < seal || !is_durable).then(|| {
                format!("range {range} was sealed at {seal}, but {name} has {in_memory}, and {archived} in its archive")
            })
        };
        if let Some(what) = self.places.iter().find_map(lacks_seal) {
            self.checkers.violate(self.queue.now(), "sealed", what);
        }
    }
}

/// A host's archived copy of a whole shard: it has the highest stamp of its ranges. None if it
/// lacks any of them.
pub(super) fn archived_shard(place: &HostState, ranges: &[RangeId]) -> Option<ArchivedCopy> {
    let copies: Vec<ArchivedCopy> =
        ranges.iter().map(|range| place.archive.copy(*range).map(|(copy, _)| *copy)).collect::<Option<_>>()?;
    let newest = copies.iter().max_by_key(|copy| copy.applied.sequence)?;
    Some(ArchivedCopy { whole: copies.iter().all(|copy| copy.whole), ..*newest })
}
