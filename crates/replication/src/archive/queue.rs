//! A store's changes that are not durable yet, and when they are flushed.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_types::{Instant, RangeId, Sequence};

use super::ring::Ring;
use crate::limits::Limits;

/// Flush early at this size, to bound the size of an archive record.
const MAX_BATCH_BYTES: usize = 2 << 20;

/// Whether changes are archived, and whether replies wait for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Archiving {
    /// There is no archive.
    #[default]
    Off,
    /// Write-behind: changes are batched for this long, and replies wait only for the ring.
    Behind(Duration),
    /// Write-through: changes are archived at once, and the reply waits until they are durable.
    Through,
}

impl Archiving {
    /// Write-behind that makes changes durable within `window`. The last third of the window is left for the disk.
    pub fn within(window: Duration) -> Self {
        Self::Behind(window / 3 * 2)
    }

    /// How soon after its reply a write is durable. None without an archive.
    pub fn window(self) -> Option<Duration> {
        match self {
            Self::Off => None,
            Self::Behind(delay) => Some(delay / 2 * 3),
            Self::Through => Some(Duration::ZERO),
        }
    }
}

/// A store's changes that are not durable yet: those still being batched, and those handed to the archive.
#[derive(Clone, Debug, Default)]
pub struct ArchiveQueue {
    /// The writes that the kernel has, or is about to get.
    pub ring: Ring,
    /// The shards that have changed since the last flush.
    changed: Vec<RangeId>,
    /// The ranges that were dropped since the last flush.
    dropped: Vec<RangeId>,
    /// Bytes of changes since the last flush.
    unflushed_bytes: usize,
    /// When the next flush is due.
    due: Option<Instant>,
    /// Whether an acknowledgement waits for the next flush.
    is_awaited: bool,
    /// The batches that the archive has not confirmed, oldest first.
    in_flight: VecDeque<PendingAppend>,
    /// The total size of the `in_flight` batches.
    in_flight_bytes: usize,
    /// The number of key changes so far, and how many of them are durable.
    changes: u64,
    archived_changes: u64,
    /// The number of writes so far, if there is no archive.
    pub volatile_writes: u64,
    /// The number of the last batch handed to the archive.
    last: u64,
    /// The last copy id assigned. A replica gets a new id whenever it discards its data, so that late confirmations are ignored.
    copies: u64,
}

/// A batch of records that was handed to the archive.
#[derive(Clone, Debug)]
struct PendingAppend {
    number: u64,
    bytes: usize,
    /// The number of key changes up to and including these records.
    changes: u64,
    copies: Vec<(RangeId, ArchivedUpTo)>,
    /// The frames of the ring before this position have no later writes than these records.
    ring_position: u64,
}

/// How far an archive record reaches: the id of the replica's copy, and the last write included.
#[derive(Clone, Copy, Debug)]
pub struct ArchivedUpTo {
    pub(super) copy: u64,
    pub(super) sequence: Sequence,
    pub(super) is_whole: bool,
}

impl ArchiveQueue {
    /// Whether the archive is so far behind that writes have to wait for it.
    #[inline]
    pub fn is_full(&self, limits: &Limits) -> bool {
        self.bytes() > limits.unarchived_bytes
    }

    /// The bytes of changes that are not durable yet.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.unflushed_bytes + self.in_flight_bytes
    }

    /// How many key changes the archive does not have yet.
    pub fn changes(&self) -> u64 {
        self.changes - self.archived_changes
    }

    /// How many key changes the archive has synced.
    pub fn archived_changes(&self) -> u64 {
        self.archived_changes
    }

    /// How many bytes of changes have not been handed to the archive yet.
    pub fn unflushed_bytes(&self) -> usize {
        self.unflushed_bytes
    }

    /// When the next flush is due.
    #[inline]
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Counts changes with this many bytes in all for the next flush.
    #[inline]
    pub(super) fn count_changes(&mut self, count: usize, bytes: usize) {
        self.unflushed_bytes += bytes;
        self.changes += count as u64;
    }

    /// Lists a shard for the next flush.
    pub(super) fn list(&mut self, range: RangeId, now: Instant, archiving: Archiving) {
        self.changed.push(range);
        self.schedule(now, archiving);
    }

    pub(super) fn next_copy_id(&mut self) -> u64 {
        self.copies += 1;
        self.copies
    }

    /// Schedules the deletion of a range from the archive.
    pub fn forget(&mut self, range: RangeId, now: Instant, archiving: Archiving) {
        self.dropped.push(range);
        self.schedule(now, archiving);
    }

    fn schedule(&mut self, now: Instant, archiving: Archiving) {
        let Archiving::Behind(window) = archiving else { return self.due = Some(now) };
        if planted::is(Bug::WindowSlides) {
            self.due = None;
        }
        self.due.get_or_insert(now + window);
    }

    /// Makes a pending flush due now.
    pub fn flush_now(&mut self, now: Instant) {
        self.due = self.due.map(|_| now);
    }

    /// Like [`ArchiveQueue::flush_now`], for a write whose acknowledgement waits.
    pub fn flush_awaited(&mut self, now: Instant) {
        self.is_awaited |= self.due.is_some();
        self.flush_now(now);
    }

    /// Whether the batch that is being flushed has such a write.
    pub fn take_awaited(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
    }

    /// If a flush is due, returns the dropped ranges and the changed shards.
    #[inline]
    pub fn take(&mut self, now: Instant) -> Option<(Vec<RangeId>, Vec<RangeId>)> {
        if self.unflushed_bytes < MAX_BATCH_BYTES && self.due.is_none_or(|due| now < due) {
            return None;
        }
        self.due = None;
        // Sorted, so that the store and the archive visit the ranges in memory order.
        self.changed.sort_unstable();
        Some((std::mem::take(&mut self.dropped), std::mem::take(&mut self.changed)))
    }

    /// Records a flushed batch and returns its number. `snapshot_bytes` is the size of its snapshots, which were not counted as changes.
    pub fn record_batch(&mut self, copies: Vec<(RangeId, ArchivedUpTo)>, snapshot_bytes: usize) -> u64 {
        self.last += 1;
        let bytes = std::mem::take(&mut self.unflushed_bytes) + snapshot_bytes;
        self.in_flight_bytes += bytes;
        let ring_position = self.ring.on_flush();
        self.in_flight.push_back(PendingAppend {
            number: self.last,
            bytes,
            changes: self.changes,
            copies,
            ring_position,
        });
        self.last
    }

    /// Marks the batches up to `number` as durable. Returns the positions that they cover.
    pub fn settle(&mut self, number: u64) -> Vec<(RangeId, ArchivedUpTo)> {
        let mut copies = Vec::new();
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.number <= number) {
            self.in_flight_bytes -= batch.bytes;
            self.archived_changes = batch.changes;
            self.ring.free(batch.ring_position);
            copies.extend(batch.copies);
        }
        copies
    }
}
