//! One replica's changes that the archive does not have yet, and how far the archive has synced its writes.

use std::collections::VecDeque;

use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::pool::Pool;
use keyval_types::{RangeId, Sequence};

use super::queue::{ArchiveQueue, Archiving, Position};
use crate::chain::context::Limits;
use crate::chain::replication::write::WriteSummary;

/// A range is archived as a snapshot once its archived changes exceed this many times its size, and also one chunk.
const SNAPSHOT_FACTOR: usize = 3;

/// Only ranges up to this size are archived as snapshots. A larger one would stall its store.
const MAX_SNAPSHOT_BYTES: usize = 256 << 10;

/// The approximate bytes that a change takes in the archive, on top of its key and value.
const CHANGE_BYTES: usize = 32;

/// The changes to one range that have not been handed to the archive.
#[derive(Clone, Debug, Default)]
pub(in crate::chain::replication) struct RangeArchive {
    /// Whether the range gets a record at the next flush.
    is_listed: bool,
    /// Bytes of all changes since the last snapshot or clear, including the unflushed ones.
    history_bytes: usize,
    changes: Changes,
}

/// Which of a replica's ranges have unflushed changes, and how many of its writes are durable.
#[derive(Clone, Debug, Default)]
pub(in crate::chain::replication) struct ArchiveState {
    /// The ranges that get a record at the next flush.
    pub(super) listed: Vec<RangeId>,
    /// The id of the replica's current copy of the data. The archive's confirmations for an earlier copy do not apply to it.
    copy: u64,
    /// The writes up to here are durable.
    durable: Sequence,
    /// Whether the archive has ever been fully up to date with this copy.
    was_up_to_date: bool,
    /// The seals and the writes of a move that may not be acknowledged before they are durable, and are not yet (guards S2 and K5). In
    /// ascending order.
    awaited: VecDeque<Sequence>,
}

impl RangeArchive {
    pub(super) fn push(&mut self, change: ChangeRef<'_>, queue: &mut ArchiveQueue) {
        if let ChangeRef::Clear = change {
            self.history_bytes = 0;
        }
        self.count(1, change.data_bytes(), queue);
        self.changes.push(change);
    }

    /// Queues the encoded changes of a write. None of them may be a `Clear`.
    #[inline]
    pub(super) fn push_encoded(&mut self, changes: &[u8], summary: WriteSummary, queue: &mut ArchiveQueue) {
        self.count(summary.changes, summary.data_bytes, queue);
        self.changes.push_encoded(changes);
    }

    #[inline]
    fn count(&mut self, changes: usize, data_bytes: usize, queue: &mut ArchiveQueue) {
        let bytes = changes * CHANGE_BYTES + data_bytes;
        self.history_bytes += bytes;
        queue.count_changes(changes, bytes);
    }

    /// Marks the range as listed for the next flush. Returns false if it was listed already.
    #[inline]
    pub(super) fn mark_listed(&mut self) -> bool {
        !std::mem::replace(&mut self.is_listed, true)
    }

    /// Decides whether to archive a snapshot in place of the unflushed changes, and if so discards those and returns the snapshot's size.
    /// That pays for a small range with a long history, which the archive can then drop and need not replay.
    pub(super) fn start_snapshot(&mut self, range: RangeId, keyspace: &Keyspace, limits: &Limits) -> Option<usize> {
        let size = keyspace.data_bytes() + keyspace.record_count() * CHANGE_BYTES;
        let least = (size * SNAPSHOT_FACTOR).max(limits.chunk_bytes);
        // The threshold varies by range, so that equally busy ranges are not all snapshotted at once.
        let most = least + least / 12 * usize::from(range.0 % 4);
        if size > MAX_SNAPSHOT_BYTES || self.history_bytes <= most {
            return None;
        }
        self.changes = Changes::default();
        self.history_bytes = size;
        Some(size)
    }

    /// Ends the range's listing, and moves its changes into `pool`, which the whole batch shares.
    pub(super) fn take(&mut self, pool: &mut Pool) -> Changes {
        self.is_listed = false;
        self.changes.take(pool)
    }
}

impl ArchiveState {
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
    pub fn is_flushed(&self) -> bool {
        self.listed.is_empty()
    }

    pub(super) fn was_up_to_date(&self) -> bool {
        self.was_up_to_date
    }

    /// How far the records of a flush reach, if they have the writes up to `sequence`.
    pub(super) fn position(&self, sequence: Sequence) -> Position {
        Position { copy: self.copy, sequence }
    }

    /// Records that the archive has synced up to `position`. `last` is the replica's last write, if its copy is complete.
    pub(super) fn on_archived(&mut self, position: Position, last: Option<Sequence>) {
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
    pub fn await_write(&mut self, sequence: Sequence) {
        self.awaited.push_back(sequence);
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
}

/// Appends a snapshot: the changes that rebuild a copy from nothing.
pub(super) fn write_snapshot(keyspace: &Keyspace, changes: &mut Changes) {
    changes.push(ChangeRef::Clear);
    keyspace.for_each_record(|change| changes.push(change));
}
