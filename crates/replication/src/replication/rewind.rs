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

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::collections::dropped_by;
use keyval_messages::rewind::{ChangedRecords, Divergence, Patch, RewindFrame, RewindMessage};
use keyval_messages::writes::{WriteRef, Writes};
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, RangeId, Stamp};

use super::{ENTRY_BYTES, stall_timeout};
use crate::chain::context::{Context, Limits};
use crate::chain::replication::dataset::discard;
use crate::chain::replication::{Dataset, Replication, apply_changes};
use crate::store::Effect;

/// The most bytes of a patch, which is built and sent in one step. Beyond them a full copy is made.
fn max_patch_bytes(limits: &Limits) -> usize {
    limits.streaming_bytes / 4
}

/// A source's wait for the divergence of its joiner.
#[derive(Clone, Copy, Debug)]
pub(in crate::chain::replication) struct DivergenceRequest {
    since: Instant,
    /// The answer may be long, so it is not requested again for each repeated `Hello`.
    repeat_at: Instant,
}

/// The messages of a rewind that a joiner has received so far.
#[derive(Clone, Debug)]
pub(super) struct PendingRewind {
    patch: Patch,
    /// The batches of missed writes, each with the stamp that it follows.
    batches: Vec<(Stamp, Writes)>,
    /// The last write in `batches`.
    last: Stamp,
}

impl Replication {
    /// Whether a copy that ends with this write has left this log at a point that the backlog may
    /// still reach.
    pub fn is_divergent(&self, applied: Stamp) -> bool {
        !self.backlog.knows(applied) && applied > self.backlog.base() && applied.sequence.0 > 0
    }

    /// Asks a joiner where its log parts from this one. Returns false if it cannot be rewound.
    pub(in crate::chain::replication) fn ask_for_divergence(
        &mut self,
        applied: Stamp,
        refused: u32,
        ctx: &mut Context,
    ) -> bool {
        if !self.is_divergent(applied) || self.gate.is_closed() || planted::is(Bug::NeverRewound) {
            return false;
        }
        let Some(successor) = &mut self.successor else { return false };
        if successor.is_synced || successor.transfer.is_healthy(refused, ctx) {
            return false;
        }
        successor.transfer.cancel(ctx);
        let now = ctx.instant();
        let timing = ctx.shared.mesh.timing();
        let request = successor.divergence_request.get_or_insert(DivergenceRequest { since: now, repeat_at: now });
        if now >= request.since + stall_timeout(timing) {
            return false;
        }
        if now >= request.repeat_at {
            request.repeat_at = now + timing.failure_timeout;
            let to = successor.node;
            self.send_rewind(to, RewindMessage::History(self.backlog.epoch_ends()), ctx);
        }
        true
    }

    pub(super) fn send_rewind(&self, to: NodeId, message: RewindMessage, ctx: &mut Context) {
        ctx.effects.push(Effect::SendRewind { to, frame: RewindFrame { shard: self.id, epoch: self.epoch, message } });
    }

    /// Handles a message of a rewind, if it is from the right neighbour in this epoch (guard G4).
    pub fn on_rewind_frame(
        &mut self,
        dataset: &mut impl Dataset,
        sender: (NodeId, Incarnation),
        frame: RewindFrame,
        ctx: &mut Context,
    ) {
        if frame.epoch != self.epoch || self.role.is_none() {
            return;
        }
        let is_source =
            !self.serves() && self.predecessor.as_ref().is_some_and(|it| (it.node, it.incarnation) == sender);
        let is_joiner = self.successor.as_ref().is_some_and(|it| !it.serves && (it.node, it.incarnation) == sender);
        match frame.message {
            RewindMessage::History(epoch_ends) if is_source => {
                let divergence = self.find_divergence(&epoch_ends, &ctx.shared.limits);
                self.send_rewind(sender.0, RewindMessage::Divergence(divergence.map(Box::new)), ctx);
            }
            RewindMessage::Divergence(divergence) if is_joiner => self.on_divergence(dataset, divergence, ctx),
            RewindMessage::Patch(patch) if is_source => self.on_patch(dataset, *patch, ctx),
            RewindMessage::Declined(streaming) => self.on_declined(sender, streaming, ctx),
            _ => {}
        }
    }

    /// What this joiner has changed since its last write that the source has too.
    fn find_divergence(&self, source_ends: &[Stamp], limits: &Limits) -> Option<Divergence> {
        if !self.whole {
            return None;
        }
        // An epoch has one head, so of two logs with writes of that epoch, one continues the other.
        let common = self.backlog.epoch_ends().into_iter().rev().find_map(|own| {
            let source = source_ends.iter().find(|source| source.epoch == own.epoch)?;
            Some(own.min(*source))
        })?;
        // A copy from the archive has no backlog, but the stamps tell which ranges have changed.
        let unlisted = self.ranges.iter().filter(|(_, log)| log.kept_after.sequence > common.sequence);
        let mut whole: BTreeSet<RangeId> = unlisted.map(|(range, _)| range).collect();
        let mut listed: BTreeMap<RangeId, [BTreeSet<&[u8]>; 2]> = BTreeMap::new();
        let mut bytes = 0;
        for (_, target, write) in self.backlog.entries_after(common.sequence) {
            for change in write.changes() {
                let Some(key) = change.key() else {
                    whole.insert(target.range);
                    continue;
                };
                let [keys, elements] = listed.entry(target.range).or_default();
                let names = if change.is_element() { elements } else { keys };
                if names.insert(key) {
                    bytes += key.len() + ENTRY_BYTES;
                }
                if bytes > max_patch_bytes(limits) {
                    return None;
                }
            }
        }
        let mut ranges: Vec<_> = whole.iter().map(|range| (*range, ChangedRecords::All)).collect();
        for (range, names) in listed.into_iter().filter(|(range, _)| !whole.contains(range)) {
            let [keys, elements] = names.map(|names| names.into_iter().map(Bytes::copy_from_slice).collect());
            ranges.push((range, ChangedRecords::Listed { keys, elements }));
        }
        Some(Divergence { applied: self.applied, common, ranges })
    }

    /// Sends the joiner its patch, or else starts a full copy.
    fn on_divergence(&mut self, dataset: &impl Dataset, divergence: Option<Box<Divergence>>, ctx: &mut Context) {
        let Some(successor) = &self.successor else { return };
        let has_moved_on = successor.is_synced || successor.transfer.is_active() || successor.transfer.may_drop_copy();
        if successor.divergence_request.is_none() || has_moved_on || self.gate.is_closed() {
            return;
        }
        let limits = ctx.shared.limits;
        let Some(divergence) = divergence.filter(|it| {
            self.is_divergent(it.applied)
                && self.backlog.knows(it.common)
                && self.backlog.bytes_after(it.common.sequence) <= limits.streaming_bytes
                && !self.prefers_full_copy(dataset, it.common, ctx)
                && it.ranges.iter().all(|(range, _)| self.ranges.get(*range).is_some())
        }) else {
            return self.restart_transfer(ctx);
        };
        // A long script has some of the records. The joiner's next `Hello` repeats the exchange.
        if divergence.ranges.iter().any(|(range, _)| dataset.is_lent(*range)) {
            return;
        }
        let mut room = max_patch_bytes(&limits);
        let mut ranges = Vec::new();
        for (range, changed) in &divergence.ranges {
            match read_records(dataset.keyspace(*range), changed, &mut room) {
                Some(changes) => ranges.push((*range, changes)),
                None => return self.restart_transfer(ctx),
            }
        }
        self.send_patch(&divergence, ranges, ctx);
    }

    fn send_patch(&mut self, divergence: &Divergence, ranges: Vec<(RangeId, Vec<Change>)>, ctx: &mut Context) {
        let Divergence { applied, common, .. } = *divergence;
        let Some(share) = self.prepare_transfer(ctx) else { return };
        let Some(successor) = &mut self.successor else { return };
        successor.divergence_request = None;
        let streaming = successor.transfer.start_rewind(share, common, &self.backlog, self.ranges.len(), ctx);
        let to = successor.node;
        let transfers = &mut ctx.shared.transfers;
        transfers.writes_repaired += self.applied.sequence.0 - common.sequence.0;
        for change in ranges.iter().flat_map(|(_, changes)| changes) {
            transfers.entries_streamed += 1;
            transfers.bytes_streamed += ChangeRef::from(change).data_bytes() as u64;
        }
        let stamps = self.ranges.values().iter().map(|log| log.stamp).collect();
        let patch = Patch { streaming, applied, common, until: self.applied, stamps, ranges };
        self.send_rewind(to, RewindMessage::Patch(Box::new(patch)), ctx);
    }

    fn on_patch(&mut self, dataset: &mut impl Dataset, patch: Patch, ctx: &mut Context) {
        let fits = self.whole
            && self.applied == patch.applied
            && patch.stamps.len() == self.ranges.len()
            && patch.ranges.iter().all(|(range, _)| self.ranges.get(*range).is_some());
        let Some(predecessor) = self.predecessor.as_mut().filter(|it| patch.streaming > it.transfer.number()) else {
            return;
        };
        predecessor.is_synced = false;
        predecessor.transfer.start(patch.streaming);
        if !fits {
            self.abandon_partial_copy(dataset, ctx);
            return self.send_hello(ctx);
        }
        let rewind = PendingRewind { last: patch.common, batches: Vec::new(), patch };
        self.continue_rewind(dataset, Box::new(rewind), ctx);
    }

    /// Adds a batch of the missed writes to a rewind.
    pub(super) fn collect_writes(
        &mut self,
        dataset: &mut impl Dataset,
        mut rewind: Box<PendingRewind>,
        (previous, writes): (Stamp, Writes),
        ctx: &mut Context,
    ) {
        if previous != rewind.last {
            return self.abandon_partial_copy(dataset, ctx);
        }
        rewind.last = writes.iter_after(previous).last().map_or(previous, |(stamp, _)| stamp);
        rewind.batches.push((previous, writes));
        self.continue_rewind(dataset, rewind, ctx);
    }

    /// Confirms the latest message of a rewind, and applies the rewind if it has all its writes.
    fn continue_rewind(&mut self, dataset: &mut impl Dataset, rewind: Box<PendingRewind>, ctx: &mut Context) {
        let is_complete = rewind.last >= rewind.patch.until;
        if is_complete {
            self.apply_rewind(dataset, &rewind, ctx);
        } else if let Some(predecessor) = &mut self.predecessor {
            predecessor.transfer.rewind = Some(rewind);
        }
        self.finish_part(is_complete, ctx);
    }

    /// Takes the copy from this replica's last write to the source's.
    ///
    /// The patched records are deleted first, and put last. In between, the copy has only records
    /// that the source has had at that write, like a partial copy. So the tombstones of two
    /// histories never meet in one collection.
    fn apply_rewind(&mut self, dataset: &mut impl Dataset, rewind: &PendingRewind, ctx: &mut Context) {
        let PendingRewind { patch, batches, .. } = rewind;
        assert_eq!(self.applied, patch.applied, "{}: has changed during a rewind: {}", self.id, self.describe());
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
        let id = self.id;
        let mut missed =
            batches.iter().flat_map(|(previous, writes)| writes.entries_after(*previous, id.first_range())).peekable();
        while let Some((_, target, write)) = missed.next_if(|(stamp, ..)| *stamp <= patch.until) {
            self.load_write(dataset, target.range, write, ctx);
        }
        for (range, change) in patched().filter(|(_, change)| change.key().is_some()) {
            self.patch_record(dataset, range, change, ctx);
        }
        for (log, stamp) in self.ranges.values_mut().iter_mut().zip(&patch.stamps) {
            log.begin_at(*stamp);
        }
        self.resume_from_ranges();
        self.schedule_flush(ctx);
        missed.for_each(|(stamp, target, write)| self.receive_write(dataset, stamp, target, write, ctx));
    }

    fn patch_record(&mut self, dataset: &mut impl Dataset, range: RangeId, change: ChangeRef<'_>, ctx: &mut Context) {
        // This `Clear` is no flush that an operator could undo.
        if let ChangeRef::Clear = change {
            ctx.before_replacement(range, dataset.keyspace(range));
            discard(dataset.keyspace_mut(range), ctx);
            ctx.shared.indexes.reset(range);
            return self.archive_change(range, change, ctx);
        }
        self.load_write(dataset, range, WriteRef::One(change), ctx);
    }

    /// Applies changes to a copy that is not at a write of the log yet.
    pub(super) fn load_write(
        &mut self,
        dataset: &mut impl Dataset,
        range: RangeId,
        write: WriteRef<'_>,
        ctx: &mut Context,
    ) {
        apply_changes(range, dataset.keyspace_mut(range), write, ctx);
        ctx.shared.indexes.note_write(range, write);
        write.changes().for_each(|change| self.archive_change(range, change, ctx));
    }
}

/// The changes that give these records their current state. Their size is taken from `room`, and
/// None is returned if they exceed it.
fn read_records(keyspace: &Keyspace, changed: &ChangedRecords, room: &mut usize) -> Option<Vec<Change>> {
    let ChangedRecords::Listed { keys, elements } = changed else {
        *room = room.checked_sub(keyspace.data_bytes() + keyspace.record_count() * ENTRY_BYTES)?;
        let mut changes = vec![Change::Clear];
        keyspace.for_each_record(|record| changes.push(record.to_change()));
        return Some(changes);
    };
    let keys = keys.iter().map(|key| keyspace.key_record(key));
    let records = keys.chain(elements.iter().map(|key| keyspace.element_record(key)));
    let mut changes = Vec::new();
    for record in records {
        *room = room.checked_sub(record.data_bytes() + ENTRY_BYTES)?;
        changes.push(record.to_change());
        // A collection that the joiner has dropped is sent whole.
        for put in dropped_by(record).into_iter().flat_map(|serial| keyspace.collection_records(serial)) {
            *room = room.checked_sub(ChangeRef::from(&put).data_bytes() + ENTRY_BYTES)?;
            changes.push(put);
        }
    }
    Some(changes)
}
