//! Feeds the archive: collects every change of a store's replicas in order, and hands them over in batches.
//!
//! The archive mirrors each replica. A record holds all changes since the previous record, and the replica's resulting state. A copy that is
//! loaded after a restart is therefore treated like that of a returning replica: it is compared with its chain, receives the writes that it
//! missed, and is read only once it serves.
//!
//! With `Behind`, writes wait for the archive only if it lags by more than [`Limits::unarchived_bytes`]; none is ever skipped. With `Through`,
//! a replica acknowledges only what its archive has, so a write is durable on all serving replicas before the reply. In both modes a joiner
//! is promoted only once its archive has its copy, because that data was acknowledged long ago and the joiner may soon be its only replica.
//! Clients do not wait for that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::chain::{Context, Limits, RangeReplica};
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::ownership::Chain;
use keyval_messages::ownership::{MemberState, Replica};
use keyval_messages::pool::Pool;
use keyval_messages::writes::WriteRef;
use keyval_types::{Epoch, Instant, RangeId, Sequence, Stamp, prefetch};

/// Flush early at this size, to bound the size of an archive record.
const MAX_BATCH_BYTES: usize = 2 << 20;

/// A range is archived as a snapshot once its archived changes exceed this many times its size, and also one chunk.
const SNAPSHOT_FACTOR: usize = 3;

/// Only ranges up to this size are archived as snapshots. A larger one would stall its store.
const MAX_SNAPSHOT_BYTES: usize = 256 << 10;

/// The approximate bytes that a change takes in the archive, on top of its key and value.
const CHANGE_BYTES: usize = 32;

/// Whether changes are archived, and whether replies wait for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Archiving {
    /// There is no archive.
    #[default]
    Off,
    /// Write-behind: changes are batched for this long, and replies do not wait.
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
            Self::Behind(unflushed_bytes) => Some(unflushed_bytes / 2 * 3),
            Self::Through => Some(Duration::ZERO),
        }
    }
}

/// A store's changes that are not durable yet: those still being batched, and those handed to the archive.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveQueue {
    /// The ranges that have changed since the last flush.
    changed: Vec<RangeId>,
    /// The ranges that were dropped since the last flush.
    dropped: Vec<RangeId>,
    /// Bytes of changes since the last flush.
    unflushed_bytes: usize,
    /// When the next flush is due.
    due: Option<Instant>,
    /// Whether an acknowledgement waits for the next flush, although the archive is write-behind.
    is_awaited: bool,
    /// The batches that the archive has not confirmed, oldest first.
    in_flight: VecDeque<Batch>,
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
struct Batch {
    number: u64,
    bytes: usize,
    /// The number of key changes up to and including these records.
    changes: u64,
    copies: Vec<(RangeId, Position)>,
}

/// How far an archive record reaches: the id of the replica's copy, and the last write included.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    copy: u64,
    sequence: Sequence,
}

/// One replica's unflushed changes, and how many of its writes are durable.
#[derive(Clone, Debug, Default)]
pub(super) struct ArchiveState {
    changes: Changes,
    /// The writes after this sequence number follow `changes`. They are read from the backlog at the flush, because also copying each one
    /// here would cost another cache miss per write.
    unflushed_after: Option<Sequence>,
    /// Bytes of all changes since the last snapshot or clear, including the unflushed ones.
    history_bytes: usize,
    /// Whether the range is listed for the next flush.
    is_listed: bool,
    /// The id of the replica's current copy of the data. The archive's confirmations for an earlier copy do not apply to it.
    copy: u64,
    /// The writes up to here are durable.
    durable: Sequence,
    /// Whether the archive has ever been fully up to date with this copy.
    was_up_to_date: bool,
}

impl ArchiveQueue {
    /// Whether the archive is so far behind that writes have to wait for it.
    pub fn is_full(&self, limits: &Limits) -> bool {
        self.bytes() > limits.unarchived_bytes
    }

    /// The bytes of changes that are not durable yet.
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
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Schedules the deletion of a range from the archive.
    pub fn forget(&mut self, range: RangeId, now: Instant, limits: &Limits) {
        self.dropped.push(range);
        self.schedule(now, limits);
    }

    fn schedule(&mut self, now: Instant, limits: &Limits) {
        let Archiving::Behind(window) = limits.archiving else { return self.due = Some(now) };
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
        self.is_awaited = true;
        self.flush_now(now);
    }

    /// Whether the batch that is being flushed has such a write.
    pub fn take_awaited(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
    }

    /// If a flush is due, returns the dropped ranges and the changed ranges.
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
    pub fn record_batch(&mut self, copies: Vec<(RangeId, Position)>, snapshot_bytes: usize) -> u64 {
        self.last += 1;
        let bytes = std::mem::take(&mut self.unflushed_bytes) + snapshot_bytes;
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(Batch { number: self.last, bytes, changes: self.changes, copies });
        self.last
    }

    /// Marks the batches up to `number` as durable. Returns the positions that they cover.
    pub fn settle(&mut self, number: u64) -> Vec<(RangeId, Position)> {
        let mut copies = Vec::new();
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.number <= number) {
            self.in_flight_bytes -= batch.bytes;
            self.archived_changes = batch.changes;
            copies.extend(batch.copies);
        }
        copies
    }
}

impl RangeReplica {
    /// A replica loaded from the archive at startup. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) -> Self {
        let mut replica = Self::new(range);
        // Start one epoch earlier, so that `adopt` processes the archived epoch again and finds that this restarted node is no member.
        let (epoch, generation) = (Epoch(archived.epoch.0.saturating_sub(1)), archived.generation);
        replica.replace_chain(Arc::new(Chain { epoch, generation, ..Chain::clone(&replica.chain) }));
        replica.install(archived, keyspace);
        replica.archive.durable = archived.applied.sequence;
        replica
    }

    /// Takes another node's archived copy of a range that has lost all serving replicas, unless the local copy is at least as new. It is
    /// then treated like a copy from this node's own archive.
    pub fn install_shared_copy(&mut self, archived: ArchivedCopy, keyspace: Keyspace, ctx: &mut Context) {
        if self.serves() || self.whole && archived.applied <= self.applied {
            return;
        }
        self.drop_copy(ctx);
        // Messages of a full copy from the failed predecessor may still be in flight. They belong to the dropped copy, and must be
        // ignored.
        self.predecessor = None;
        self.install(archived, keyspace);
        self.retain_in(self.epoch);
        self.rearchive(ctx);
    }

    /// Installs a copy that was loaded from an archive.
    fn install(&mut self, archived: ArchivedCopy, keyspace: Keyspace) {
        self.keyspace = keyspace;
        self.whole = true;
        self.applied = archived.applied;
        self.backlog.begin_after(archived.applied);
        self.dirty.note_all(archived.applied.sequence);
        self.is_from_archive = true;
    }

    /// Starts archiving a new replica. Clears any older copy that the archive may still have.
    pub fn start_archiving(&mut self, ctx: &mut Context) {
        self.begin_copy(ctx);
        self.archive_change(ChangeRef::Clear, ctx);
    }

    /// Applies a change to the keyspace and queues it for the archive.
    pub(super) fn apply(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        self.keyspace.apply(change);
        self.archive_change(change, ctx);
    }

    pub(super) fn archive_change(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        if ctx.shared.limits.archiving == Archiving::Off {
            return;
        }
        if let ChangeRef::Clear = change {
            (self.archive.history_bytes, self.archive.unflushed_after) = (0, None);
        }
        self.copy_unflushed();
        self.count_unflushed(change, ctx);
        self.archive.changes.push(change);
        self.schedule_flush(ctx);
    }

    /// Queues the next write for the archive. The caller adds the same write to the backlog afterwards.
    pub(super) fn archive_write(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        if ctx.shared.limits.archiving == Archiving::Off {
            ctx.shared.archive.volatile_writes += 1;
            return;
        }
        if write.is_out_of_line() || write.changes().any(|change| matches!(change, ChangeRef::Clear)) {
            // Needed even for a write without changes: `Backlog::changes_after` cannot read past a write that is stored out of line.
            self.copy_unflushed();
            write.changes().for_each(|change| self.archive_change(change, ctx));
        } else {
            self.archive.unflushed_after.get_or_insert(self.applied.sequence);
            write.changes().for_each(|change| self.count_unflushed(change, ctx));
        }
        self.schedule_flush(ctx);
        self.await_if_moving(write, ctx);
    }

    fn count_unflushed(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        let bytes = CHANGE_BYTES + change.data_bytes();
        self.archive.history_bytes += bytes;
        ctx.shared.archive.unflushed_bytes += bytes;
        ctx.shared.archive.changes += 1;
    }

    /// The writes after this sequence number must stay in the backlog until they are flushed.
    pub(super) fn unflushed_after(&self) -> Option<Sequence> {
        self.archive.unflushed_after
    }

    /// Copies the unflushed writes out of the backlog, before another change is queued after them or the backlog drops them.
    pub(super) fn copy_unflushed(&mut self) {
        if let Some(after) = self.archive.unflushed_after.take() {
            self.backlog.changes_after(after, |some| self.archive.changes.push_encoded(some));
        }
    }

    /// Lists the range for the next flush, because its keys or its metadata have changed.
    pub(super) fn schedule_flush(&mut self, ctx: &mut Context) {
        if ctx.shared.limits.archiving == Archiving::Off {
            return;
        }
        if !std::mem::replace(&mut self.archive.is_listed, true) {
            ctx.shared.archive.changed.push(self.range);
            ctx.shared.archive.schedule(ctx.now.instant, &ctx.shared.limits);
        }
        // This joining replica is promoted only once its copy is durable, so flush now. Later writes are flushed on the usual schedule.
        if self.whole && self.predecessor.is_some() && !self.serves() && !self.archive.was_up_to_date {
            ctx.shared.archive.flush_now(ctx.now.instant);
        }
    }

    /// Assigns a new copy id, so that the archive's confirmations for the dropped data are ignored.
    pub(super) fn begin_copy(&mut self, ctx: &mut Context) {
        ctx.shared.archive.copies += 1;
        self.archive.copy = ctx.shared.archive.copies;
        (self.archive.durable, self.archive.was_up_to_date) = (Sequence(0), false);
    }

    /// Archives the whole copy again, because the archive has lost it.
    pub fn rearchive(&mut self, ctx: &mut Context) {
        self.begin_copy(ctx);
        let mut all = Changes::default();
        self.write_snapshot(&mut all);
        all.iter().for_each(|change| self.archive_change((&change).into(), ctx));
    }

    /// Deletes the range from the archive, because this node drops it.
    pub(super) fn forget_archived(&self, ctx: &mut Context) {
        if ctx.shared.limits.archiving != Archiving::Off {
            ctx.shared.archive.forget(self.range, ctx.now.instant, &ctx.shared.limits);
        }
    }

    /// Decides whether to archive a snapshot in place of the unflushed changes, and if so discards those and returns the snapshot's size.
    /// That pays for a small range with a long history, which the archive can then drop and need not replay.
    fn start_snapshot(&mut self, limits: &Limits) -> Option<usize> {
        let size = self.keyspace.data_bytes() + self.keyspace.record_count() * CHANGE_BYTES;
        let least = (size * SNAPSHOT_FACTOR).max(limits.chunk_bytes);
        // The threshold varies by range, so that equally busy ranges are not all snapshotted at once.
        let most = least + least / 12 * usize::from(self.range.0 % 4);
        if size > MAX_SNAPSHOT_BYTES || self.archive.history_bytes <= most || self.is_lent() {
            return None;
        }
        (self.archive.changes, self.archive.unflushed_after, self.archive.history_bytes) =
            (Changes::default(), None, size);
        Some(size)
    }

    /// Appends a snapshot: the changes that rebuild this copy from nothing.
    fn write_snapshot(&self, changes: &mut Changes) {
        changes.push(ChangeRef::Clear);
        self.keyspace.for_each_record(|change| changes.push(change));
    }

    /// Prefetches the backlog's newest segment header, ahead of a flush.
    pub fn prefetch_backlog(&self) {
        self.backlog.prefetch();
    }

    /// Prefetches the unflushed writes into the CPU cache. Call it after `prefetch_backlog`.
    pub fn prefetch_unflushed(&self) {
        self.archive.unflushed_after.into_iter().for_each(|after| self.backlog.prefetch_after(after));
    }

    /// Builds this replica's archive record in `pool`, which the whole batch shares. Also returns the last write that the record
    /// covers, and the size of the snapshot if it is one.
    pub fn take_archive_record(&mut self, limits: &Limits, pool: &mut Pool) -> (Record, Position, usize) {
        self.archive.is_listed = false;
        let copy = ArchivedCopy {
            epoch: self.epoch,
            generation: self.chain.generation,
            applied: self.applied,
            whole: self.whole,
        };
        let snapshot_bytes = self.start_snapshot(limits);
        let changes = match self.archive.unflushed_after.take_if(|_| self.archive.changes.is_empty()) {
            None if snapshot_bytes.is_some() => Changes::build_in(pool, |all| self.write_snapshot(all)),
            Some(after) => {
                Changes::build_in(pool, |all| self.backlog.changes_after(after, |some| all.push_encoded(some)))
            }
            None => {
                self.copy_unflushed();
                self.archive.changes.take(pool)
            }
        };
        let record = Record { range: self.range, copy: Some(copy), changes };
        (record, Position { copy: self.archive.copy, sequence: self.applied.sequence }, snapshot_bytes.unwrap_or(0))
    }

    /// Prefetches the fields that `on_archived` uses into the CPU cache.
    pub fn prefetch_durable(&self) {
        prefetch::value(&self.archive.durable);
        prefetch::value(&self.applied);
        prefetch::value(&self.role);
    }

    /// Records that the archive has synced this replica's writes up to `position`.
    pub fn on_archived(&mut self, position: Position) {
        if position.copy == self.archive.copy {
            self.archive.durable = self.archive.durable.max(position.sequence);
            self.archive.was_up_to_date |= self.whole && position.sequence == self.applied.sequence;
            self.release_awaited(self.archive.durable);
        }
    }

    /// Whether the archive has synced all writes of this replica.
    pub(super) fn is_archived(&self) -> bool {
        self.archive.durable >= self.applied.sequence
    }

    /// The last write that this replica may acknowledge: with write-through the last durable one, otherwise any before the first of
    /// a move that is not durable (guard K5).
    pub(super) fn ack_limit(&self, limits: &Limits) -> Sequence {
        let waits = limits.archiving == Archiving::Through && !planted::is(Bug::ThroughUnsynced);
        if waits {
            self.archive.durable
        } else {
            self.first_awaited().map_or(Sequence(u64::MAX), |first| Sequence(first.0 - 1))
        }
    }

    /// The last write that counts toward a joining replica's promotion to serving. With write-behind, that is the last durable one.
    pub(super) fn promotion_limit(&self, limits: &Limits) -> Sequence {
        let waits = matches!(limits.archiving, Archiving::Behind(_)) && !self.serves();
        if waits { self.archive.durable } else { Sequence(u64::MAX) }
    }

    /// Whether a client's reply, or this replica's promotion to serving, waits for the archive.
    pub fn is_awaited(&self, limits: &Limits) -> bool {
        limits.archiving == Archiving::Through || !self.serves() || self.first_awaited().is_some()
    }

    /// The last write of this copy, if it is complete and valid. Also keeps the copy, since the commander may restart the range from it.
    pub fn offer_copy(&mut self) -> Option<Stamp> {
        let counts = self.whole && !self.chain.predates_reset(self.applied);
        if counts {
            self.retain_in(self.epoch);
        }
        counts.then_some(self.applied)
    }

    /// Keeps this copy, even outside the chain, for as long as the range stays in `epoch`.
    pub fn retain_in(&mut self, epoch: Epoch) {
        self.retained_in = Some(epoch);
    }

    /// Whether the copy is complete and has a write from after the range last restarted empty. Epoch and sequence number identify
    /// one write across all restarts, so such a copy can be compared with any other.
    pub(super) fn has_valid_writes(&self) -> bool {
        self.whole && !self.chain.predates_reset(self.applied) && self.applied != Stamp::default()
    }

    /// Whether this copy was loaded from the archive and is no longer needed.
    pub fn is_obsolete(&self, ctx: &Context) -> bool {
        self.is_from_archive && !self.may_be_needed(ctx)
    }

    /// Whether a copy loaded from the archive may still be needed: the chain lists this node or is under-replicated, or this node has just
    /// restarted and will soon get its ranges back.
    pub(super) fn may_be_needed(&self, ctx: &Context) -> bool {
        let listed = self.chain.holders.iter().any(|holder| holder.node == ctx.shared.me);
        // A suspected replica does not count, because it may turn out to be dead.
        let serves = |holder: &&Replica| {
            let member = ctx.shared.mesh.dictionary().and_then(|known| known.member(holder.node));
            member.is_some_and(|it| {
                it.node.incarnation == holder.incarnation && !it.is_dead() && it.standing != MemberState::Suspect
            })
        };
        let lacking = self.chain.serving().filter(serves).count() < ctx.shared.mesh.factor();
        let is_retained = self.retained_in == Some(self.epoch);
        self.is_from_archive && self.whole && (listed || lacking || is_retained || ctx.shared.retain_until.is_some())
    }
}
