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
//! `queue` has the store's batches, and `state` one replica's changes. `copies` handles the copies that are loaded from an archive.

mod copies;
mod queue;
mod state;

use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::pool::Pool;
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{RangeId, Sequence};

pub(crate) use queue::ArchiveQueue;
pub use queue::Archiving;
use queue::Position;
use state::write_snapshot;
pub(super) use state::{ArchiveState, RangeArchive};

use crate::chain::context::{Context, Limits};
use crate::chain::replication::write::WriteSummary;
use crate::chain::replication::{Dataset, Replication};

impl Replication {
    /// Starts archiving a new replica. Clears any older copy that the archive may still have.
    pub fn start_archiving(&mut self, ctx: &mut Context) {
        self.archive.begin_copy(&mut ctx.shared.archive);
        self.clear_archive_from(0, ctx);
    }

    /// Deletes the keys of the ranges from the index `first` on.
    pub(super) fn clear_archive_from(&mut self, first: usize, ctx: &mut Context) {
        for position in first..self.ranges.len() {
            self.archive_change(self.ranges()[position], ChangeRef::Clear, ctx);
        }
    }

    /// Queues a change that is no write of the log, such as a record of a full copy.
    pub(super) fn archive_change(&mut self, range: RangeId, change: ChangeRef<'_>, ctx: &mut Context) {
        if ctx.shared.limits.archiving != Archiving::Off && !self.is_archive_held(range) {
            self.ranges[range].archive.push(change, &mut ctx.shared.archive);
            self.list_range(range, ctx);
        }
    }

    /// Queues the next entry for the archive.
    #[inline]
    pub(super) fn archive_write(
        &mut self,
        target: Target,
        write: WriteRef<'_>,
        summary: WriteSummary,
        ctx: &mut Context,
    ) {
        let Target { range, ending } = target;
        if ctx.shared.limits.archiving == Archiving::Off {
            ctx.shared.archive.volatile_writes += u64::from(ending == Ending::Complete);
            return;
        }
        let queue = &mut ctx.shared.archive;
        let archive = &mut self.ranges[range].archive;
        match write {
            WriteRef::Packed(changes) if !summary.has_clear => archive.push_encoded(changes, summary, queue),
            _ => write.changes().for_each(|change| archive.push(change, queue)),
        }
        self.list_range(range, ctx);
        if ending == Ending::Seal {
            // Otherwise the new shards could be recovered from different instants (guard S2).
            if !planted::is(Bug::SealNotDurable) {
                self.await_next_write(ctx);
            }
        } else if (ctx.shared.groups.version() | self.head_groups_version) != 0 {
            self.await_if_moving(range, write, ctx);
        }
    }

    /// Keeps the next write from being acknowledged until it is durable, even with write-behind.
    pub(super) fn await_next_write(&mut self, ctx: &mut Context) {
        self.archive.await_write(self.next_sequence());
        ctx.shared.archive.flush_awaited(ctx.now.instant);
    }

    /// Lists all ranges for the next flush, because the metadata of the copy has changed.
    pub(super) fn schedule_flush(&mut self, ctx: &mut Context) {
        (0..self.ranges.len()).for_each(|position| self.schedule_record(self.ranges()[position], ctx));
    }

    /// Lists one range for the next flush, unless the archive has its old keys.
    pub(super) fn schedule_record(&mut self, range: RangeId, ctx: &mut Context) {
        if ctx.shared.limits.archiving != Archiving::Off && !self.is_archive_held(range) {
            self.list_range(range, ctx);
        }
    }

    #[inline]
    fn list_range(&mut self, range: RangeId, ctx: &mut Context) {
        if self.ranges[range].archive.mark_listed() {
            if self.archive.is_flushed() {
                ctx.shared.archive.list(self.id.first_range(), ctx.now.instant, &ctx.shared.limits);
            }
            self.archive.listed.push(range);
        }
        // This joining replica is promoted only once its copy is durable, so flush now. Later writes are flushed on the usual schedule.
        if self.whole && self.predecessor.is_some() && !self.serves() && !self.archive.was_up_to_date() {
            ctx.shared.archive.flush_now(ctx.now.instant);
        }
    }

    /// Archives a whole range again, because the archive has lost it or has its old keys.
    pub fn rearchive(&mut self, dataset: &impl Dataset, range: RangeId, ctx: &mut Context) {
        if self.ranges[range].is_missing {
            return;
        }
        self.old_copy.iter_mut().for_each(|old| old.release_archive(range));
        self.archive.begin_copy(&mut ctx.shared.archive);
        self.archive_change(range, ChangeRef::Clear, ctx);
        dataset.keyspace(range).for_each_record(|record| self.archive_change(range, record, ctx));
    }

    /// Appends the records of the listed ranges, which are built in `pool`. Returns the last write
    /// that they cover, and the size of the snapshots among them. None if no range is listed.
    pub fn take_archive_records(
        &mut self,
        dataset: &impl Dataset,
        limits: &Limits,
        pool: &mut Pool,
        records: &mut Vec<Record>,
    ) -> Option<(Position, usize)> {
        if self.archive.is_flushed() {
            return None;
        }
        let mut snapshot_bytes = 0;
        self.archive.listed.sort_unstable();
        for range in self.archive.listed.drain(..) {
            let log = &mut self.ranges[range];
            let keyspace = dataset.keyspace(range);
            // The changes of a kept range need not be those of its keyspace.
            let kept = self.old_copy.as_ref().and_then(|old| old.archived_stamp(range));
            let snapshot = if dataset.is_lent(range) || kept.is_some() {
                None
            } else {
                log.archive.start_snapshot(range, keyspace, limits)
            };
            let queued = log.archive.take(pool);
            let changes = match snapshot {
                Some(_) => Changes::build_in(pool, |all| write_snapshot(keyspace, all)),
                None => queued,
            };
            let whole = self.whole && !log.is_missing || kept.is_some();
            let applied = kept.unwrap_or(log.stamp);
            let copy = ArchivedCopy { epoch: self.epoch, generation: self.chain.generation, applied, whole };
            records.push(Record { range, copy: Some(copy), changes });
            snapshot_bytes += snapshot.unwrap_or(0);
        }
        Some((self.archive.position(self.applied.sequence), snapshot_bytes))
    }

    /// Records that the archive has synced this replica's writes up to `position`. Returns whether a client's reply, or this replica's
    /// promotion to serving, may have waited for that.
    pub fn on_archived(&mut self, position: Position, limits: &Limits) -> bool {
        let was_awaited =
            limits.archiving == Archiving::Through || !self.serves() || self.archive.last_awaited().is_some();
        self.archive.on_archived(position, self.whole.then_some(self.applied.sequence));
        was_awaited
    }

    /// The last write that counts toward a joining replica's promotion to serving. With write-behind, that is the last durable one.
    pub(super) fn promotion_limit(&self, limits: &Limits) -> Sequence {
        let waits = matches!(limits.archiving, Archiving::Behind(_)) && !self.serves();
        if waits { self.archive.durable() } else { Sequence(u64::MAX) }
    }
}
