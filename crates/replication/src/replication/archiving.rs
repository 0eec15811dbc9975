//! Hands a replica's changes to its archive, except those of ranges whose old keys the archive keeps.

use keyval_messages::archive::Record;
use keyval_messages::chain::ChangeRef;
use keyval_messages::pool::Pool;
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{Instant, RangeId, Stamp};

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
        stamp: Stamp,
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
        if ctx.env().limits.archiving == Archiving::Through {
            let now = ctx.instant();
            return ctx.resources_mut().archive.flush_awaited(now);
        }
        self.protect_write(stamp, target, write, summary, ctx);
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
        if awaits_promotion && !self.durability.was_up_to_date() {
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
        self.durability.begin_copy(&mut ctx.resources_mut().archive);
        self.archive_change(range, ChangeRef::Clear, ctx);
        dataset.keyspace(range).for_each_record(|record| self.archive_change(range, record, ctx));
    }

    /// Appends the records of the ranges that have changed, which are built in `pool`. Returns the last
    /// write that they cover, and the size of the snapshots among them. None if no range has changed.
    pub fn take_archive_records(
        &mut self,
        dataset: &impl Dataset,
        now: Instant,
        limits: &Limits,
        pool: &mut Pool,
        records: &mut Vec<Record>,
    ) -> Option<(ArchivedUpTo, usize)> {
        let parts = (&self.membership, &self.log, &self.copy);
        let snapshot_bytes = self.archive.take_records(parts, dataset, limits, pool, records)?;
        Some((self.durability.on_flush(self.applied().sequence, self.copy.is_whole(), now), snapshot_bytes))
    }

    /// Records that the archive has synced this replica's writes up to `position`.
    pub fn on_archived(&mut self, position: ArchivedUpTo) {
        self.durability.on_archived(position, self.applied().sequence);
    }
}
