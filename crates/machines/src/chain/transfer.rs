//! Full copies for joiners. The source streams its keyspace in chunks while clients keep writing. It then closes the *catch-up gate*: from
//! there on it acknowledges only writes that the joiner has.
//!
//! Chunks and concurrent writes (both called *parts*) travel on the bulk lane, in the order in which the source read and applied them (G8).
//! After the last chunk, the source waits until the joiner has received every part. Writes from that interval stay in the backlog and follow
//! as ordinary `Forward` messages on the data lane. So the two lanes never overtake each other.
//!
//! Flow control limits the unacknowledged parts of each range, and of many ranges together (`window`). If clients write faster than the
//! joiner receives, their writes are delayed at times: a head does not execute them, and another source does not acknowledge them.

use std::time::Duration;

use bytes::Bytes;

use crate::chain::large::LargeValue;
use crate::chain::window::Share;
use crate::chain::{Context, Limits, RangeReplica, Transfers};
use crate::store::Effect;
use keyval_engine::keyspace::{Keyspace, RecordKey, Records};
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{ChainMessage, Change, ChangeRef, DataRef, Value};
use keyval_messages::ownership::Holder;
use keyval_messages::writes::Writes;
use keyval_types::{Instant, Sequence, Stamp, Timing};

/// The per-entry overhead charged to a transfer, on top of the key and value.
const ENTRY_BYTES: usize = 128;
/// After this many chunks' worth of writes without a chunk of keys, new writes wait for one.
const MAX_WRITE_CHUNKS: usize = 4;

/// How many times faster an under-replicated range is copied than one that only moves.
const REPAIR_SPEEDUP: u64 = 2;

/// The bandwidth budget is split into about this many parts per second. Clients wait for at most one part, and timers are no finer.
const PARTS_PER_SECOND: u64 = 512;

/// The source's state of a full copy in progress.
#[derive(Clone, Debug)]
pub(super) struct OutgoingTransfer {
    /// Identifies the transfer within this epoch.
    number: u32,
    /// The flow-control window that its parts count toward.
    share: Share,
    /// The number of parts sent.
    next_part: u32,
    /// The number of parts that the joiner has confirmed.
    received: u32,
    /// The last record read.
    after: Option<RecordKey>,
    /// The large value that is being sent in pieces.
    large: Option<LargeValue>,
    /// All keys were read and sent.
    read: bool,
    /// Bytes of writes sent since the last chunk of keys.
    writes: usize,
    /// The last write that the parts sent so far reflect.
    sent: Stamp,
    /// When the joiner last confirmed a part.
    confirmed_at: Instant,
}

/// The source's commitment to acknowledge only writes that its joiner has. It lasts until the epoch ends (G16).
#[derive(Clone, Debug)]
pub(super) struct CatchUpGate {
    /// The last write that may have been acknowledged before the gate closed. The joiner has caught up once it has this one.
    bound: Sequence,
    /// When the joiner was last reported to the commander as caught up.
    reported_at: Option<Instant>,
}

impl CatchUpGate {
    pub fn reported_at(&self) -> Option<Instant> {
        self.reported_at
    }
}

/// A transfer that is silent for this long counts as lost. This is a fallback for link failures that go unnoticed, so it is longer than
/// one large value takes on a slow link.
pub(super) fn stall_timeout(timing: &Timing) -> Duration {
    timing.seat_timeout() * 6
}

impl OutgoingTransfer {
    /// The window in which the next part needs room, if any. A started transfer may always send one part, or its joiner would time out.
    /// Writes and the chunk after them are exempt too, because clients would wait.
    fn share_needed(&self, writes: bool) -> Option<Share> {
        let stands_still = self.next_part > 0 && self.received == self.next_part;
        (!stands_still && !writes && self.writes == 0).then_some(self.share)
    }

    /// The next records, or the next piece of a value that is larger than a chunk.
    fn next_records(
        &mut self,
        keyspace: &Keyspace,
        part: u32,
        limit: usize,
        transfers: &mut Transfers,
    ) -> ChainMessage {
        let limit = if sites::fires(Site::SmallChunk) { 1 } else { limit };
        if let Some(message) = self.next_piece(keyspace, part, limit, transfers) {
            return message;
        }
        let mut records = keyspace.records(self.after.as_ref(), limit);
        if planted::is(Bug::ElementsNotCopied) && records.last_key().is_some_and(|last| last.is_element) {
            records = Records { changes: Vec::new(), is_last: true };
        }
        transfers.entries_streamed += records.changes.len() as u64;
        if let [only] = &records.changes[..] {
            self.large = LargeValue::of(only, limit);
        }
        if let Some(message) = self.next_piece(keyspace, part, limit, transfers) {
            return message;
        }
        transfers.bytes_streamed +=
            records.changes.iter().map(|change| ChangeRef::from(change).data_bytes() as u64).sum::<u64>();
        self.after = records.last_key().or(self.after.take());
        self.read = records.is_last;
        records_message(self.number, part, records.changes, records.is_last.then_some(self.sent))
    }

    /// The next piece of the value that is being sent, unless that value has been replaced.
    fn next_piece(
        &mut self,
        keyspace: &Keyspace,
        part: u32,
        limit: usize,
        transfers: &mut Transfers,
    ) -> Option<ChainMessage> {
        let large = self.large.take()?;
        self.after = Some(large.record().clone());
        let piece;
        (piece, self.large) = large.next(keyspace, limit)?;
        transfers.bytes_streamed += piece.data.len() as u64;
        Some(piece.into_message(self.number, part))
    }
}

/// Plain strings are sent as a `Chunk`, which nodes of every feature level understand.
fn records_message(streaming: u32, part: u32, records: Vec<Change>, complete: Option<Stamp>) -> ChainMessage {
    if records.iter().any(|record| ChangeRef::from(record).needs_data_types()) {
        return ChainMessage::Records { streaming, part, records, complete };
    }
    let string = |record| if let Change::Put(key, value) = record { Some((key, value)) } else { None };
    ChainMessage::Chunk { streaming, part, entries: records.into_iter().filter_map(string).collect(), complete }
}

impl RangeReplica {
    /// Starts a full copy, unless one is in progress that has neither stalled nor been refused by the joiner.
    pub(super) fn start_transfer(&mut self, refused: u32, ctx: &mut Context) {
        let Some(successor) = &self.successor else { return };
        if let Some(transfer) = &successor.transfer {
            let stalled = ctx.instant() >= transfer.confirmed_at + stall_timeout(&ctx.shared.timing);
            if refused < transfer.number && !stalled {
                return;
            }
        }
        self.restart_transfer(ctx);
    }

    pub(super) fn restart_transfer(&mut self, ctx: &mut Context) {
        self.cancel_transfer(ctx);
        let share = if self.is_under_replicated(ctx) { Share::Repairs } else { Share::Moves };
        let Some(successor) = &mut self.successor else { return };
        successor.is_synced = false;
        // The joiner's acknowledgements were for the copy that it is about to drop.
        if !planted::is(Bug::DroppedCopyCounts) {
            (successor.probed, successor.has_acked) = (None, false);
            (successor.acked, successor.durable) = (Sequence(0), Sequence(0));
        }
        successor.streamings += 1;
        successor.transfer = Some(Box::new(OutgoingTransfer {
            number: successor.streamings,
            share: share(successor.node),
            next_part: 0,
            received: 0,
            after: None,
            large: None,
            read: false,
            writes: 0,
            sent: self.applied,
            confirmed_at: ctx.instant(),
        }));
        ctx.shared.transfers.streamings += 1;
    }

    pub(super) fn cancel_transfer(&mut self, ctx: &mut Context) {
        let Some(transfer) = self.successor.as_mut().and_then(|successor| successor.transfer.take()) else { return };
        ctx.shared.window.release(transfer.share, transfer.next_part - transfer.received);
    }

    /// The approximate cost of a full copy, in bytes.
    pub(super) fn copy_bytes(&self) -> usize {
        self.keyspace.data_bytes() + self.keyspace.record_count() * ENTRY_BYTES
    }

    /// The writes after this sequence number must stay in the backlog for the transfer in progress.
    pub(super) fn transfer_floor(&self) -> Option<Sequence> {
        let transfer = self.successor.as_ref()?.transfer.as_ref()?;
        (transfer.next_part > 0).then_some(transfer.sent.sequence)
    }

    /// Whether clients write faster than the joiner receives. New writes then wait for the next chunk of keys, or the transfer would
    /// never finish.
    pub(super) fn is_transfer_behind(&self, limits: &Limits) -> bool {
        let transfer = self.successor.as_ref().and_then(|successor| successor.transfer.as_ref());
        transfer.is_some_and(|transfer| transfer.writes >= MAX_WRITE_CHUNKS * limits.chunk_bytes)
    }

    /// Sends as many parts as flow control and the bandwidth budget allow.
    pub(super) fn send_parts(&mut self, ctx: &mut Context) {
        if self.is_lent() {
            return;
        }
        let limits = ctx.shared.limits;
        while let Some(transfer) = self.successor.as_ref().and_then(|successor| successor.transfer.as_ref()) {
            // Before the first part the joiner misses no writes, because that part will reflect everything applied by then.
            let behind = if transfer.next_part == 0 { 0 } else { self.backlog.bytes_after(transfer.sent.sequence) };
            if behind > limits.streaming_bytes {
                // The joiner cannot keep up, and the writes that it lacks cannot be buffered for ever.
                self.restart_transfer(ctx);
                continue;
            }
            let open = transfer.next_part - transfer.received;
            if transfer.read && open == 0 {
                return self.finish_transfer(ctx);
            }
            let writes =
                behind > if transfer.read { limits.dirty_bytes } else { 0 } && !planted::is(Bug::ChunksMissWrites);
            if open >= limits.parts_a_range || transfer.read && !writes {
                return;
            }
            // Once the gate is closed, clients wait for the transfer, so the per-joiner window does not apply.
            let share = transfer.share_needed(writes).filter(|_| self.gate.is_none());
            if !ctx.shared.window.may_send(share, self.range, &limits) || !writes && !self.budget_allows(ctx) {
                return;
            }
            self.send_part(writes, ctx);
        }
    }

    /// Whether the bandwidth budget allows a part now. The budget is bypassed if clients wait for the transfer, or if the joiner would
    /// otherwise time out.
    pub(super) fn budget_allows(&self, ctx: &mut Context) -> bool {
        !self.is_throttled(ctx)
            || self.keepalive_at(ctx).is_some_and(|at| at <= ctx.instant())
            || ctx.shared.budget.may_send(ctx.instant(), self.range, self.is_under_replicated(ctx))
    }

    /// Whether this transfer is throttled: a bandwidth limit is set, and no client waits for the copy.
    fn is_throttled(&self, ctx: &Context) -> bool {
        let limits = &ctx.shared.limits;
        limits.moving.is_some() && !self.is_transfer_behind(limits) && self.has_min_replicas(ctx) && self.gate.is_none()
    }

    /// Bytes of keys and values for the next part. A throttled transfer uses smaller parts, down to a quarter of a chunk.
    fn part_bytes(&self, ctx: &Context) -> usize {
        let most = ctx.shared.limits.chunk_bytes;
        let Some(bytes_per_second) = self.bandwidth(ctx).filter(|_| self.is_throttled(ctx)) else { return most };
        usize::try_from(bytes_per_second / PARTS_PER_SECOND).unwrap_or(most).clamp(most.div_ceil(4), most)
    }

    /// When a part must be sent regardless of the budget, so that the joiner does not time out.
    fn keepalive_at(&self, ctx: &Context) -> Option<Instant> {
        let transfer = self.successor.as_ref()?.transfer.as_ref()?;
        (!transfer.read && ctx.shared.limits.moving.is_some())
            .then(|| transfer.confirmed_at + stall_timeout(&ctx.shared.timing) / 2)
    }

    /// The deadline of a transfer that is waiting for the bandwidth budget.
    pub(super) fn next_keepalive(&self, ctx: &Context) -> Option<Instant> {
        self.keepalive_at(ctx).filter(|at| *at > ctx.instant())
    }

    fn is_under_replicated(&self, ctx: &Context) -> bool {
        self.chain.serving().count() < ctx.shared.factor
    }

    /// This range's bandwidth in bytes per second. It is higher if the range is under-replicated, or has a replica on a leaving node.
    fn bandwidth(&self, ctx: &Context) -> Option<u64> {
        let moving = ctx.shared.limits.moving?;
        let leaves = |holder: &Holder| ctx.shared.leavers.contains(&holder.node);
        Some(if self.is_under_replicated(ctx) || self.chain.serving().any(leaves) {
            moving.saturating_mul(REPAIR_SPEEDUP)
        } else {
            moving
        })
    }

    /// Charges sent bytes to the bandwidth budget, which delays the next part.
    pub(super) fn charge_budget(&self, bytes: usize, ctx: &mut Context) {
        if let Some(bytes_per_second) = self.bandwidth(ctx) {
            ctx.shared.budget.spend(ctx.now.instant, bytes, bytes_per_second);
        }
    }

    fn send_part(&mut self, writes: bool, ctx: &mut Context) {
        let limit = if writes { ctx.shared.limits.chunk_bytes } else { self.part_bytes(ctx) };
        let applied = self.applied;
        let Some(successor) = &mut self.successor else { return };
        let Some(transfer) = &mut successor.transfer else { return };
        let (streaming, part) = (transfer.number, transfer.next_part);
        transfer.next_part += 1;
        ctx.shared.window.take(transfer.share);
        let mut spent = 0;
        let message = if writes {
            let run = if planted::is(Bug::RecipesToJoiner) {
                self.backlog.recipes_after(transfer.sent, Sequence(0), limit, &mut ctx.shared.sent)
            } else {
                self.backlog.batch_after(transfer.sent, limit, &mut ctx.shared.sent)
            };
            transfer.writes += run.bytes;
            let previous = std::mem::replace(&mut transfer.sent, run.last);
            ChainMessage::Streamed { streaming, part, previous, writes: run.writes }
        } else {
            // The chunk is read now, so it reflects every write applied so far. Earlier writes have already been sent.
            transfer.sent = applied;
            transfer.writes = 0;
            let before = ctx.shared.transfers;
            let keys = transfer.next_records(&self.keyspace, part, limit, &mut ctx.shared.transfers);
            let after = ctx.shared.transfers;
            let count = (after.entries_streamed - before.entries_streamed) as usize;
            spent = (after.bytes_streamed - before.bytes_streamed) as usize + count * ENTRY_BYTES;
            keys
        };
        let to = successor.node;
        self.send(to, message, ctx);
        if spent > 0 {
            self.charge_budget(spent, ctx);
        }
    }

    /// Switches to forwarding on the data lane, once the joiner has received everything sent on the bulk lane (G8).
    fn finish_transfer(&mut self, ctx: &mut Context) {
        let gate_at = self.applied.sequence;
        let Some(successor) = &mut self.successor else { return };
        let Some(transfer) = successor.transfer.take() else { return };
        successor.is_synced = true;
        successor.throttled_bytes = None;
        successor.sent = transfer.sent;
        successor.gate_at = gate_at;
        if transfer.sent == self.applied {
            let to = successor.node;
            self.send(to, ChainMessage::Forward { previous: transfer.sent, writes: Writes::default() }, ctx);
        }
    }

    /// Handles the joiner's confirmation of all parts up to `part`.
    pub(super) fn on_received(&mut self, streaming: u32, part: u32, ctx: &mut Context) {
        let Some(successor) = &mut self.successor else { return };
        successor.newest_started = successor.newest_started.max(streaming.min(successor.streamings));
        let Some(transfer) = &mut successor.transfer else { return };
        if transfer.number != streaming || part >= transfer.next_part || part < transfer.received {
            return;
        }
        ctx.shared.window.release(transfer.share, part + 1 - transfer.received);
        transfer.received = part + 1;
        transfer.confirmed_at = ctx.instant();
    }

    /// Handles a chunk of plain strings from the source.
    pub(super) fn on_chunk(
        &mut self,
        streaming: u32,
        part: u32,
        entries: Vec<(Bytes, Value)>,
        complete: Option<Stamp>,
        ctx: &mut Context,
    ) {
        if !self.accept_records(streaming, part, ctx) {
            return;
        }
        for (key, value) in &entries {
            self.archive_change(ChangeRef::Put(key, DataRef::of(&value.data), value.expires_ms), ctx);
        }
        self.keyspace.put_all(entries);
        self.finish_records(complete, ctx);
    }

    /// Handles a chunk of records of any type from the source.
    pub(super) fn on_records(
        &mut self,
        streaming: u32,
        part: u32,
        records: &[Change],
        complete: Option<Stamp>,
        ctx: &mut Context,
    ) {
        if self.accept_records(streaming, part, ctx) {
            records.iter().for_each(|record| self.apply(record.into(), ctx));
            self.finish_records(complete, ctx);
        }
    }

    /// Prepares for a part with records. Returns false if the part is to be ignored.
    fn accept_records(&mut self, streaming: u32, part: u32, ctx: &mut Context) -> bool {
        // A serving replica never discards a write, so it never accepts a full copy (G5).
        if self.serves() || !self.is_next_part(streaming, part, ctx) {
            return false;
        }
        self.forget_pieces();
        self.keyspace.tick(ctx.instant().seconds());
        true
    }

    fn finish_records(&mut self, complete: Option<Stamp>, ctx: &mut Context) {
        if let Some(stamp) = complete {
            self.applied = stamp;
            self.copy_unflushed();
            self.backlog.begin_after(stamp);
            // All keys count as dirty until the next acknowledgement shows which writes are clean.
            self.dirty.note_all(stamp.sequence);
            self.whole = true;
            self.schedule_flush(ctx);
        }
        self.finish_part(complete.is_some(), ctx);
    }

    /// Handles writes that the source applied during the transfer.
    pub(super) fn on_streamed(
        &mut self,
        streaming: u32,
        part: u32,
        (previous, writes): (Stamp, Writes),
        ctx: &mut Context,
    ) {
        if self.serves() || part == 0 || !self.is_next_part(streaming, part, ctx) {
            return;
        }
        if !self.whole {
            for (_, write) in writes.behind(previous) {
                self.apply_to_keyspace(write, ctx);
                write.changes().for_each(|change| self.archive_change(change, ctx));
            }
        } else if previous == self.applied {
            writes.behind(previous).for_each(|(stamp, write)| self.record(stamp, write, ctx));
        }
        self.finish_part(false, ctx);
    }

    /// Whether a part is the expected one. Part 0 of a newer transfer starts that transfer and drops the existing copy (G6).
    pub(super) fn is_next_part(&mut self, streaming: u32, part: u32, ctx: &mut Context) -> bool {
        let Some(predecessor) = &mut self.predecessor else { return false };
        if streaming > predecessor.streaming && part == 0 {
            predecessor.start_transfer(streaming);
            self.drop_partial_copy(ctx);
            return true;
        }
        let is_next = streaming == predecessor.streaming && predecessor.next_part == Some(part);
        // This fault is injected at only one part of a transfer, so that large copies still finish eventually.
        if is_next && part == 1 && sites::fires(Site::CopyRefused) {
            self.abandon_partial_copy(ctx);
            return false;
        }
        is_next
    }

    pub(super) fn finish_part(&mut self, complete: bool, ctx: &mut Context) {
        let now = ctx.instant();
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.unconfirmed = predecessor.take_part(complete, now);
        self.confirm_part(ctx);
    }

    /// Confirms the last part, so that the source sends more. The confirmation is withheld while the archive is too far behind.
    pub(super) fn confirm_part(&mut self, ctx: &mut Context) {
        if ctx.shared.archive.is_full(&ctx.shared.limits) {
            return;
        }
        let now = ctx.instant();
        let Some(predecessor) = &mut self.predecessor else { return };
        let Some((streaming, part)) = predecessor.unconfirmed.take() else { return };
        predecessor.restart_timeout(now);
        let to = predecessor.node;
        self.send(to, ChainMessage::Received { streaming, part }, ctx);
    }

    /// Closes the gate once the joiner is nearly caught up (G15). Once it has caught up, reports that every heartbeat (G17).
    pub(super) fn close_gate(&mut self, ctx: &mut Context) {
        let Some(joiner) = self.successor.as_ref().filter(|successor| !successor.serves && self.serves()) else {
            return;
        };
        if self.gate.is_none()
            && joiner.is_synced
            && joiner.has_acked
            && joiner.acked.min(joiner.durable) >= joiner.gate_at
        {
            // The gate closes before the report. Everything acknowledged without the joiner is at or before the last write applied.
            self.gate = Some(CatchUpGate { bound: self.applied.sequence, reported_at: None });
        }
        let Some(gate) = &mut self.gate else { return };
        let due = gate.reported_at.is_none_or(|reported_at| ctx.instant() >= reported_at + ctx.shared.timing.beat());
        if due && joiner.acked.min(joiner.durable) >= gate.bound {
            gate.reported_at = Some(ctx.instant());
            let holder = self.chain.holders.last().expect("the joiner is listed");
            ctx.effects.push(Effect::CaughtUp {
                range: self.range,
                epoch: self.epoch,
                joiner: holder.node,
                incarnation: holder.incarnation,
                bytes: self.keyspace.bytes() as u64,
            });
        }
    }
}
