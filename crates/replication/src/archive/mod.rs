//! Feeds the archive: collects every change of a store's replicas in order, and hands them over in batches.
//!
//! The archive mirrors each replica. A record holds one range's changes since its previous record, and its resulting stamp. A
//! batch is atomic, and has the records of all ranges that have changed, so the archive holds a shard as it was at one instant. A copy that is
//! loaded after a restart is therefore treated like that of a returning replica: it is compared with its chain, receives the writes that it
//! missed, and is read only once it serves.
//!
//! With `Behind`, a replica acknowledges a write once its `ring` has it, and the archive syncs it within a window. With `Through`, and
//! as the last replica of a shard, it acknowledges only what its archive has. In both modes a joiner is promoted only once its archive
//! has its copy, because that data was acknowledged long ago and the joiner may soon be its only replica. Clients do not wait for that.
//!
//! `queue` has the store's batches, and `range` one range's changes. `durability` says how far a replica may acknowledge, and
//! `replay` reads the rings after a restart.
//!
//! # Invariants
//!
//! - A range is listed exactly while it has changes or a stamp that the archive has not been handed.

mod durability;
mod queue;
mod range;
mod replay;
mod ring;

use std::collections::BTreeMap;

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::pool::Pool;
use keyval_messages::writes::WriteRef;
use keyval_types::{RangeId, ShardId};

pub(crate) use self::durability::Durability;
pub use self::queue::{ArchiveQueue, ArchivedUpTo, Archiving};
use self::range::{RangeArchive, write_snapshot};
pub use self::replay::Replay;
pub(crate) use self::ring::EntryHeader;
use crate::context::Context;
use crate::copy::CopyState;
use crate::dataset::Dataset;
use crate::limits::Limits;
use crate::log::{Log, WriteSummary};
use crate::membership::Membership;
use crate::range_map::RangeMap;

/// Which of a replica's ranges have unflushed changes.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveState {
    ranges: RangeMap<RangeArchive>,
    /// The ranges that get a record at the next flush.
    listed: Vec<RangeId>,
}

impl ArchiveState {
    pub fn new(ranges: &[RangeId]) -> Self {
        Self::of_ranges(RangeMap::new(ranges.iter().map(|range| (*range, RangeArchive::default()))))
    }

    fn of_ranges(ranges: RangeMap<RangeArchive>) -> Self {
        Self { ranges, listed: Vec::new() }
    }

    /// Divides the ranges like [`Log::into_fragments`].
    pub fn into_fragments(self, shard_of: impl Fn(RangeId) -> ShardId) -> Vec<Self> {
        self.ranges.split_by(shard_of).into_iter().map(Self::of_ranges).collect()
    }

    /// Takes the ranges of these fragments.
    pub fn take_ranges(&mut self, fragments: Vec<Self>) {
        let mut found: BTreeMap<_, _> = fragments.into_iter().flat_map(|it| it.ranges.into_entries()).collect();
        let entries = self.ranges.ranges().iter().map(|range| (*range, found.remove(range).unwrap_or_default()));
        self.ranges = RangeMap::new(entries);
    }

    /// Queues a change that is no write of the log, such as a record of a full copy.
    pub fn push_change(&mut self, range: RangeId, change: ChangeRef<'_>, queue: &mut ArchiveQueue) {
        self.ranges[range].push(change, queue);
    }

    #[inline(always)]
    pub fn push_write(&mut self, range: RangeId, write: WriteRef<'_>, summary: WriteSummary, queue: &mut ArchiveQueue) {
        let archive = &mut self.ranges[range];
        match write {
            WriteRef::Packed(changes) if !summary.has_clear => archive.push_encoded(changes, summary, queue),
            _ => write.changes().for_each(|change| archive.push(change, queue)),
        }
    }

    /// Gives a range a record at the next flush.
    #[inline]
    pub fn list(&mut self, range: RangeId, ctx: &mut impl Context) {
        if self.ranges[range].mark_listed() {
            if self.is_flushed() {
                let now = ctx.instant();
                let archiving = ctx.env().limits.archiving;
                ctx.resources_mut().archive.list(self.ranges.first(), now, archiving);
            }
            self.listed.push(range);
        }
    }

    /// Appends the records of the listed ranges, which are built in `pool`. Returns the size of the
    /// snapshots among them. None if no range is listed.
    pub fn take_records(
        &mut self,
        (membership, log, copy): (&Membership, &Log, &CopyState),
        dataset: &impl Dataset,
        limits: &Limits,
        pool: &mut Pool,
        records: &mut Vec<Record>,
    ) -> Option<usize> {
        if self.is_flushed() {
            return None;
        }
        let mut snapshot_bytes = 0;
        self.listed.sort_unstable();
        for range in self.listed.drain(..) {
            let archive = &mut self.ranges[range];
            let keyspace = dataset.keyspace(range);
            // The changes of a kept range need not be those of its keyspace.
            let kept = copy.archived_stamp(range);
            let snapshot = if dataset.is_lent(range) || kept.is_some() {
                None
            } else {
                archive.start_snapshot(range, keyspace, limits)
            };
            let queued = archive.take(pool);
            let changes = match snapshot {
                Some(_) => Changes::build_in(pool, |all| write_snapshot(keyspace, all)),
                None => queued,
            };
            let archived = ArchivedCopy {
                epoch: membership.epoch(),
                generation: membership.chain().generation,
                applied: kept.unwrap_or(log.stamp_of(range)),
                whole: copy.has_range(log, range) || kept.is_some(),
            };
            records.push(Record { range, copy: Some(archived), changes });
            snapshot_bytes += snapshot.unwrap_or(0);
        }
        Some(snapshot_bytes)
    }

    /// Whether the archive has been handed everything.
    #[inline]
    pub fn is_flushed(&self) -> bool {
        self.listed.is_empty()
    }
}
