//! The entries of one replica: its last write, its commit point, and the backlog of recent writes.
//!
//! Archives, full copies and followers work range by range, so each range has a stamp of its own.
//! The shard's stamp is the highest of them, and is stored nowhere else.
//!
//! `backlog` holds the recent writes, and `age` says which are too old to keep. `dirty` has the keys
//! that were written after the commit point. `feed` and `divergence` read the backlog, for a
//! continuous backup and for a rewind.
//!
//! # Invariants
//!
//! - Each entry has the sequence number after the one before, and an epoch that is no older.
//! - The commit point is never ahead of the last write. It goes back only when the copy is replaced
//!   or the shard restarts.
//! - The backlog of a complete copy ends with the last write.

mod age;
mod backlog;
mod dirty;
mod divergence;
mod feed;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use keyval_dictionary::Shard;
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChangeRef, ReplicatedCommand};
use keyval_messages::writes::{Ending, Target, WriteRef, Writes};
use keyval_types::{RangeId, Sequence, ShardId, Stamp};

use self::age::BacklogAge;
pub use self::backlog::command_bytes;
pub(crate) use self::backlog::{Backlog, WriteBatch};
use self::dirty::Dirty;
pub(crate) use self::divergence::max_patch_bytes;
use crate::context::Environment;
use crate::copy::Inexact;
use crate::dataset::Dataset;
use crate::membership::Membership;
use crate::range_map::RangeMap;

/// The bytes that each key of a full copy counts toward the bandwidth limit, on top of its key and value.
pub(crate) const ENTRY_BYTES: usize = 128;

/// The entries of one replica.
#[derive(Clone, Debug)]
pub struct Log {
    /// The stamp (epoch and sequence number) of the last write applied.
    applied: Stamp,
    /// The commit point: every write up to here is on all serving replicas, and on a joiner behind a closed gate.
    clean: Sequence,
    /// The stamp at which the shard's log began.
    base: Stamp,
    /// The keys written after the commit point.
    dirty: Dirty,
    backlog: Backlog,
    age: BacklogAge,
    ranges: RangeMap<RangeLog>,
    /// The range of the last entry, unless the copy was loaded or replaced since.
    last_range: RangeId,
    /// The approximate cost of a full copy in bytes, and the last write when it was computed.
    copy_size: (usize, Sequence),
    /// The newest version of the table of key groups that the head of this epoch has sent down the chain. Zero at the head.
    head_groups_version: u64,
}

#[derive(Clone, Debug, Default)]
struct RangeLog {
    /// The last entry that concerned the range: a write to it, a seal, or the first entry of an
    /// epoch. It is the same on all replicas that have the same entries.
    stamp: Stamp,
    /// The stamp that followers see. Only a write to the range changes it, so a follower that is
    /// up to date stays so through a split or merge.
    last_write: Stamp,
    /// The backlog has all writes to the range after this one.
    kept_after: Stamp,
    /// Whether the copy lacks this range, because the archive had no intact copy of it.
    is_missing: bool,
    /// Just after a split or merge, for a continuous backup: the backlog of the earlier shard, and its `kept_after`.
    earlier: Option<(Arc<Backlog>, Stamp)>,
}

impl RangeLog {
    /// Makes the range's history begin at this stamp, because its keys were loaded or discarded.
    fn begin_at(&mut self, stamp: Stamp) {
        self.stamp = stamp;
        self.last_write = stamp;
        self.kept_after = stamp;
        self.is_missing = false;
        self.earlier = None;
    }
}

/// What the backlog and the archive need to know of a write's changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteSummary {
    pub changes: usize,
    /// The total length of their keys and values.
    pub data_bytes: usize,
    pub has_clear: bool,
    /// Whether a change concerns the records of cross-range transactions.
    pub has_ledger: bool,
}

/// The writes after `clean` up to `applied`, which a successor may still need.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    pub clean: Sequence,
    pub applied: Sequence,
}

impl InFlight {
    #[inline]
    pub fn contains(self, sequence: Sequence) -> bool {
        self.clean < sequence && sequence <= self.applied
    }
}

/// Reading the log.
impl Log {
    #[inline]
    pub(crate) fn applied(&self) -> Stamp {
        self.applied
    }

    #[inline]
    pub(crate) fn clean(&self) -> Sequence {
        self.clean
    }

    #[inline]
    pub(crate) fn is_clean(&self) -> bool {
        self.clean == self.applied.sequence
    }

    pub(crate) fn base(&self) -> Stamp {
        self.base
    }

    /// The sequence number of the next write.
    #[inline]
    pub fn next_sequence(&self) -> Sequence {
        self.applied.sequence.next()
    }

    /// Whether the last write to this key may not be on all serving replicas yet.
    #[inline]
    pub fn is_dirty(&self, key: &[u8]) -> bool {
        self.dirty.has(key, self.clean)
    }

    /// A replica that does not serve knows no commit point, and forwards nothing to a replica that serves.
    #[inline]
    pub(crate) fn in_flight(&self, membership: &Membership) -> InFlight {
        let applied = self.applied.sequence;
        InFlight { clean: if membership.serves() { self.clean } else { applied }, applied }
    }

    #[inline]
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// The approximate memory of the backlog.
    pub fn backlog_bytes(&self) -> usize {
        self.backlog.bytes()
    }

    #[inline]
    pub(crate) fn ranges(&self) -> &[RangeId] {
        self.ranges.ranges()
    }

    #[inline]
    pub(crate) fn has_range(&self, range: RangeId) -> bool {
        self.ranges.get(range).is_some()
    }

    /// Whether all these writes are for ranges of this shard. Other messages are ignored.
    #[inline]
    pub(crate) fn has_ranges_of(&self, writes: &Writes) -> bool {
        writes.ranges().all(|range| self.has_range(range))
    }

    /// The stamp of a range in the archive.
    #[inline]
    pub fn stamp_of(&self, range: RangeId) -> Stamp {
        self.ranges[range].stamp
    }

    /// A range with the highest stamp, and that stamp.
    #[inline]
    pub(crate) fn newest_range(&self) -> (RangeId, Stamp) {
        if self.ranges.get(self.last_range).is_some_and(|log| log.stamp == self.applied) {
            return (self.last_range, self.applied);
        }
        let stamps = self.ranges.iter().map(|(range, log)| (range, log.stamp));
        stamps.max_by_key(|(_, stamp)| *stamp).expect("a shard has a range")
    }

    /// Whether the entry that follows `previous` changes the stamps of all ranges.
    ///
    /// The first entry of an epoch does (guard S8). So the newest copies of single ranges, from
    /// whichever archives, are all from one head's history, and have each write to several ranges
    /// whole or not at all.
    #[inline]
    pub(crate) fn concerns_all(&self, previous: Stamp, stamp: Stamp, target: Target) -> bool {
        let is_first = previous.epoch != stamp.epoch || previous == self.base;
        is_first && self.ranges.len() > 1 || target.ending == Ending::Seal
    }

    /// Whether the copy lacks a range, because the archive had no intact copy of it.
    #[inline]
    pub(crate) fn is_missing(&self, range: RangeId) -> bool {
        self.ranges[range].is_missing
    }

    /// The position of a follower that has all writes to a range.
    #[inline]
    pub fn last_write_to(&self, range: RangeId) -> Stamp {
        self.ranges[range].last_write
    }

    /// Whether the backlog has all writes to a range after this one.
    pub fn has_writes_after(&self, range: RangeId, previous: Stamp) -> bool {
        previous == self.ranges[range].kept_after || self.backlog.knows(previous)
    }

    /// The writes to a range after `previous`, for which [`Log::has_writes_after`] must hold.
    pub fn writes_after(&self, range: RangeId, previous: Stamp) -> impl Iterator<Item = (Stamp, WriteRef<'_>)> {
        let is_behind = previous.sequence < self.last_write_to(range).sequence;
        self.backlog.writes_to(range, if is_behind { previous.sequence } else { self.applied.sequence })
    }

    /// The approximate cost of a full copy, in bytes.
    pub(crate) fn copy_bytes(&self, dataset: &impl Dataset) -> usize {
        let keyspaces = self.ranges().iter().map(|range| dataset.keyspace(*range));
        keyspaces.map(|keyspace| keyspace.data_bytes() + keyspace.record_count() * ENTRY_BYTES).sum()
    }

    #[inline]
    pub(crate) fn head_groups_version(&self) -> u64 {
        self.head_groups_version
    }

    /// The version of the table of key groups that travels with this replica's forwards.
    #[inline]
    pub(crate) fn forwarded_groups_version(&self, membership: &Membership, env: &Environment) -> u64 {
        let holds_zero = || self.ranges().iter().any(|range| env.mesh.holds_zero(*range));
        match env.mesh.groups_version() {
            version if version > 0 && membership.is_head() && holds_zero() => version,
            _ => self.head_groups_version,
        }
    }

    #[inline]
    pub(crate) fn check(&self, membership: &Membership, is_whole: bool) {
        assert!(self.clean <= self.applied.sequence, "{membership}: clean is ahead of applied: {self}");
        assert!(!is_whole || self.backlog.last() == self.applied, "{membership}: backlog has a gap: {self}");
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn model_state(&self) -> String {
        // The model has one range, no key groups, and no idle time.
        let Self {
            applied,
            clean,
            dirty,
            backlog,
            base: _,
            age: _,
            ranges: _,
            last_range: _,
            copy_size: _,
            head_groups_version: _,
        } = self;
        format!("{applied:?}{clean:?}{dirty:?}{backlog:?}")
    }
}

/// Appending and committing.
impl Log {
    /// Marks the keys of the next write as dirty. Its changes may have to be decoded, so this one pass also sums them up.
    #[inline(always)]
    pub(crate) fn note_changes(&mut self, sequence: Sequence, write: WriteRef<'_>, serves: bool) -> WriteSummary {
        if !serves {
            // A joining replica learns the commit point only once it serves. Until then all keys count as not yet replicated.
            self.dirty.clear();
            self.dirty.note_all(sequence);
        }
        let mut summary = WriteSummary::default();
        for change in write.changes() {
            summary.changes += 1;
            summary.data_bytes += change.data_bytes();
            summary.has_clear |= matches!(change, ChangeRef::Clear);
            summary.has_ledger |= change.is_element() && Ledger::changed_by(change).is_some();
            if serves {
                self.dirty.note(sequence, change);
            }
        }
        summary
    }

    /// Updates the ranges' stamps for the entry that follows `previous`. Returns whether that has
    /// changed all of them.
    #[inline]
    pub(crate) fn stamp_ranges(&mut self, previous: Stamp, stamp: Stamp, target: Target) -> bool {
        if target.ending != Ending::Seal {
            let log = &mut self.ranges[target.range];
            log.stamp = stamp;
            log.last_write = stamp;
        }
        self.last_range = target.range;
        let concerns_all = self.concerns_all(previous, stamp, target);
        if concerns_all {
            self.ranges.values_mut().iter_mut().for_each(|log| log.stamp = stamp);
        }
        concerns_all
    }

    /// Appends an entry with so many changes.
    #[inline(always)]
    pub(crate) fn append(&mut self, stamp: Stamp, target: Target, write: WriteRef<'_>, changes: usize) {
        self.applied = stamp;
        self.backlog.push(stamp, target, write, changes);
    }

    /// Appends an entry that has no other replica to reach, and so is not kept in the backlog. The
    /// caller commits the write after its last entry.
    #[inline(always)]
    pub(crate) fn append_unreplicated(&mut self, stamp: Stamp, target: Target) {
        self.applied = stamp;
        if self.backlog.bytes() > 0 {
            self.restart_backlog();
        }
        self.backlog.begin_after(stamp);
        let log = &mut self.ranges[target.range];
        log.kept_after = log.last_write;
        self.dirty.note_all(stamp.sequence);
        if target.ending == Ending::Continued {
            self.commit_unreplicated();
        }
    }

    /// Gives the last entry a command, which a serving replica replays in its place.
    pub(crate) fn attach_command(&mut self, command: ReplicatedCommand) {
        self.backlog.attach_command(command);
    }

    /// Advances the commit point.
    #[inline]
    pub(crate) fn commit(&mut self, clean: Sequence) {
        debug_assert!(self.clean < clean && clean <= self.applied.sequence, "{clean} is committed: {self}");
        self.dirty.settle(clean);
        self.clean = clean;
    }

    /// Commits all writes, because no other replica needs them.
    #[inline]
    pub(crate) fn commit_unreplicated(&mut self) {
        self.clean = self.applied.sequence;
    }

    /// Takes note of the version of the key groups that has come with a `Forward`.
    #[inline]
    pub(crate) fn note_groups_version(&mut self, version: u64) {
        self.head_groups_version = self.head_groups_version.max(version);
    }

    /// Starts an epoch. Its dictionary is newer than any under which a head wrote in an earlier one.
    pub(crate) fn begin_epoch(&mut self) {
        self.head_groups_version = 0;
    }
}

/// Trimming the backlog.
impl Log {
    /// Drops writes up to `floor` until the backlog is within both limits, but none of the newest `kept`.
    pub(crate) fn trim(&mut self, floor: Sequence, limits: (usize, usize), kept: usize) {
        self.backlog.trim(floor, limits, kept, |stamp, target| {
            if target.ending != Ending::Seal {
                self.ranges[target.range].kept_after = stamp;
            }
        });
    }

    /// Frees the list of the dirty keys. All keys count as dirty in their place.
    pub(crate) fn forget_dirty_keys(&mut self) {
        self.dirty.clear();
        self.dirty.note_all(self.applied.sequence);
    }

    /// A recent value of [`Log::copy_bytes`].
    #[inline]
    pub(crate) fn cached_copy_bytes(&mut self, dataset: &impl Dataset) -> usize {
        // Adding up the ranges after that many writes costs a constant for each.
        if self.applied.sequence.0.abs_diff(self.copy_size.1.0) >= self.ranges.len() as u64 {
            self.copy_size = (self.copy_bytes(dataset), self.applied.sequence);
        }
        self.copy_size.0
    }

    pub(crate) fn age_mut(&mut self) -> &mut BacklogAge {
        &mut self.age
    }

    /// Empties the backlog. The next entry must follow `applied`.
    fn restart_backlog(&mut self) {
        self.backlog.begin_after(self.applied);
        self.ranges.values_mut().iter_mut().for_each(|log| log.kept_after = log.last_write);
    }
}

/// Beginning, replacing and regrouping the copy.
impl Log {
    /// The log of a shard without keys.
    pub(crate) fn new(shard: &Shard) -> Self {
        let ranges = RangeMap::new(shard.ranges().iter().map(|range| (*range, RangeLog::default())));
        Self { base: shard.base(), ..Self::of_ranges(ranges) }
    }

    fn of_ranges(ranges: RangeMap<RangeLog>) -> Self {
        Self {
            applied: Stamp::default(),
            clean: Sequence(0),
            base: Stamp::default(),
            dirty: Dirty::default(),
            backlog: Backlog::new(ShardId::starting_at(ranges.first())),
            age: BacklogAge::default(),
            last_range: ranges.first(),
            ranges,
            copy_size: (0, Sequence(0)),
            head_groups_version: 0,
        }
    }

    /// Forgets the writes of a copy that is being replaced.
    pub(crate) fn reset(&mut self) {
        self.applied = Stamp::default();
        self.clean = Sequence(0);
        self.backlog.begin_after(self.applied);
        self.dirty.clear();
    }

    /// Makes a range's history begin at this stamp, because its keys were loaded or discarded.
    pub(crate) fn begin_range_at(&mut self, range: RangeId, stamp: Stamp) {
        self.ranges[range].begin_at(stamp);
    }

    /// Records that the copy lacks a range.
    pub(crate) fn lose_range(&mut self, range: RangeId) {
        self.ranges[range].is_missing = true;
    }

    /// Marks all keys as not yet replicated, because no other replica has this copy yet.
    pub(crate) fn mark_all_dirty(&mut self) {
        self.clean = Sequence(0);
        self.forget_dirty_keys();
    }

    /// Commits all writes, because every member has the seals that this log begins with.
    pub(crate) fn commit_base(&mut self) {
        self.clean = self.applied.sequence;
        self.dirty.clear();
    }

    /// Continues the log after the copies of its ranges, whose commit point is unknown. Returns why
    /// they match no stamp of the log, if they do not.
    pub(crate) fn resume_from_ranges(&mut self, membership: &Membership) -> Option<Inexact> {
        let logs = || self.ranges.iter();
        let highest = logs().map(|(_, log)| log.stamp).max().unwrap_or_default();
        let is_at_base = logs().all(|(range, log)| Some(log.stamp) == membership.seal_of(range));
        let mut inexact = match () {
            () if logs().any(|(_, log)| log.is_missing) => Some(Inexact::Incomplete),
            () if logs().any(|(_, log)| Shard::is_incomplete_stamp(log.stamp)) => Some(Inexact::PartlyReplaced),
            // Without any stamp the copy is empty, as after a restart from nothing.
            () if is_at_base || highest.epoch >= self.base.epoch || highest == Stamp::default() => None,
            () => Some(Inexact::BeforeSeals),
        };
        self.applied = if is_at_base { self.base } else { highest };
        if planted::is(Bug::OldCopyAtBase) && inexact.take().is_some() {
            self.applied = self.applied.max(self.base);
        }
        self.restart_backlog();
        self.dirty.note_all(self.applied.sequence);
        inexact
    }

    /// Cuts the log into one for each shard that has some of its ranges, in the order of their ids.
    pub(crate) fn into_fragments(self, shard_of: impl Fn(RangeId) -> ShardId) -> Vec<Self> {
        let fragment = |ranges| {
            let mut fragment = Self { applied: self.applied, ..Self::of_ranges(ranges) };
            fragment.restart_backlog();
            fragment
        };
        self.ranges.split_by(shard_of).into_iter().map(fragment).collect()
    }

    /// Takes the ranges of these fragments. The shard's other ranges are missing.
    pub(crate) fn take_ranges(&mut self, fragments: Vec<Self>) {
        let mut found: BTreeMap<_, _> = fragments.into_iter().flat_map(|it| it.ranges.into_entries()).collect();
        let missing = || RangeLog { is_missing: true, ..RangeLog::default() };
        let entries = self.ranges().iter().map(|range| (*range, found.remove(range).unwrap_or_else(missing)));
        self.ranges = RangeMap::new(entries);
    }

    /// Hands the backlog of a shard that ends to its ranges, because a follower may lack its last writes.
    pub(crate) fn keep_earlier_backlog(&mut self) {
        let empty = Backlog::new(ShardId::starting_at(self.ranges.first()));
        let backlog = Arc::new(std::mem::replace(&mut self.backlog, empty));
        self.ranges.values_mut().iter_mut().for_each(|log| log.earlier = Some((backlog.clone(), log.kept_after)));
    }

    pub(crate) fn drop_earlier_backlogs(&mut self) {
        self.ranges.values_mut().iter_mut().for_each(|log| log.earlier = None);
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "applied {}, clean {}, backlog from {}", self.applied, self.clean, self.backlog.base())
    }
}
