//! One range's changes that have not been handed to the archive.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::pool::Pool;
use keyval_types::RangeId;

use super::queue::ArchiveQueue;
use crate::limits::Limits;
use crate::log::WriteSummary;

/// A range is archived as a snapshot once its archived changes exceed this many times its size, and also one chunk.
const SNAPSHOT_FACTOR: usize = 3;

/// Only ranges up to this size are archived as snapshots. A larger one would stall its store.
const MAX_SNAPSHOT_BYTES: usize = 256 << 10;

/// The approximate bytes that a change takes in the archive, on top of its key and value.
const CHANGE_BYTES: usize = 32;

/// The changes to one range that have not been handed to the archive.
#[derive(Clone, Debug, Default)]
pub(super) struct RangeArchive {
    /// Whether the range gets a record at the next flush.
    is_listed: bool,
    /// Bytes of all changes since the last snapshot or clear, including the unflushed ones.
    history_bytes: usize,
    changes: Changes,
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

/// Appends a snapshot: the changes that rebuild a copy from nothing.
pub(super) fn write_snapshot(keyspace: &Keyspace, changes: &mut Changes) {
    changes.push(ChangeRef::Clear);
    keyspace.for_each_record(|change| changes.push(change));
}
