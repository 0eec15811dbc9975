//! The write path: assigns sequence numbers, forwards writes, acknowledges them, and advances the commit point (`clean`).

use std::ops::Range;

use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{ChainMessage, ChangeRef, ReplicatedCommand};
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{RangeId, Sequence, Stamp};

use crate::chain::context::{Context, Limits};
use crate::chain::replication::{Archiving, Dataset, Replication};

/// The backlog size in bytes when no replica can ask for old writes. Without any backlog, each write would allocate.
const UNUSED_BACKLOG_BYTES: usize = 2 << 10;

/// The smallest backlog in bytes for each range, however small it is. Resending this much is faster than starting and finishing a full copy.
const MIN_BACKLOG_BYTES: usize = 16 << 10;

/// A backlog that exceeds its limit is trimmed to below the limit by this fraction of it (1/8), so that trimming happens in batches.
const TRIM_DIVISOR: usize = 8;

/// The number of entries in a `Forward` that counts as a partial batch. Further writes wait for its
/// acknowledgement, or until they fill a batch. No write waits behind a smaller `Forward`, which
/// means that the load is light, or behind a full one.
const PARTIAL_BATCH: Range<u64> = 4..64;

/// What the backlog and the archive need to know of a write's changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteSummary {
    pub changes: usize,
    /// The total length of their keys and values.
    pub data_bytes: usize,
    pub has_clear: bool,
}

impl Replication {
    /// Whether this replica may execute client commands now.
    pub fn may_execute(&mut self, ctx: &Context) -> bool {
        self.may_reply(ctx) || self.may_execute_early(ctx)
    }

    /// Whether all client writes have to wait. Expiry continues while writes are paused.
    #[inline]
    pub fn writes_wait(&mut self, ctx: &Context) -> bool {
        ctx.shared.mesh.paused().is_some() || !self.has_min_replicas(ctx) || !self.accepts_writes(ctx)
    }

    /// Whether enough replicas are serving for a write to be accepted.
    pub fn has_min_replicas(&self, ctx: &Context) -> bool {
        self.serving >= ctx.shared.mesh.min_copies()
    }

    /// Whether this head may assign a sequence number to a new write now.
    #[inline]
    pub fn accepts_writes(&mut self, ctx: &Context) -> bool {
        // A head that is handing its range over accepts no writes until a later epoch, however long that takes (guard G20 in
        // docs/internals/protocol.md).
        (self.handover.accepts_writes() || planted::is(Bug::ParkedNumbers))
            && (self.may_reply(ctx) || self.may_execute_early(ctx))
            && self.backlog.is_less_after(self.clean, ctx.shared.limits.dirty_bytes)
            && !self.has_backpressure(ctx)
            && ctx.instant() >= self.followers.held_until
    }

    /// The sequence number of the next write.
    #[inline]
    pub fn next_sequence(&self) -> Sequence {
        self.applied.sequence.next()
    }

    /// Makes a write that this head has just applied the log's next one. [`Replication::accepts_writes`] must have allowed it.
    /// After an entry that is continued, the caller must append the rest of the write before anything else happens.
    #[inline]
    pub fn append(&mut self, target: Target, write: WriteRef<'_>, ctx: &mut Context) {
        assert!(self.is_head() && !self.is_parked(), "{}: may not accept writes: {}", self.id, self.describe());
        self.record(Stamp { epoch: self.epoch, sequence: self.next_sequence() }, target, write, ctx);
    }

    /// Like [`Replication::append`], for the encoded records of a clone. A serving replica gets the command instead.
    pub fn append_clone(&mut self, range: RangeId, records: &[u8], command: ReplicatedCommand, ctx: &mut Context) {
        self.append(Target::whole(range), WriteRef::Packed(records), ctx);
        self.backlog.attach_command(command);
    }

    /// Applies a command of the predecessor, if it makes the head's clone here. Returns whether it does.
    pub(super) fn receive_clone(
        &mut self,
        dataset: &mut impl Dataset,
        (stamp, target): (Stamp, Target),
        command: &ReplicatedCommand,
        ctx: &mut Context,
    ) -> bool {
        let Some(records) = dataset.replay_clone(self, target.range, command, ctx) else { return false };
        self.record(stamp, target, WriteRef::Packed(&records), ctx);
        self.backlog.attach_command(command.clone());
        true
    }

    /// Whether a replica of the chain does not serve yet.
    pub fn has_joiner(&self) -> bool {
        self.serving < self.chain.holders.len()
    }

    /// Makes the last write clean at once. [`Replication::is_unreplicated`] must have held before it, under valid leases.
    #[inline]
    pub fn finish_unreplicated(&mut self) {
        self.clean = self.applied.sequence;
    }

    /// Applies a write of the predecessor that follows the last one applied.
    pub(super) fn receive_write(
        &mut self,
        dataset: &mut impl Dataset,
        stamp: Stamp,
        target: Target,
        write: WriteRef<'_>,
        ctx: &mut Context,
    ) {
        if target.ending != Ending::Seal {
            dataset.apply(self, target.range, write, ctx);
        }
        self.record(stamp, target, write, ctx);
    }

    /// Every write passes through here on every replica, and from here to the archive, the dirty keys and the backlog.
    #[inline]
    fn record(&mut self, stamp: Stamp, target: Target, write: WriteRef<'_>, ctx: &mut Context) {
        let follows = stamp.sequence == self.next_sequence() && stamp.epoch >= self.applied.epoch;
        assert!(follows, "{}: {stamp} does not follow: {}", self.id, self.describe());
        let is_unreplicated = self.is_unreplicated(ctx);
        let summary = if is_unreplicated { WriteSummary::default() } else { self.note_changes(stamp.sequence, write) };
        self.archive_write(target, write, summary, ctx);
        self.note_entry(self.applied, stamp, target, ctx);
        self.applied = stamp;
        if is_unreplicated {
            // The write has no other replica to reach, so it needs no backlog entry. The caller commits it right after this.
            if self.backlog.bytes() > 0 {
                self.restart_backlog();
            }
            self.backlog.begin_after(stamp);
            let log = &mut self.ranges[target.range];
            log.kept_after = log.last_write;
            self.dirty.note_all(stamp.sequence);
            if target.ending == Ending::Continued {
                self.finish_unreplicated();
            }
            return;
        }
        self.backlog.push(stamp, target, write, summary.changes);
    }

    /// Marks the keys of a write as dirty. Its changes may have to be decoded, so this one pass also sums them up.
    #[inline(always)]
    fn note_changes(&mut self, sequence: Sequence, write: WriteRef<'_>) -> WriteSummary {
        let serves = self.serves();
        if !serves {
            // A joining replica learns the commit point only once it serves. Until then all keys count as not yet replicated.
            self.dirty.clear();
            self.dirty.note_all(sequence);
        }
        let mut summary = WriteSummary::default();
        for change in write.changes() {
            summary.changes += 1;
            summary.data_bytes += change.data_bytes();
            summary.has_clear |= matches!(change, ChangeRef::Clear);
            if serves {
                self.dirty.note(sequence, change);
            }
        }
        summary
    }

    /// Whether a write needs no record beyond the keyspace: no other node has or had a copy, all earlier writes are committed, and
    /// there is no archive. Former replicas matter because one may return with an older copy from its own archive.
    #[inline]
    pub fn is_unreplicated(&self, ctx: &Context) -> bool {
        self.sole
            && self.clean == self.applied.sequence
            && ctx.shared.limits.archiving == Archiving::Off
            && !self.is_clean_frozen(ctx)
    }

    /// Like [`Replication::forward`], but a busy head lets small writes collect until its last partial batch is acknowledged. This
    /// is Nagle's algorithm, in Minshall's variant.
    #[inline]
    pub fn forward_in_batches(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        let Some(successor) = self.successor.as_ref().filter(|it| it.is_synced && it.sent < self.applied) else {
            return;
        };
        let sent = successor.sent.sequence;
        let entries = self.applied.sequence.0 - sent.0;
        let is_partial = successor.serves
            && self.is_head()
            && entries < PARTIAL_BATCH.end
            && self.backlog.is_less_after(sent, ctx.shared.limits.chunk_bytes / 4);
        if is_partial && successor.acked < successor.partial_batch_end {
            return;
        }
        if let Some(successor) = self.successor.as_mut().filter(|_| is_partial && PARTIAL_BATCH.contains(&entries)) {
            successor.partial_batch_end = self.applied.sequence;
        }
        self.forward(dataset, ctx);
    }

    /// Sends the successor the writes that it has not been sent yet, once its position is known.
    pub fn forward(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        while let Some(successor) = self.successor.as_ref().filter(|successor| successor.is_synced) {
            if successor.sent >= self.applied {
                return;
            }
            if self.owes_large_log() {
                return self.send_large_log(dataset, ctx);
            }
            let throttled_bytes = successor.throttled_bytes.filter(|_| !self.gate.is_closed());
            let behind = throttled_bytes.map_or(0, |_| self.backlog.bytes_after(successor.sent.sequence));
            let throttled_bytes = throttled_bytes.filter(|_| behind > ctx.shared.limits.chunk_bytes);
            if let Some(sent_bytes) = throttled_bytes {
                let limits = &ctx.shared.limits;
                // A throttled catch-up never ends if clients write as fast as the bandwidth limit allows. So after a full copy's
                // worth of bytes, the rest is sent unthrottled. If too much is left, a full copy starts instead, which can slow
                // clients down.
                let most = self.copy_bytes(dataset).max(limits.dirty_bytes).min(limits.streaming_bytes);
                if behind > most || sent_bytes > most && behind > limits.dirty_bytes {
                    self.restart_transfer(ctx);
                    return self.send_parts(dataset, ctx);
                }
                if sent_bytes <= most && !self.budget_allows(ctx) {
                    return;
                }
            }
            let applied = self.applied.sequence;
            let Some(successor) = &mut self.successor else { return };
            let limit = if sites::fires(Site::OneAtATime) { 1 } else { ctx.shared.limits.chunk_bytes };
            let commands_after = successor.serves.then_some(successor.values_until);
            let run = self.backlog.batch_after(successor.sent, commands_after, limit, &mut ctx.shared.sent);
            ctx.shared.transfers.recipes_sent += run.writes.recipes() as u64;
            assert!(!run.writes.is_empty(), "{}: what was applied after {} is not kept", self.id, successor.sent);
            let previous = std::mem::replace(&mut successor.sent, run.last);
            successor.throttled_bytes = throttled_bytes.map(|sent_bytes| sent_bytes + run.bytes);
            if throttled_bytes.is_some() {
                // The joining replica is nearly caught up only once it has every write applied so far.
                successor.gate_at = applied;
            }
            self.send_forward(previous, run.last.sequence, run.writes, ctx);
            if throttled_bytes.is_some() {
                self.charge_budget(run.bytes, ctx);
            }
        }
    }

    /// Advances the commit point, which nothing else does (guard G10). In particular, becoming the head commits no write.
    pub fn advance_clean(&mut self, ctx: &mut Context) {
        if !self.serves() || self.clean == self.applied.sequence || self.is_clean_frozen(ctx) {
            return;
        }
        // The last serving replica commits the writes that it has applied only once it may acknowledge them, to its predecessor or
        // a client.
        if !self.waits_for_successor() && !self.may_acknowledge(ctx) {
            return;
        }
        let clean = self.acked_downstream(&ctx.shared.limits);
        if clean > self.clean {
            self.dirty.settle(clean);
            self.clean = clean;
            // Until now a replica could return the values from before these writes (guard T16).
            if ctx.shared.replica_reads.may_be_served(ctx.instant()) {
                self.note_stale_reads(ctx.instant());
            }
        }
    }

    /// Whether the commit point depends on the successor: that replica is serving, or is joining and nearly caught up (guard G15).
    pub fn waits_for_successor(&self) -> bool {
        let bound = self.gate.is_closed() && !planted::is(Bug::GateUnbound);
        self.successor.as_ref().is_some_and(|successor| successor.serves || bound) && !planted::is(Bug::EarlyAck)
    }

    /// The last write that this replica and all after it are known to have, from their acknowledgements in this epoch.
    pub(super) fn acked_downstream(&self, limits: &Limits) -> Sequence {
        let behind = match &self.successor {
            Some(successor) if self.waits_for_successor() => successor.acked,
            _ => self.applied.sequence,
        };
        behind.min(self.archive.ack_limit(limits))
    }

    /// Whether writes must wait for a joining replica or an archive that is not keeping up.
    fn has_backpressure(&self, ctx: &Context) -> bool {
        self.is_transfer_behind(&ctx.shared.limits) || ctx.shared.archive.is_full(&ctx.shared.limits)
    }

    pub(super) fn may_acknowledge(&mut self, ctx: &Context) -> bool {
        match &self.predecessor {
            Some(predecessor) => predecessor.is_synced && !self.has_backpressure(ctx),
            None => self.may_reply(ctx),
        }
    }

    /// Acknowledges to the predecessor what this replica and all after it have, if that has advanced or was requested.
    pub(super) fn acknowledge(&mut self, ctx: &mut Context) {
        let (sequence, has_backpressure) = (self.acked_downstream(&ctx.shared.limits), self.has_backpressure(ctx));
        let durable = self.promotion_limit(&ctx.shared.limits).min(sequence);
        let Some(predecessor) = &mut self.predecessor else { return };
        // A replica acknowledges nothing until its last write has been matched with its predecessor's log in this epoch (guard G7).
        let has_advanced = sequence > predecessor.acknowledged || durable > predecessor.durable;
        if !predecessor.is_synced || has_backpressure || !has_advanced && !predecessor.ack_requested {
            return;
        }
        predecessor.ack_requested = false;
        predecessor.acknowledged = predecessor.acknowledged.max(sequence);
        predecessor.durable = predecessor.durable.max(durable);
        let (to, sequence, unkept) =
            (predecessor.node, predecessor.acknowledged, predecessor.acknowledged.0 - predecessor.durable.0);
        assert!(sequence <= self.applied.sequence, "{}: acknowledges {sequence}: {}", self.id, self.describe());
        self.send(to, ChainMessage::Ack { sequence, unkept }, ctx);
    }

    /// Handles an acknowledgement: the successor and all replicas after it have the writes up to `sequence`.
    pub(super) fn on_ack(&mut self, sequence: Sequence, unkept: u64, ctx: &mut Context) {
        let Some(successor) = &mut self.successor else { return };
        // A successor cannot have a write that this replica lacks, so such an acknowledgement is ignored.
        if sequence > self.applied.sequence {
            return;
        }
        // During a full copy, an acknowledgement refers to the old data, which the successor drops when the first chunk arrives.
        if successor.transfer.is_active() && !planted::is(Bug::DroppedCopyCounts) {
            return;
        }
        if !successor.is_synced {
            // The acknowledgement answers this replica's probe (an empty `Forward`), so the successor's last write is exactly
            // `probed` (guard G7).
            let Some(probed) = successor.probed.take() else { return };
            if !self.backlog.knows(probed) {
                return self.probe_successor(ctx);
            }
            if successor.repaired.is_some_and(|repair| repair.from == probed) {
                ctx.shared.transfers.writes_repaired += self.applied.sequence.0 - probed.sequence.0;
            }
            successor.is_synced = true;
            successor.sent = probed;
            successor.gate_at = self.applied.sequence;
        }
        successor.has_acked = true;
        successor.acked = successor.acked.max(sequence);
        successor.durable = successor.durable.max(Sequence(sequence.0.saturating_sub(unkept)));
    }

    /// Drops old writes from the backlog, as far as it exceeds its limits and no replica still needs them.
    pub(super) fn trim_backlog(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        self.forget_follower(ctx);
        let limits = &ctx.shared.limits;
        // A joining replica may drop any write: no other replica asks it for writes, and it does not know the commit point.
        let mut clean = if self.serves() { self.clean } else { self.applied.sequence };
        // The commit point may stand still for a whole lease while writes continue (guard G26). To bound the backlog, writes that
        // all later replicas have are dropped anyway, since they are never requested. The list of their keys goes too, so all keys
        // count as dirty.
        let (bytes, writes) = ctx.shared.backlog_limits(self.ranges());
        let most = bytes.saturating_add(limits.dirty_bytes);
        if !self.is_head()
            && self.is_clean_frozen(ctx)
            && self.backlog.bytes() > most
            && self.acked_downstream(limits) > clean
        {
            clean = self.acked_downstream(limits);
            self.dirty.clear();
            self.dirty.note_all(self.applied.sequence);
        }
        let bytes = bytes.min(self.useful_backlog_bytes(dataset, ctx));
        if self.backlog.is_within(bytes, writes) {
            return;
        }
        // Trim in batches: the oldest writes are not in the CPU cache, so trimming one per write would cost a cache miss each time.
        self.trim_backlog_to(clean, (bytes - bytes / TRIM_DIVISOR, writes - writes / TRIM_DIVISOR), ctx);
    }

    /// Drops writes up to `clean` until the backlog is within both limits, except those still to be sent.
    pub(super) fn trim_backlog_to(&mut self, clean: Sequence, (bytes, writes): (usize, usize), ctx: &mut Context) {
        let floor = self.transfer_floor().map_or(clean, |sent| sent.min(clean));
        let is_synced = self.successor.as_ref().filter(|successor| successor.is_synced);
        let floor = is_synced.map_or(floor, |successor| floor.min(successor.sent.sequence));
        let floor = self.followers.floor(self.id, &self.backlog, bytes, ctx).map_or(floor, |read| floor.min(read));
        // The last write is kept for a running backup, which would otherwise have to restart after each value that overfills the backlog.
        let last = usize::from(self.followers.is_active());
        self.backlog.trim(floor, (bytes, writes), last, |stamp, target| {
            if target.ending != Ending::Seal {
                self.ranges[target.range].kept_after = stamp;
            }
        });
    }

    /// The backlog size beyond which committed writes are of no use to any replica or backup.
    fn useful_backlog_bytes(&mut self, dataset: &impl Dataset, ctx: &Context) -> usize {
        // Keep as much as allowed for a backup, which would lose its snapshot point by restarting. The same goes for a joining
        // replica: it may report its position long after its copy arrived, and a second full copy would fall behind in the same
        // way.
        if self.followers.is_active() || self.successor.as_ref().is_some_and(|successor| !successor.serves) {
            return usize::MAX;
        }
        // With one replica, only a shared archive lets another node take over the range and later need this node's backlog.
        let is_never_needed = self.sole && ctx.shared.mesh.factor() == 1 && !ctx.shared.limits.shared;
        if is_never_needed {
            return UNUSED_BACKLOG_BYTES;
        }
        // Adding up the ranges after that many writes costs a constant for each.
        if self.applied.sequence.0.abs_diff(self.copy_size.1.0) >= self.ranges.len() as u64 {
            self.copy_size = (self.copy_bytes(dataset), self.applied.sequence);
        }
        // A replica that has missed more than the size of the shard is faster to catch up with a full copy.
        let for_replicas = self.copy_size.0.max(MIN_BACKLOG_BYTES * self.ranges.len());
        // Trimming goes below the limit, and must spare the unstored writes.
        let unstored = self.unstored_bytes(ctx);
        for_replicas.max(unstored + unstored.div_ceil(TRIM_DIVISOR - 1))
    }
}
