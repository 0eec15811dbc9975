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

use keyval_dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::ArchivedCopy;
use keyval_types::{Epoch, RangeId, Stamp};

use super::CopyState;
use crate::archive::Archiving;
use crate::context::Context;
use crate::dataset::Dataset;
use crate::log::Log;
use crate::membership::Membership;

/// The last complete copy of each range, of a replica whose own copy is partial.
#[derive(Clone, Debug, Default)]
pub(crate) struct OldCopy {
    /// The last write of the replica's copy before the full copy began. No range is older.
    applied: Stamp,
    ranges: BTreeMap<RangeId, KeptRange>,
}

#[derive(Clone, Debug)]
pub(crate) struct KeptRange {
    pub stamp: Stamp,
    pub keys: Keys,
    /// Whether the archive has these keys, or they are queued for it.
    pub is_archived: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Keys {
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

    fn discard(self, ctx: &mut impl Context) {
        if let Self::Aside(keyspace) = self {
            ctx.discard(*keyspace);
        }
    }
}

impl OldCopy {
    /// Removes what is kept of a range.
    pub fn take_range(&mut self, range: RangeId) -> Option<KeptRange> {
        self.ranges.remove(&range)
    }
}

impl CopyState {
    /// A partial copy whose old copy is the ranges that this node has not loaded from its archive,
    /// with their stamps there.
    pub(crate) fn with_unloaded(stamps: Vec<(RangeId, Stamp)>) -> Self {
        let Some(applied) = stamps.iter().map(|(_, stamp)| *stamp).max() else { return Self::default() };
        let unloaded = |(range, stamp)| (range, KeptRange { stamp, keys: Keys::Unloaded, is_archived: true });
        let old = OldCopy { applied, ranges: stamps.into_iter().map(unloaded).collect() };
        Self { old: Some(Box::new(old)), ..Self::default() }
    }

    /// Makes a whole copy the old copy. The caller then sets its ranges aside, and resets it.
    pub(crate) fn retire(&mut self, log: &Log, archiving: Archiving) {
        if !self.is_whole || planted::is(Bug::OldCopyDropped) {
            return;
        }
        let is_archived = archiving != Archiving::Off;
        let old = self.old.get_or_insert_default();
        old.applied = old.applied.max(log.applied());
        for range in log.ranges().iter().copied().filter(|range| !log.is_missing(*range)) {
            old.ranges.insert(range, KeptRange { stamp: log.stamp_of(range), keys: Keys::InPlace, is_archived });
        }
    }

    /// Takes the keys out of a range's keyspace, if they belong to the old copy.
    pub(crate) fn set_aside(&mut self, range: RangeId, keyspace: &mut Keyspace) {
        let Some(old) = &mut self.old else { return };
        if let Some(kept) = old.ranges.get_mut(&range).filter(|kept| matches!(kept.keys, Keys::InPlace)) {
            kept.keys = Keys::Aside(Box::new(std::mem::take(keyspace)));
        }
    }

    /// Drops the old keys of a range, because its new ones are complete. Returns whether there is an old copy.
    pub(crate) fn replace_old_range(
        &mut self,
        membership: &Membership,
        range: RangeId,
        ctx: &mut impl Context,
    ) -> bool {
        let Some(old) = &mut self.old else { return false };
        let is_archived = ctx.env().limits.archiving != Archiving::Off;
        let stamp = membership.incomplete_stamp();
        // A copy that was empty no longer is.
        old.applied = old.applied.max(stamp);
        if let Some(replaced) = old.ranges.insert(range, KeptRange { stamp, keys: Keys::InPlace, is_archived }) {
            replaced.keys.discard(ctx);
        }
        true
    }

    /// Gives up the archive's old keys of a range, because the new ones overwrite them.
    pub(crate) fn release_archive(&mut self, range: RangeId) {
        let Some(old) = &mut self.old else { return };
        let Some(kept) = old.ranges.get_mut(&range) else { return };
        match kept.keys {
            Keys::InPlace => {}
            Keys::Aside(_) => kept.is_archived = false,
            Keys::Unloaded | Keys::Loading => drop(old.ranges.remove(&range)),
        }
    }

    pub(crate) fn drop_old(&mut self, ctx: &mut impl Context) {
        let ranges = self.old.take().into_iter().flat_map(|old| old.ranges.into_values());
        ranges.for_each(|kept| kept.keys.discard(ctx));
    }

    /// Takes the old copy, to make it the replica's own again.
    pub(crate) fn take_old(&mut self) -> Option<Box<OldCopy>> {
        self.old.take()
    }

    /// Frees old keys that would take a memory limit's last room. Those that are replaced next go
    /// first. A copy that was offered for a recovery stays.
    #[inline]
    pub(crate) fn limit_old(&mut self, epoch: Epoch, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        let Some(old) = &mut self.old else { return };
        if !ctx.is_memory_scarce() || self.retained_in == Some(epoch) {
            return;
        }
        let mut freed = 0;
        old.ranges.retain(|range, kept| {
            if kept.keys.bytes() == 0 || ctx.memory_excess(*range) <= freed {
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
    pub(crate) fn load_old_ranges(&mut self, epoch: Epoch, requests: &mut Vec<RangeId>) -> bool {
        let Some(old) = &mut self.old else { return false };
        self.retained_in = Some(epoch);
        for (range, kept) in old.ranges.iter_mut().filter(|(_, kept)| matches!(kept.keys, Keys::Unloaded)) {
            kept.keys = Keys::Loading;
            requests.push(*range);
        }
        old.ranges.values().any(|kept| matches!(kept.keys, Keys::Loading))
    }

    /// Takes a range of [`CopyState::load_old_ranges`], or None if the archive has no intact copy.
    /// Returns whether the range must be archived again.
    pub(crate) fn on_old_range(
        &mut self,
        membership: &Membership,
        range: RangeId,
        copy: Option<(ArchivedCopy, Keyspace)>,
    ) -> bool {
        let Some(old) = &mut self.old else { return false };
        let Some(kept) = old.ranges.get_mut(&range).filter(|kept| matches!(kept.keys, Keys::Loading)) else {
            return false;
        };
        let Some((archived, keyspace)) = copy.filter(|(archived, _)| archived.whole) else { return true };
        kept.keys = Keys::Aside(Box::new(keyspace));
        // Unless the stamps prove otherwise, the archive may get changes that these keys lack.
        let may_differ = archived.applied != kept.stamp || Shard::is_incomplete_stamp(kept.stamp);
        if may_differ {
            kept.stamp = membership.incomplete_stamp();
        }
        may_differ
    }

    #[inline]
    pub(crate) fn has_old(&self) -> bool {
        self.old.is_some()
    }

    pub(super) fn has_old_range(&self, range: RangeId) -> bool {
        self.old_range(range).is_some()
    }

    #[inline]
    fn old_range(&self, range: RangeId) -> Option<&KeptRange> {
        self.old.as_ref()?.ranges.get(&range)
    }

    /// The last write of the newest whole copy that this replica has had.
    pub(crate) fn last_complete_write(&self, log: &Log) -> Stamp {
        self.old.as_ref().map_or(log.applied(), |old| old.applied.max(log.applied()))
    }

    /// The memory of a range's old keys.
    #[inline]
    pub fn old_bytes(&self, range: RangeId) -> usize {
        self.old_range(range).map_or(0, |kept| kept.keys.bytes())
    }

    /// Whether the archive has the range's old keys, so that it must not get any of the new ones.
    #[inline]
    pub(crate) fn is_archive_held(&self, range: RangeId) -> bool {
        self.old_range(range).is_some_and(|kept| kept.is_archived && !matches!(kept.keys, Keys::InPlace))
    }

    /// The stamp under which the archive has a complete copy of a range, while this one is partial.
    pub(crate) fn archived_stamp(&self, range: RangeId) -> Option<Stamp> {
        self.old_range(range).filter(|kept| kept.is_archived).map(|kept| kept.stamp)
    }
}
