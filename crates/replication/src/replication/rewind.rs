//! Rewinds a joiner whose last writes its source does not have, in place of a full copy (guard G35
//! in docs/internals/protocol.md). A deposed head usually has a few such writes.
//!
//! 1. The source does not know the stamp in the joiner's `Hello`, and answers with its `History`.
//! 2. The joiner finds the last write that both logs have, and lists the records that it has
//!    changed since: its `Divergence`.
//! 3. The source begins a transfer. The first message is a `Patch`, with the current state of those
//!    records. The writes that the joiner has missed follow, as they would in a full copy.
//! 4. The joiner collects all that, and applies it in one step.
//!
//! So the joiner's copy is complete at all times, in memory and in the archive, and an interruption
//! only loses the collected messages. A rewind works on records, so it treats the elements of a
//! large collection, intents and receipts like keys. The reply log is sent whole afterwards.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::rewind::{Patch, RewindFrame, RewindMessage};
use keyval_messages::writes::{WriteRef, Writes};
use keyval_types::{RangeId, Stamp};

use super::Replication;
use crate::context::{Context, Peer};
use crate::dataset::StateMachine;
use crate::upstream::PendingRewind;

impl Replication {
    /// Handles a message of a rewind, if it is from the right neighbour in this epoch (guard G4).
    pub fn on_rewind_frame<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        sender: Peer,
        frame: RewindFrame,
        ctx: &mut C,
    ) {
        if frame.epoch != self.epoch() || !self.membership.is_member() {
            return;
        }
        let is_source = !self.serves() && self.upstream.predecessor() == Some(sender);
        let is_joiner = self.downstream.has_joining_successor() && self.downstream.successor() == Some(sender);
        match frame.message {
            RewindMessage::History(epoch_ends) if is_source => {
                let divergence = match self.copy.is_whole() {
                    true => self.log.find_divergence(&epoch_ends, &ctx.env().limits),
                    false => None,
                };
                self.membership.send_rewind(sender.0, RewindMessage::Divergence(divergence.map(Box::new)), ctx);
            }
            RewindMessage::Divergence(divergence) if is_joiner => {
                let (downstream, source) = self.as_source();
                downstream.on_divergence(&source, dataset, divergence, ctx);
            }
            RewindMessage::Patch(patch) if is_source => self.on_patch(dataset, *patch, ctx),
            RewindMessage::Declined(streaming) => self.downstream.on_declined(sender, streaming, ctx),
            _ => {}
        }
    }

    fn on_patch<C: Context>(&mut self, dataset: &mut impl StateMachine<C>, patch: Patch, ctx: &mut C) {
        let fits = self.copy.is_whole()
            && self.applied() == patch.applied
            && patch.stamps.len() == self.ranges().len()
            && patch.ranges.iter().all(|(range, _)| self.log.has_range(*range));
        if !self.upstream.begin_transfer(patch.streaming) {
            return;
        }
        if !fits {
            self.abandon_partial_copy(dataset, ctx);
            return self.send_hello(ctx);
        }
        let rewind = PendingRewind { last: patch.common, batches: Vec::new(), patch };
        self.continue_rewind(dataset, Box::new(rewind), ctx);
    }

    /// Adds a batch of the missed writes to a rewind.
    pub(super) fn collect_writes<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        mut rewind: Box<PendingRewind>,
        (previous, writes): (Stamp, Writes),
        ctx: &mut C,
    ) {
        if previous != rewind.last {
            return self.abandon_partial_copy(dataset, ctx);
        }
        rewind.last = writes.iter_after(previous).last().map_or(previous, |(stamp, _)| stamp);
        rewind.batches.push((previous, writes));
        self.continue_rewind(dataset, rewind, ctx);
    }

    /// Confirms the latest message of a rewind, and applies the rewind if it has all its writes.
    fn continue_rewind<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        rewind: Box<PendingRewind>,
        ctx: &mut C,
    ) {
        let is_complete = rewind.last >= rewind.patch.until;
        if is_complete {
            self.apply_rewind(dataset, &rewind, ctx);
        } else if let Some(receiver) = self.upstream.receiver() {
            receiver.keep_rewind(rewind);
        }
        self.upstream.finish_part(&self.membership, is_complete, ctx);
    }

    /// Takes the copy from this replica's last write to the source's.
    ///
    /// The patched records are deleted first, and put last. In between, the copy has only records
    /// that the source has had at that write, like a partial copy. So the tombstones of two
    /// histories never meet in one collection.
    fn apply_rewind<C: Context>(&mut self, dataset: &mut impl StateMachine<C>, rewind: &PendingRewind, ctx: &mut C) {
        let PendingRewind { patch, batches, .. } = rewind;
        assert_eq!(self.applied(), patch.applied, "{self}: has changed during a rewind");
        self.reset_log(ctx);
        for range in self.ranges() {
            let keyspace = dataset.keyspace_mut(*range);
            keyspace.tick(ctx.instant().seconds());
            keyspace.note_write(patch.until.sequence);
        }
        let patched = || {
            let ranges = patch.ranges.iter().filter(|_| !planted::is(Bug::PatchIgnored));
            ranges.flat_map(|(range, changes)| changes.iter().map(move |change| (*range, ChangeRef::from(change))))
        };
        for (range, change) in patched() {
            let deletion = match change.key() {
                None => ChangeRef::Clear,
                Some(key) if change.is_element() => ChangeRef::DeleteElement(key),
                Some(key) => ChangeRef::Delete(key),
            };
            self.patch_record(dataset, range, deletion, ctx);
        }
        let id = self.id();
        let mut missed =
            batches.iter().flat_map(|(previous, writes)| writes.entries_after(*previous, id.first_range())).peekable();
        while let Some((_, target, write)) = missed.next_if(|(stamp, ..)| *stamp <= patch.until) {
            self.load_write(dataset, target.range, write, ctx);
        }
        for (range, change) in patched().filter(|(_, change)| change.key().is_some()) {
            self.patch_record(dataset, range, change, ctx);
        }
        for (range, stamp) in self.ranges().to_vec().into_iter().zip(&patch.stamps) {
            self.log.begin_range_at(range, *stamp);
        }
        self.resume_from_ranges();
        self.schedule_flush(ctx);
        missed.for_each(|(stamp, target, write)| self.receive_write(dataset, stamp, target, write, ctx));
    }

    fn patch_record<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        range: RangeId,
        change: ChangeRef<'_>,
        ctx: &mut C,
    ) {
        // This `Clear` is no flush that an operator could undo.
        if let ChangeRef::Clear = change {
            ctx.before_replacement(range, dataset.keyspace(range));
            ctx.discard(std::mem::take(dataset.keyspace_mut(range)));
            ctx.reindex(range);
            return self.archive_change(range, change, ctx);
        }
        self.load_write(dataset, range, WriteRef::One(change), ctx);
    }
}
