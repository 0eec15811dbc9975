//! Hands a replica's changes to its archive, except those of ranges whose old keys the archive keeps.

use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::Record;
use keyval_messages::chain::ChangeRef;
use keyval_messages::pool::Pool;
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{RangeId, Sequence};

use super::Replication;
use crate::archive::{ArchivedUpTo, Archiving};
use crate::context::Context;
use crate::dataset::Dataset;
use crate::limits::Limits;
use crate::log::WriteSummary;

impl Replication {
    /// Queues the next entry for the archive.
    #[inline]
    pub(super) fn archive_write(
        &mut self,
        target: Target,
        write: WriteRef<'_>,
        summary: WriteSummary,
        ctx: &mut impl Context,
    ) {
        let Target { range, ending } = target;
        if ctx.env().limits.archiving == Archiving::Off {
            ctx.resources_mut().archive.volatile_writes += u64::from(ending == Ending::Complete);
            return;
        }
        self.archive.push_write(range, write, summary, &mut ctx.resources_mut().archive);
        self.list_range(range, ctx);
        if ending == Ending::Seal {
            // Otherwise the new shards could be recovered from different instants (guard S2).
            if !planted::is(Bug::SealNotDurable) {
                self.archive.await_write(self.log.next_sequence(), ctx);
            }
        } else if (ctx.env().mesh.groups_version() | self.log.head_groups_version()) != 0 {
            self.archive.await_if_moving(&self.membership, &self.log, range, write, ctx);
        }
    }

    /// Queues a change that is no write of the log, such as a record of a full copy.
    pub(super) fn archive_change(&mut self, range: RangeId, change: ChangeRef<'_>, ctx: &mut impl Context) {
        if self.is_archived(range, ctx) {
            self.archive.push_change(range, change, &mut ctx.resources_mut().archive);
            self.list_range(range, ctx);
        }
    }

    /// Lists all ranges for the next flush, because the metadata of the copy has changed.
    pub(super) fn schedule_flush(&mut self, ctx: &mut impl Context) {
        for position in 0..self.ranges().len() {
            let range = self.ranges()[position];
            if self.is_archived(range, ctx) {
                self.list_range(range, ctx);
            }
        }
    }

    /// Whether there is an archive, and that does not keep the range's old keys.
    pub(super) fn is_archived(&self, range: RangeId, ctx: &impl Context) -> bool {
        ctx.env().limits.archiving != Archiving::Off && !self.copy.is_archive_held(range)
    }

    #[inline]
    pub(super) fn list_range(&mut self, range: RangeId, ctx: &mut impl Context) {
        self.archive.list(range, ctx);
        // This joining replica is promoted only once its copy is durable, so flush now. Later writes are flushed on the usual schedule.
        let awaits_promotion = !self.serves() && self.copy.is_whole() && self.upstream.predecessor().is_some();
        if awaits_promotion && !self.archive.was_up_to_date() {
            let now = ctx.instant();
            ctx.resources_mut().archive.flush_now(now);
        }
    }

    /// Archives a whole range again, because the archive has lost it or has its old keys.
    pub fn rearchive(&mut self, dataset: &impl Dataset, range: RangeId, ctx: &mut impl Context) {
        if self.log.is_missing(range) {
            return;
        }
        self.copy.release_archive(range);
        self.archive.begin_copy(&mut ctx.resources_mut().archive);
        self.archive_change(range, ChangeRef::Clear, ctx);
        dataset.keyspace(range).for_each_record(|record| self.archive_change(range, record, ctx));
    }

    /// Appends the records of the ranges that have changed, which are built in `pool`. Returns the last
    /// write that they cover, and the size of the snapshots among them. None if no range has changed.
    pub fn take_archive_records(
        &mut self,
        dataset: &impl Dataset,
        limits: &Limits,
        pool: &mut Pool,
        records: &mut Vec<Record>,
    ) -> Option<(ArchivedUpTo, usize)> {
        self.archive.take_records((&self.membership, &self.log, &self.copy), dataset, limits, pool, records)
    }

    /// Records that the archive has synced this replica's writes up to `position`. Returns whether a client's reply, or this replica's
    /// promotion to serving, may have waited for that.
    pub fn on_archived(&mut self, position: ArchivedUpTo, limits: &Limits) -> bool {
        let was_awaited =
            limits.archiving == Archiving::Through || !self.serves() || self.archive.last_awaited().is_some();
        self.archive.on_archived(position, self.copy.is_whole().then_some(self.applied().sequence));
        was_awaited
    }

    /// Whether the last write can become clean before it is durable on all replicas. The head does not know how far the other archives
    /// are, and the range may restart from any of them (guard G27). While keys move, a write without changes closes that gap.
    pub fn may_commit_before_durable(&self, limits: &Limits) -> bool {
        let last = self.applied().sequence;
        let is_durable = last == Sequence(0) || self.downstream.successor().is_none() && self.archive.durable() >= last;
        matches!(limits.archiving, Archiving::Behind(_)) && !is_durable && self.archive.last_awaited() != Some(last)
    }
}
