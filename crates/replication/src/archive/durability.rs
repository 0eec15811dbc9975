//! Which of a replica's writes would survive a crash or a power cut, and so how far it may acknowledge (guards D1 and D2 in
//! docs/internals/protocol.md).
//!
//! # Invariants
//!
//! - A write that may be acknowledged is durable, or is in the ring behind an unbroken run of writes that begins at a durable copy.
//! - A confirmation counts only for the copy that its batch was taken from.

use std::collections::VecDeque;

use keyval_types::{Instant, RangeId, Sequence};

use super::queue::{ArchiveQueue, ArchivedUpTo};

/// How far the writes of a replica's copy have come on their way to the disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Durability {
    /// The id of the replica's current copy of the data. The archive's confirmations for an earlier copy do not apply to it.
    copy: u64,
    /// The writes up to here are durable.
    durable: Sequence,
    /// Whether the archive has this copy whole, as of some write. Until then the ring's writes would follow nothing.
    has_base: bool,
    /// Whether the archive has ever been fully up to date with this copy.
    was_up_to_date: bool,
    /// The first write in the ring's next frame.
    unwritten: Option<Sequence>,
    /// The first and the last of the writes that must be durable before they are acknowledged, and are not yet.
    awaited: Option<(Sequence, Sequence)>,
    /// The last write that has changed the records of a cross-range transaction.
    last_ledger_write: Sequence,
    /// The last write of each batch that is not durable yet, and when the batch was flushed.
    unsynced: VecDeque<(Sequence, Instant)>,
}

impl Durability {
    /// The writes up to here are durable.
    #[inline]
    pub fn durable(&self) -> Sequence {
        self.durable
    }

    #[inline]
    pub fn has_base(&self) -> bool {
        self.has_base
    }

    #[inline]
    pub fn was_up_to_date(&self) -> bool {
        self.was_up_to_date
    }

    pub fn last_ledger_write(&self) -> Sequence {
        self.last_ledger_write
    }

    /// The last write that this replica may acknowledge. With `needs_sync`, the ring does not count.
    #[inline]
    pub fn ack_limit(&self, needs_sync: bool) -> Sequence {
        if needs_sync {
            return self.durable;
        }
        match self.awaited.map(|(first, _)| first).into_iter().chain(self.unwritten).min() {
            Some(first) => self.durable.max(Sequence(first.0 - 1)),
            None => Sequence(u64::MAX),
        }
    }

    /// The flush time of the oldest batch that this replica has not synced.
    #[inline]
    pub fn oldest_unsynced(&self) -> Option<Instant> {
        self.unsynced.front().map(|(_, at)| *at)
    }

    /// Like [`Durability::oldest_unsynced`], among the batches with a write after `synced`.
    pub fn unsynced_since(&self, synced: Sequence) -> Option<Instant> {
        self.unsynced.get(self.unsynced.partition_point(|(last, _)| *last <= synced)).map(|(_, at)| *at)
    }

    /// Records that the archive has the writes up to `durable` from an earlier log or process.
    pub fn assume_durable(&mut self, durable: Sequence) {
        self.durable = durable;
        self.has_base = true;
    }

    /// Assigns a new copy id, because the data has changed by other means than a write.
    pub fn begin_copy(&mut self, queue: &mut ArchiveQueue) {
        self.copy = queue.next_copy_id();
        self.durable = Sequence(0);
        self.has_base = false;
        self.was_up_to_date = false;
    }

    /// Starts over for the copy that replaces this one.
    pub fn reset(&mut self, queue: &mut ArchiveQueue) {
        *self = Self::default();
        self.begin_copy(queue);
    }

    /// Records that a write of a shard is in the ring's next frame. With `is_last`, no successor has to acknowledge it.
    #[inline]
    pub fn on_framed(&mut self, sequence: Sequence, shard: RangeId, is_last: bool, queue: &mut ArchiveQueue) {
        if self.unwritten.is_none() {
            self.unwritten = Some(sequence);
            queue.ring.list(shard, is_last);
        }
    }

    /// Takes the first write of the frame that the ring has just written or refused.
    #[inline]
    pub fn take_unwritten(&mut self) -> Option<Sequence> {
        self.unwritten.take()
    }

    /// Keeps the writes from `first` to `last` from being acknowledged until they are durable.
    pub fn await_writes(&mut self, first: Sequence, last: Sequence) {
        self.awaited = Some((self.awaited.map_or(first, |(earlier, _)| earlier.min(first)), last));
    }

    pub fn note_ledger_write(&mut self, sequence: Sequence) {
        self.last_ledger_write = sequence;
    }

    /// Records that the writes up to `sequence` go to the archive now. Returns what the archive will confirm.
    pub fn on_flush(&mut self, sequence: Sequence, is_whole: bool, now: Instant) -> ArchivedUpTo {
        if sequence > self.unsynced.back().map_or(self.durable, |(last, _)| *last) {
            self.unsynced.push_back((sequence, now));
        }
        ArchivedUpTo { copy: self.copy, sequence, is_whole }
    }

    /// Records that the archive has synced up to `position`. `last` is the replica's last write.
    pub fn on_archived(&mut self, position: ArchivedUpTo, last: Sequence) {
        if position.copy != self.copy {
            return;
        }
        self.durable = self.durable.max(position.sequence);
        self.has_base |= position.is_whole;
        self.was_up_to_date |= position.is_whole && last == position.sequence;
        self.awaited.take_if(|(_, last)| *last <= self.durable);
        while self.unsynced.pop_front_if(|(last, _)| *last <= self.durable).is_some() {}
    }
}
