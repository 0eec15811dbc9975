//! What a joiner keeps of its old copy while it receives a full copy (guard G36 in
//! docs/internals/protocol.md). If the source is lost, the shard recovers from that.
//!
//! Each range keeps its old keys until its new ones are complete, so a copy needs extra memory for
//! only one range. The archive keeps the old keys too, and gets the new ones as one record. A range
//! that is too large for that is archived as it arrives, and its old keys are then only in memory.
//! At a memory limit, old keys leave the memory first.
//!
//! The replaced ranges are newer than the others, so the whole matches no write of the log. They
//! are archived with [`Shard::incomplete_stamp`], by which a copy that is loaded from them is
//! inexact (guard S5).

use std::collections::BTreeMap;

use keyval_control::dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::ArchivedCopy;
use keyval_types::{FeatureLevel, RangeId, Stamp};

use super::dataset::discard;
use super::{Archiving, Dataset, Replication};
use crate::chain::context::Context;

/// A new range is archived as one record up to this fraction (1/8) of the archive's queue.
const RECORD_DIVISOR: usize = 8;

/// The last complete copy of each range, of a replica whose own copy is partial.
#[derive(Clone, Debug, Default)]
pub(super) struct OldCopy {
    /// The last write of the replica's copy before the full copy began. No range is older.
    applied: Stamp,
    ranges: BTreeMap<RangeId, KeptRange>,
}

#[derive(Clone, Debug)]
struct KeptRange {
    stamp: Stamp,
    keys: Keys,
    /// Whether the archive has these keys, or they are queued for it.
    is_archived: bool,
}

#[derive(Clone, Debug)]
enum Keys {
    /// The range's own keyspace is complete.
    InPlace,
    Aside(Box<Keyspace>),
    /// Only the archive has the keys.
    Unloaded,
    /// The archive has been asked for the keys.
    Loading,
}

impl Keys {
    fn bytes(&self) -> usize {
        if let Self::Aside(keyspace) = self { keyspace.bytes() } else { 0 }
    }

    fn discard(self, ctx: &mut Context) {
        if let Self::Aside(mut keyspace) = self {
            discard(&mut keyspace, ctx);
        }
    }
}

impl OldCopy {
    /// The ranges that this node has not loaded from its archive, with their stamps there.
    pub fn of_archive(stamps: Vec<(RangeId, Stamp)>) -> Option<Box<Self>> {
        let applied = stamps.iter().map(|(_, stamp)| *stamp).max()?;
        let unloaded = |(range, stamp)| (range, KeptRange { stamp, keys: Keys::Unloaded, is_archived: true });
        Some(Box::new(Self { applied, ranges: stamps.into_iter().map(unloaded).collect() }))
    }

    /// Takes the keys out of a range's keyspace, if they are complete.
    pub fn set_aside(&mut self, range: RangeId, keyspace: &mut Keyspace) {
        if let Some(kept) = self.ranges.get_mut(&range).filter(|kept| matches!(kept.keys, Keys::InPlace)) {
            kept.keys = Keys::Aside(Box::new(std::mem::take(keyspace)));
        }
    }

    /// The stamp under which the archive has a complete copy of the range.
    pub fn archived_stamp(&self, range: RangeId) -> Option<Stamp> {
        self.ranges.get(&range).filter(|kept| kept.is_archived).map(|kept| kept.stamp)
    }

    /// Gives up the archive's old keys of a range, because the new ones overwrite them.
    pub fn release_archive(&mut self, range: RangeId) {
        let Some(kept) = self.ranges.get_mut(&range) else { return };
        match kept.keys {
            Keys::InPlace => {}
            Keys::Aside(_) => kept.is_archived = false,
            Keys::Unloaded | Keys::Loading => drop(self.ranges.remove(&range)),
        }
    }
}

impl Replication {
    /// Empties the copy for a full copy. If it is complete, it becomes the old copy.
    pub(super) fn retire_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        if self.whole && !planted::is(Bug::OldCopyDropped) {
            let is_archived = ctx.shared.limits.archiving != Archiving::Off;
            let old = self.old_copy.get_or_insert_default();
            old.applied = old.applied.max(self.applied);
            for (range, log) in self.ranges.iter().filter(|(_, log)| !log.is_missing) {
                old.ranges.insert(range, KeptRange { stamp: log.stamp, keys: Keys::InPlace, is_archived });
            }
        }
        self.drop_ranges_from(dataset, 0, ctx);
        self.reset_log(ctx);
    }

    pub(super) fn drop_old_copy(&mut self, ctx: &mut Context) {
        let ranges = self.old_copy.take().into_iter().flat_map(|old| old.ranges.into_values());
        ranges.for_each(|kept| kept.keys.discard(ctx));
    }

    /// Whether this node has all keys of a range as of some write, in memory or in its archive.
    pub fn keeps(&self, range: RangeId) -> bool {
        self.has_copy_of(range) || self.old_copy.as_ref().is_some_and(|old| old.ranges.contains_key(&range))
    }

    /// The last write of the newest complete copy that this replica has had.
    pub(super) fn last_complete_write(&self) -> Stamp {
        self.old_copy.as_ref().map_or(self.applied, |old| old.applied.max(self.applied))
    }

    /// The memory of a range's old keys.
    #[inline]
    pub fn old_bytes(&self, range: RangeId) -> usize {
        let Some(old) = &self.old_copy else { return 0 };
        old.ranges.get(&range).map_or(0, |kept| kept.keys.bytes())
    }

    /// Whether the archive has the range's old keys, so that it must not get any of the new ones.
    #[inline]
    pub(super) fn is_archive_held(&self, range: RangeId) -> bool {
        let Some(old) = &self.old_copy else { return false };
        old.ranges.get(&range).is_some_and(|kept| kept.is_archived && !matches!(kept.keys, Keys::InPlace))
    }

    /// Begins to archive the range that is arriving, once it is too large for one record.
    pub(super) fn archive_large_range(&mut self, dataset: &impl Dataset, range: RangeId, ctx: &mut Context) {
        let max_bytes = ctx.shared.limits.unarchived_bytes / RECORD_DIVISOR;
        if self.is_archive_held(range) && dataset.keyspace(range).data_bytes() > max_bytes {
            self.rearchive(dataset, range, ctx);
        }
    }

    /// Drops the old keys of a range, because its new ones are complete.
    pub(super) fn replace_old_range(&mut self, dataset: &impl Dataset, range: RangeId, ctx: &mut Context) {
        if self.is_archive_held(range) {
            self.rearchive(dataset, range, ctx);
        }
        let Some(old) = &mut self.old_copy else { return };
        let is_archived = ctx.shared.limits.archiving != Archiving::Off;
        let stamp = Shard::incomplete_stamp(&self.chain);
        // A copy that was empty no longer is.
        old.applied = old.applied.max(stamp);
        if let Some(replaced) = old.ranges.insert(range, KeptRange { stamp, keys: Keys::InPlace, is_archived }) {
            replaced.keys.discard(ctx);
        }
        self.schedule_record(range, ctx);
    }

    /// Frees old keys that would take a memory limit's last room. Those that are replaced next go
    /// first. A copy that was offered for a recovery stays.
    pub(super) fn limit_old_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        let Some(old) = &mut self.old_copy else { return };
        if !ctx.shared.memory.is_scarce() || self.retained_in == Some(self.epoch) {
            return;
        }
        let mut freed = 0;
        old.ranges.retain(|range, kept| {
            if kept.keys.bytes() == 0 || ctx.shared.memory.excess(*range) <= freed {
                return true;
            }
            freed += kept.keys.bytes();
            std::mem::replace(&mut kept.keys, Keys::Unloaded).discard(ctx);
            // This has the range's memory counted again.
            dataset.keyspace_mut(*range);
            kept.is_archived
        });
    }

    /// Adds the ranges that a recovery must first load from the archive to `requests`. Returns
    /// whether any range is still to arrive.
    pub fn load_old_ranges(&mut self, requests: &mut Vec<RangeId>) -> bool {
        let Some(old) = &mut self.old_copy else { return false };
        self.retained_in = Some(self.epoch);
        for (range, kept) in old.ranges.iter_mut().filter(|(_, kept)| matches!(kept.keys, Keys::Unloaded)) {
            kept.keys = Keys::Loading;
            requests.push(*range);
        }
        old.ranges.values().any(|kept| matches!(kept.keys, Keys::Loading))
    }

    /// Takes a range of [`Replication::load_old_ranges`]. None if the archive has no intact copy.
    pub fn on_old_range(
        &mut self,
        dataset: &mut impl Dataset,
        range: RangeId,
        copy: Option<(ArchivedCopy, Keyspace)>,
        ctx: &mut Context,
    ) {
        let Some(old) = &mut self.old_copy else { return };
        let Some(kept) = old.ranges.get_mut(&range).filter(|kept| matches!(kept.keys, Keys::Loading)) else { return };
        let Some((archived, keyspace)) = copy.filter(|(archived, _)| archived.whole) else {
            return self.rearchive(dataset, range, ctx);
        };
        kept.keys = Keys::Aside(Box::new(keyspace));
        // Unless the stamps prove otherwise, the archive may get changes that these keys lack.
        if archived.applied != kept.stamp || Shard::is_incomplete_stamp(kept.stamp) {
            kept.stamp = Shard::incomplete_stamp(&self.chain);
            self.rearchive(dataset, range, ctx);
        }
    }

    /// Ends a full copy for good, and makes the old copy the replica's own again. It is inexact if
    /// any range was replaced or given up.
    pub fn restore_old_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        let Some(mut old) = self.old_copy.take() else { return };
        // Messages of the full copy may still be in flight, and must be ignored.
        self.predecessor = None;
        for range in self.ranges().to_vec() {
            let kept = old.ranges.remove(&range);
            self.ranges[range].begin_at(kept.as_ref().map_or(Stamp::default(), |kept| kept.stamp));
            if kept.as_ref().is_some_and(|kept| matches!(kept.keys, Keys::InPlace)) {
                continue;
            }
            discard(dataset.keyspace_mut(range), ctx);
            ctx.shared.indexes.reset(range);
            let Some(KeptRange { keys: Keys::Aside(keyspace), is_archived, .. }) = kept else {
                self.ranges[range].is_missing = true;
                continue;
            };
            *dataset.keyspace_mut(range) = *keyspace;
            if !is_archived && ctx.shared.limits.archiving != Archiving::Off {
                self.rearchive(dataset, range, ctx);
            }
        }
        self.resume_from_ranges();
    }
}
