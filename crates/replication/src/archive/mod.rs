//! Feeds the archive: collects every change of a store's replicas in order, and hands them over in batches.
//!
//! The archive mirrors each replica. A record holds one range's changes since its previous record, and its resulting stamp. A
//! batch is atomic, and has the records of all ranges that have changed, so the archive holds a shard as it was at one instant. A copy that is
//! loaded after a restart is therefore treated like that of a returning replica: it is compared with its chain, receives the writes that it
//! missed, and is read only once it serves.
//!
//! With `Behind`, writes wait for the archive only if it lags by more than [`Limits::unarchived_bytes`]; none is ever skipped. With `Through`,
//! a replica acknowledges only what its archive has, so a write is durable on all serving replicas before the reply. In both modes a joiner
//! is promoted only once its archive has its copy, because that data was acknowledged long ago and the joiner may soon be its only replica.
//! Clients do not wait for that.
//!
//! `queue` has the store's batches, and `range` one range's changes. `moves` finds the writes that must be durable even with `Behind`.
//!
//! # Invariants
//!
//! - A range is listed exactly while it has changes or a stamp that the archive has not been handed.
//! - A confirmation counts only for the copy that its batch was taken from.
//! - The awaited writes are in ascending order, and none of them is durable.

mod moves;
mod queue;
mod range;

use std::collections::{BTreeMap, VecDeque};

use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::pool::Pool;
use keyval_messages::writes::WriteRef;
use keyval_types::{RangeId, Sequence, ShardId};

use self::moves::MoveIntents;
pub use self::queue::{ArchiveQueue, ArchivedUpTo, Archiving};
use self::range::{RangeArchive, write_snapshot};
use crate::context::Context;
use crate::copy::CopyState;
use crate::dataset::Dataset;
use crate::limits::Limits;
use crate::log::{Log, WriteSummary};
use crate::membership::Membership;
use crate::range_map::RangeMap;

/// Which of a replica's ranges have unflushed changes, and how many of its writes are durable.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveState {
    ranges: RangeMap<RangeArchive>,
    /// The ranges that get a record at the next flush.
    listed: Vec<RangeId>,
    /// The id of the replica's current copy of the data. The archive's confirmations for an earlier copy do not apply to it.
    copy: u64,
    /// The writes up to here are durable.
    durable: Sequence,
    /// Whether the archive has ever been fully up to date with this copy.
    was_up_to_date: bool,
    /// The seals and the writes of a move that may not be acknowledged before they are durable, and are not yet (guards S2 and K5). In
    /// ascending order.
    awaited: VecDeque<Sequence>,
    move_intents: MoveIntents,
}

impl ArchiveState {
    pub fn new(ranges: &[RangeId]) -> Self {
        Self::of_ranges(RangeMap::new(ranges.iter().map(|range| (*range, RangeArchive::default()))))
    }

    fn of_ranges(ranges: RangeMap<RangeArchive>) -> Self {
        Self {
            ranges,
            listed: Vec::new(),
            copy: 0,
            durable: Sequence(0),
            was_up_to_date: false,
            awaited: VecDeque::new(),
            move_intents: MoveIntents::default(),
        }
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

    /// Appends the records of the listed ranges, which are built in `pool`. Returns the last write
    /// that they cover, and the size of the snapshots among them. None if no range is listed.
    pub fn take_records(
        &mut self,
        (membership, log, copy): (&Membership, &Log, &CopyState),
        dataset: &impl Dataset,
        limits: &Limits,
        pool: &mut Pool,
        records: &mut Vec<Record>,
    ) -> Option<(ArchivedUpTo, usize)> {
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
        Some((ArchivedUpTo { copy: self.copy, sequence: log.applied().sequence }, snapshot_bytes))
    }

    /// Records that the archive has the writes up to `durable` from an earlier log or process.
    pub fn assume_durable(&mut self, durable: Sequence) {
        self.durable = durable;
    }

    /// Assigns a new copy id, so that the archive's confirmations for the dropped data are ignored.
    pub fn begin_copy(&mut self, queue: &mut ArchiveQueue) {
        self.copy = queue.next_copy_id();
        self.durable = Sequence(0);
        self.was_up_to_date = false;
    }

    /// Whether the archive has been handed everything.
    #[inline]
    pub fn is_flushed(&self) -> bool {
        self.listed.is_empty()
    }

    #[inline]
    pub fn was_up_to_date(&self) -> bool {
        self.was_up_to_date
    }

    /// Records that the archive has synced up to `position`. `last` is the replica's last write, if its copy is complete.
    pub fn on_archived(&mut self, position: ArchivedUpTo, last: Option<Sequence>) {
        if position.copy == self.copy {
            self.durable = self.durable.max(position.sequence);
            self.was_up_to_date |= last == Some(position.sequence);
            while self.awaited.pop_front_if(|first| *first <= self.durable).is_some() {}
        }
    }

    /// The writes up to here are durable.
    pub fn durable(&self) -> Sequence {
        self.durable
    }

    /// Keeps a write from being acknowledged until it is durable, even with write-behind.
    pub fn await_write(&mut self, sequence: Sequence, ctx: &mut impl Context) {
        debug_assert!(self.last_awaited() < Some(sequence), "{sequence} is awaited out of order");
        self.awaited.push_back(sequence);
        let now = ctx.instant();
        ctx.resources_mut().archive.flush_awaited(now);
    }

    /// The last of those writes that is not durable yet.
    pub fn last_awaited(&self) -> Option<Sequence> {
        self.awaited.back().copied()
    }

    /// Forgets those writes, because their copy is discarded.
    pub fn forget_awaited(&mut self) {
        self.awaited = VecDeque::new();
    }

    /// The last write that this replica may acknowledge: with write-through the last durable one, otherwise any before the first of
    /// a move that is not durable (guard K5).
    #[inline]
    pub fn ack_limit(&self, limits: &Limits) -> Sequence {
        if limits.archiving == Archiving::Through && !planted::is(Bug::ThroughUnsynced) {
            return self.durable;
        }
        self.awaited.front().map_or(Sequence(u64::MAX), |first| Sequence(first.0 - 1))
    }

    /// Starts over for the copy that replaces this one.
    pub fn reset(&mut self, queue: &mut ArchiveQueue) {
        self.begin_copy(queue);
        self.forget_awaited();
        self.move_intents = MoveIntents::default();
    }

    /// The last write that counts toward a joining replica's promotion to serving. With write-behind, that is the last durable one.
    #[inline]
    pub fn promotion_limit(&self, membership: &Membership, limits: &Limits) -> Sequence {
        let waits = matches!(limits.archiving, Archiving::Behind(_)) && !membership.serves();
        if waits { self.durable } else { Sequence(u64::MAX) }
    }
}
