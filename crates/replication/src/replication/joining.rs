//! A joiner's side of a full copy: it retires its data, loads the source's, and keeps what is
//! complete if the copy is interrupted. `downstream::transfer` describes the exchange.

use bytes::Bytes;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{Change, ChangeRef, DataRef, RecordKind, Value};
use keyval_messages::writes::{WriteRef, Writes};
use keyval_types::{RangeId, Stamp};

use super::Replication;
use crate::context::Context;
use crate::dataset::{Dataset, StateMachine};
use crate::downstream::Piece;

/// A new range is archived as one record up to this fraction (1/8) of the archive's queue.
const RECORD_DIVISOR: usize = 8;

/// What one message of a full copy holds.
pub(super) enum PartContents {
    /// A chunk of plain strings, with the range's stamp if the chunk is its last.
    Strings(Vec<(Bytes, Value)>, Option<Stamp>),
    /// The same with records of any data type.
    Records(Vec<Change>, Option<Stamp>),
    /// A piece of a large value.
    Piece(Piece),
    /// The writes after this stamp, which the source has applied while it was sending the copy.
    Writes(Stamp, Writes),
}

impl Replication {
    /// Handles the message with the number `part` of the full copy `streaming`.
    pub(super) fn on_part<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        range: RangeId,
        (streaming, part): (u32, u32),
        contents: PartContents,
        ctx: &mut C,
    ) {
        // A serving replica never discards a write, so it never accepts a full copy (guard G5).
        if self.serves() {
            return;
        }
        if let PartContents::Writes(_, writes) = &contents {
            if !self.log.has_ranges_of(writes) {
                return;
            }
            if part == 0 {
                return self.on_resumption(dataset, range, streaming, ctx);
            }
        }
        if !self.is_next_part(dataset, streaming, part, ctx) {
            return;
        }
        if let Some(rewind) = self.upstream.receiver().and_then(|receiver| receiver.take_rewind()) {
            return match contents {
                PartContents::Writes(previous, writes) => self.collect_writes(dataset, rewind, (previous, writes), ctx),
                _ => self.abandon_partial_copy(dataset, ctx),
            };
        }
        match contents {
            PartContents::Strings(entries, complete) => {
                self.begin_records(dataset, range, ctx);
                for (key, value) in &entries {
                    self.archive_change(range, ChangeRef::Put(key, DataRef::of(&value.data), value.expires_ms), ctx);
                }
                dataset.keyspace_mut(range).put_all(entries);
                self.finish_records(dataset, range, complete, ctx);
            }
            PartContents::Records(records, complete) => {
                self.begin_records(dataset, range, ctx);
                for record in records.iter().map(ChangeRef::from) {
                    dataset.keyspace_mut(range).apply(record);
                    self.archive_change(range, record, ctx);
                }
                self.finish_records(dataset, range, complete, ctx);
            }
            PartContents::Piece(piece) => self.load_piece(dataset, range, piece, ctx),
            PartContents::Writes(previous, writes) => self.load_writes(dataset, previous, &writes, ctx),
        }
    }

    /// Whether this is the next expected message of a full copy. Message 0 of a newer copy starts that copy and retires the existing
    /// data (guard G6).
    fn is_next_part(&mut self, dataset: &mut impl Dataset, streaming: u32, part: u32, ctx: &mut impl Context) -> bool {
        if part == 0 && self.upstream.begin_transfer(streaming) {
            self.drop_partial_copy(dataset, ctx);
            return true;
        }
        let is_next = self.upstream.receiver().is_some_and(|receiver| receiver.expects(streaming, part));
        // This fault is injected at only one message of each copy, so that large copies still finish eventually.
        if is_next && part == 1 && sites::fires(Site::CopyRefused) {
            self.abandon_partial_copy(dataset, ctx);
            return false;
        }
        is_next
    }

    /// Handles the first message of a copy that continues an earlier one at `range`.
    fn on_resumption(&mut self, dataset: &mut impl Dataset, range: RangeId, streaming: u32, ctx: &mut impl Context) {
        if !self.upstream.begin_transfer(streaming) {
            return;
        }
        let position = self.ranges().partition_point(|other| *other < range);
        if self.upstream.receiver().is_some_and(|receiver| receiver.resume(position)) {
            assert!(!self.copy.is_whole(), "{self}: resumes a complete copy");
            self.drop_ranges_from(dataset, position, ctx);
            self.upstream.finish_part(&self.membership, false, ctx);
        } else {
            self.upstream.abandon_transfer(ctx.instant());
            self.drop_partial_copy(dataset, ctx);
            self.send_hello(ctx);
        }
    }

    /// Prepares to apply a chunk of a full copy.
    fn begin_records(&mut self, dataset: &mut impl Dataset, range: RangeId, ctx: &impl Context) {
        if let Some(receiver) = self.upstream.receiver() {
            receiver.discard_pieces();
        }
        dataset.keyspace_mut(range).tick(ctx.instant().seconds());
    }

    /// `complete` is the range's stamp, if the chunk was its last.
    fn finish_records(
        &mut self,
        dataset: &impl Dataset,
        range: RangeId,
        complete: Option<Stamp>,
        ctx: &mut impl Context,
    ) {
        if let Some(stamp) = complete {
            self.log.begin_range_at(range, stamp);
            // The range is indexed while the later ones arrive.
            if !planted::is(Bug::CopyNotIndexed) {
                ctx.reindex(range);
            }
            if self.copy.is_archive_held(range) {
                self.rearchive(dataset, range, ctx);
            }
            if self.copy.replace_old_range(&self.membership, range, ctx) && self.is_archived(range, ctx) {
                self.list_range(range, ctx);
            }
        } else {
            self.archive_large_range(dataset, range, ctx);
        }
        let count = self.ranges().partition_point(|other| *other <= range);
        let is_last = complete.is_some() && count == self.ranges().len();
        match self.upstream.receiver() {
            Some(receiver) if is_last => receiver.forget_kept_ranges(),
            Some(receiver) if complete.is_some() => receiver.keep_ranges(count),
            _ => {}
        }
        if is_last {
            self.copy.drop_old(ctx);
            self.resume_from_ranges();
            self.schedule_flush(ctx);
        }
        self.upstream.finish_part(&self.membership, is_last, ctx);
    }

    fn load_piece(&mut self, dataset: &mut impl Dataset, range: RangeId, piece: Piece, ctx: &mut impl Context) {
        let Some(receiver) = self.upstream.receiver() else { return };
        // A piece out of order is ignored and not confirmed, so the sender eventually restarts the copy.
        if !receiver.add_piece(&piece) {
            return;
        }
        if let Some(expires_ms) = piece.end
            && let Some((key, data)) = receiver.take_value()
        {
            dataset.keyspace_mut(range).tick(ctx.instant().seconds());
            let kind = if piece.is_element { RecordKind::Element } else { RecordKind::String };
            let record = ChangeRef::put(kind, &key, DataRef::Alone(&data), expires_ms);
            dataset.keyspace_mut(range).apply(record);
            self.archive_change(range, record, ctx);
            self.archive_large_range(dataset, range, ctx);
        }
        self.upstream.finish_part(&self.membership, false, ctx);
    }

    /// Begins to archive the range that is arriving, once it is too large for one record.
    fn archive_large_range(&mut self, dataset: &impl Dataset, range: RangeId, ctx: &mut impl Context) {
        let max_bytes = ctx.env().limits.unarchived_bytes / RECORD_DIVISOR;
        if self.copy.is_archive_held(range) && dataset.keyspace(range).data_bytes() > max_bytes {
            self.rearchive(dataset, range, ctx);
        }
    }

    /// Applies the writes that the source has made during the copy.
    fn load_writes<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut C,
    ) {
        let entries = writes.entries_after(previous, self.id().first_range());
        if !self.copy.is_whole() {
            let mut last = previous;
            for (stamp, target, write) in entries {
                let before = std::mem::replace(&mut last, stamp);
                if self.upstream.receiver().is_some_and(|receiver| !receiver.note_streamed(stamp.sequence)) {
                    continue;
                }
                self.load_write(dataset, target.range, write, ctx);
                if self.log.stamp_ranges(before, stamp, target) {
                    self.schedule_flush(ctx);
                }
            }
        } else if previous == self.applied() {
            entries.for_each(|(stamp, target, write)| self.receive_write(dataset, stamp, target, write, ctx));
        }
        self.upstream.finish_part(&self.membership, false, ctx);
    }

    /// Applies changes to a copy that is not at a write of the log yet.
    pub(super) fn load_write<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        range: RangeId,
        write: WriteRef<'_>,
        ctx: &mut C,
    ) {
        dataset.load(range, write, ctx);
        write.changes().for_each(|change| self.archive_change(range, change, ctx));
    }

    /// Handles an empty `Forward` from the source of a bypass.
    pub(super) fn on_source_forward(&mut self, dataset: &mut impl Dataset, previous: Stamp, ctx: &mut impl Context) {
        if self.upstream.finish_bypass(&self.membership, previous == self.applied(), ctx.instant()) {
            if !self.copy.is_whole() {
                self.drop_partial_copy(dataset, ctx);
            }
            self.send_hello(ctx);
        }
    }

    /// Stops receiving a full copy (guard G6). The next `Hello`, within a heartbeat, requests another.
    pub(super) fn abandon_partial_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        // An unfinished rewind has changed nothing.
        if self.upstream.abandon_transfer(ctx.instant()) && !self.copy.is_whole() {
            self.suspend_partial_copy(dataset, ctx);
        }
    }

    /// Keeps a partial copy whose transfer has ended if it can be resumed, and drops it otherwise.
    pub(super) fn suspend_partial_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        if !self.upstream.has_kept_ranges() {
            self.drop_partial_copy(dataset, ctx);
        }
    }

    /// Discards a partly transferred copy (guards G6 and G18).
    pub(super) fn drop_partial_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        if self.copy.is_whole() || !planted::is(Bug::HalfCopyKept) {
            self.retire_copy(dataset, ctx);
        }
    }

    /// Empties the copy for a full copy. If it is complete, it becomes the old copy.
    pub(super) fn retire_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        self.copy.retire(&self.log, ctx.env().limits.archiving);
        self.drop_ranges_from(dataset, 0, ctx);
        self.reset_log(ctx);
    }

    /// Discards this replica's data.
    pub(super) fn drop_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        self.copy.drop_old(ctx);
        self.drop_ranges_from(dataset, 0, ctx);
        self.reset_log(ctx);
    }

    /// Forgets the writes of a copy that is being replaced.
    pub(super) fn reset_log(&mut self, ctx: &mut impl Context) {
        self.copy.reset();
        self.log.reset();
        self.upstream.on_copy_reset();
        self.durability.reset(&mut ctx.resources_mut().archive);
        self.replies.clear(&mut ctx.resources_mut().replies);
    }

    /// Discards the keys of the ranges from the index `first` on, in memory and in the archive,
    /// unless the old copy needs them.
    fn drop_ranges_from(&mut self, dataset: &mut impl Dataset, first: usize, ctx: &mut impl Context) {
        for position in first..self.ranges().len() {
            let range = self.ranges()[position];
            ctx.before_replacement(range, dataset.keyspace(range));
            self.copy.set_aside(range, dataset.keyspace_mut(range));
            ctx.discard(std::mem::take(dataset.keyspace_mut(range)));
            ctx.reindex(range);
            self.log.begin_range_at(range, Stamp::default());
            self.archive_change(range, ChangeRef::Clear, ctx);
        }
    }

    /// Makes the copy whole, and continues the log after the copies of its ranges.
    pub(super) fn resume_from_ranges(&mut self) {
        self.copy.complete(self.log.resume_from_ranges(&self.membership));
    }
}
