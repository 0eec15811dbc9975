//! Full copies for joining replicas (*joiners*). The joiner's predecessor (the *source*) streams its keyspaces in chunks while
//! clients keep writing. It then closes the *catch-up gate*: from there on it acknowledges only writes that the joiner has.
//!
//! Chunks and concurrent writes (both called *parts*) travel on the bulk connection, in the order in which the source read and
//! applied them (guard G8 in docs/internals/protocol.md). After the last chunk, the source waits until the joiner has received every part.
//! Writes from that interval stay in the backlog and follow as ordinary `Forward` messages on the data connection. So the two
//! connections never overtake each other.
//!
//! The ranges are sent one after the other. The last chunk of each has that range's stamp.
//!
//! Flow control limits the unacknowledged parts of each shard, and of many shards together (`window`). If clients write faster than the
//! joiner receives, their writes are delayed at times: a head does not execute them, and another source does not acknowledge them.
//!
//! `sender` and `receiver` hold the state of the two ends, `gate` that of the gate, `budget` limits the bandwidth, and `large` splits values.
//! `resume` continues a copy that was interrupted. `rewind` is a transfer of only the records that differ.
//! With `bypass`, the copy comes from another replica than a slow predecessor.

mod budget;
mod bypass;
mod gate;
mod large;
mod receiver;
mod resume;
mod rewind;
mod sender;
mod window;

use std::time::Duration;

use bytes::Bytes;

use crate::chain::context::{Context, Limits, StoreContext};
use crate::chain::replication::{Dataset, Replication};
use crate::store::Effect;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{ChainMessage, Change, ChangeRef, DataRef, RecordKind, Value};
use keyval_messages::ownership::Chain;
use keyval_messages::writes::Writes;
use keyval_types::{Instant, RangeId, Sequence, Stamp, Timing};

pub(crate) use budget::Budget;
pub(super) use bypass::Bypass;
pub(super) use gate::CatchUpGate;
pub(super) use large::Piece;
pub(super) use receiver::TransferReceiver;
pub(super) use rewind::DivergenceRequest;
use sender::NextStep;
pub(super) use sender::TransferSender;
use window::Share;
pub(crate) use window::Window;

/// The bytes that each key of a full copy counts toward the bandwidth limit, on top of its key and value.
const ENTRY_BYTES: usize = 128;

/// How many times faster an under-replicated range is copied than one that only moves to another node.
const REPAIR_SPEEDUP: u64 = 2;

/// A throttled full copy is sent as about this many messages per second. Clients wait for at most one of them, and timers are no finer.
const PARTS_PER_SECOND: u64 = 512;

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

/// A transfer that is silent for this long counts as lost. This is a fallback for link failures that go unnoticed, so it is longer than
/// one large value takes on a slow link.
fn stall_timeout(timing: &Timing) -> Duration {
    timing.voter_timeout() * 6
}

/// The limit in bytes per second for copying a range. It is higher if the range is under-replicated, or has a replica on a leaving node.
fn bandwidth(chain: &Chain, shared: &StoreContext) -> Option<u64> {
    let moving = shared.limits.moving?;
    let is_urgent = shared.mesh.is_under_replicated(chain) || shared.mesh.has_leaving_replica(chain);
    Some(if is_urgent { moving.saturating_mul(REPAIR_SPEEDUP) } else { moving })
}

impl Replication {
    /// The approximate cost of a full copy, in bytes.
    pub(super) fn copy_bytes(&self, dataset: &impl Dataset) -> usize {
        let keyspaces = self.ranges().iter().map(|range| dataset.keyspace(*range));
        keyspaces.map(|keyspace| keyspace.data_bytes() + keyspace.record_count() * ENTRY_BYTES).sum()
    }

    /// Starts a full copy to the joining replica, unless one is in progress that has neither stalled nor been refused.
    pub(super) fn start_transfer(&mut self, refused: u32, ctx: &mut Context) {
        if let Some(joiner) =
            self.bypass.joiner_or_mut(&mut self.successor).filter(|it| !it.transfer.is_healthy(refused, ctx))
        {
            joiner.transfer.forget_refused_checkpoint();
            self.restart_transfer(ctx);
        }
    }

    #[inline]
    fn sender(&self) -> Option<&TransferSender> {
        self.bypass.joiner_or(&self.successor).map(|joiner| &joiner.transfer)
    }

    pub(super) fn restart_transfer(&mut self, ctx: &mut Context) {
        let Some(share) = self.prepare_transfer(ctx) else { return };
        let Some(joiner) = self.bypass.joiner_or_mut(&mut self.successor) else { return };
        joiner.transfer.start(share, &self.backlog, self.ranges.len(), ctx);
    }

    /// Forgets what is known of the joining replica's copy. Returns the window for the next transfer.
    fn prepare_transfer(&mut self, ctx: &mut Context) -> Option<Share> {
        self.cancel_transfer(ctx);
        let share = if ctx.shared.mesh.is_under_replicated(&self.chain) { Share::Repairs } else { Share::Moves };
        let joiner = self.bypass.joiner_or_mut(&mut self.successor)?;
        joiner.is_synced = false;
        // The joining replica's acknowledgements were for the data that it is about to drop.
        if !planted::is(Bug::DroppedCopyCounts) {
            (joiner.probed, joiner.has_acked) = (None, false);
            (joiner.acked, joiner.durable) = (Sequence(0), Sequence(0));
        }
        Some(share(joiner.node))
    }

    pub(super) fn cancel_transfer(&mut self, ctx: &mut Context) {
        if let Some(joiner) = self.bypass.joiner_or_mut(&mut self.successor) {
            joiner.transfer.cancel(ctx);
        }
    }

    /// The writes after this sequence number must stay in the backlog for the transfer in progress.
    pub(super) fn transfer_floor(&self) -> Option<Sequence> {
        self.sender()?.backlog_floor()
    }

    /// Whether new writes must wait, because clients write faster than the joining replica receives its copy.
    pub(super) fn is_transfer_behind(&self, limits: &Limits) -> bool {
        self.sender().is_some_and(|sender| sender.is_behind(limits))
    }

    /// Sends as many messages of the full copy as flow control and the bandwidth limit allow.
    pub fn send_parts(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        if !self.sender().is_some_and(TransferSender::is_active) {
            return;
        }
        let limits = ctx.shared.limits;
        while let Some(step) = self.sender().and_then(|sender| sender.next_step(&self.backlog, &limits)) {
            match step {
                NextStep::Restart => self.restart_transfer(ctx),
                NextStep::Finish => return self.finish_transfer(ctx),
                NextStep::Resume { position } => self.send_resumption(self.ranges()[position], ctx),
                NextStep::Send { writes, share, position } => {
                    let range = if writes { self.id.first_range() } else { self.ranges()[position] };
                    if !writes && dataset.is_lent(range) {
                        return;
                    }
                    // Once writes wait for the joining replica (the gate is closed), clients wait for this copy, so the per-node
                    // limit does not apply.
                    let share = share.filter(|_| !self.gate.is_closed());
                    if !ctx.shared.window.may_send(share, self.id.first_range(), &limits)
                        || !writes && !self.budget_allows(ctx)
                    {
                        return;
                    }
                    self.send_part(dataset, range, writes, ctx);
                }
            }
        }
    }

    /// Whether the bandwidth limit allows the next message to a joining replica now. The limit is bypassed if clients wait for the
    /// copy, or if that replica would otherwise time out.
    pub(super) fn budget_allows(&self, ctx: &mut Context) -> bool {
        !self.is_throttled(ctx)
            || self.sender().and_then(|sender| sender.keepalive_at(ctx)).is_some_and(|at| at <= ctx.instant())
            || ctx.shared.budget.may_send(
                ctx.instant(),
                self.id.first_range(),
                ctx.shared.mesh.is_under_replicated(&self.chain),
            )
    }

    /// Whether this transfer is throttled: a bandwidth limit is set, no client waits for the copy, and the drones are not filling up.
    fn is_throttled(&self, ctx: &Context) -> bool {
        let limits = &ctx.shared.limits;
        limits.moving.is_some()
            && !self.is_transfer_behind(limits)
            && self.has_min_replicas(ctx)
            && !self.gate.is_closed()
            && !ctx.shared.mesh.is_spreading_urgently()
    }

    /// Bytes of keys and values for the next message of a full copy. A throttled copy uses smaller messages, down to a quarter of a
    /// chunk.
    fn part_bytes(&self, ctx: &Context) -> usize {
        let most = ctx.shared.limits.chunk_bytes;
        let Some(bytes_per_second) = bandwidth(&self.chain, ctx.shared).filter(|_| self.is_throttled(ctx)) else {
            return most;
        };
        usize::try_from(bytes_per_second / PARTS_PER_SECOND).unwrap_or(most).clamp(most.div_ceil(4), most)
    }

    /// When a throttled copy must send a message despite the bandwidth limit, so that the joining replica does not time out.
    pub(super) fn next_keepalive(&self, ctx: &Context) -> Option<Instant> {
        self.sender()?.keepalive_at(ctx).filter(|at| *at > ctx.instant())
    }

    /// Counts sent bytes toward the bandwidth limit, which delays the next message of any full copy.
    pub(super) fn charge_budget(&self, bytes: usize, ctx: &mut Context) {
        let Some(bytes_per_second) = bandwidth(&self.chain, ctx.shared) else { return };
        if ctx.shared.mesh.is_under_replicated(&self.chain) {
            ctx.shared.budget.spend_on_repair(ctx.now.instant, bytes, bytes_per_second);
        } else {
            ctx.shared.budget.spend(ctx.now.instant, bytes, bytes_per_second);
        }
    }

    fn send_resumption(&mut self, range: RangeId, ctx: &mut Context) {
        let Some(joiner) = self.bypass.joiner_or_mut(&mut self.successor) else { return };
        let Some(message) = joiner.transfer.next_resumption(ctx) else { return };
        let to = joiner.node;
        self.send_about(range, to, message, ctx);
    }

    fn send_part(&mut self, dataset: &impl Dataset, range: RangeId, writes: bool, ctx: &mut Context) {
        let limit = if writes { ctx.shared.limits.chunk_bytes } else { self.part_bytes(ctx) };
        let Some(joiner) = self.bypass.joiner_or_mut(&mut self.successor) else { return };
        let part = match writes {
            true => joiner.transfer.next_writes(&self.backlog, limit, ctx).map(|message| (message, 0)),
            false => joiner.transfer.next_chunk(
                (dataset.keyspace(range), self.ranges[range].stamp),
                self.applied,
                limit,
                ctx,
            ),
        };
        let Some((message, spent)) = part else { return };
        let to = joiner.node;
        self.send_about(range, to, message, ctx);
        if spent > 0 {
            self.charge_budget(spent, ctx);
        }
    }

    /// Ends a full copy once the joining replica has received all of it on the bulk connection. Later writes use the data
    /// connection (guard G8).
    fn finish_transfer(&mut self, ctx: &mut Context) {
        let gate_at = self.applied.sequence;
        let Some(joiner) = self.bypass.joiner_or_mut(&mut self.successor) else { return };
        let Some(sent) = joiner.transfer.finish() else { return };
        joiner.is_synced = true;
        joiner.throttled_bytes = None;
        joiner.sent = sent;
        joiner.gate_at = gate_at;
        joiner.is_log_in_flight = false;
        // The joiner of a bypass asks again, and is then sent to its predecessor.
        if sent == self.applied && !matches!(self.bypass, Bypass::Sending(_)) {
            self.send_empty_forward(sent, ctx);
        }
    }

    /// Handles the joining replica's confirmation of the messages up to number `part` of full copy number `streaming`.
    pub(super) fn on_received(&mut self, streaming: u32, part: u32, ctx: &mut Context) {
        if let Some(joiner) = self.bypass.joiner_or_mut(&mut self.successor) {
            joiner.transfer.on_received(streaming, part, ctx);
        }
    }

    /// Handles the message with the number `part` of the full copy `streaming`.
    pub(super) fn on_part(
        &mut self,
        dataset: &mut impl Dataset,
        range: RangeId,
        (streaming, part): (u32, u32),
        contents: PartContents,
        ctx: &mut Context,
    ) {
        // A serving replica never discards a write, so it never accepts a full copy (guard G5).
        if self.serves() {
            return;
        }
        if let PartContents::Writes(_, writes) = &contents {
            if !self.has_ranges_of(writes) {
                return;
            }
            if part == 0 {
                return self.on_resumption(dataset, range, streaming, ctx);
            }
        }
        if !self.is_next_part(dataset, streaming, part, ctx) {
            return;
        }
        if let Some(rewind) = self.predecessor.as_mut().and_then(|predecessor| predecessor.transfer.rewind.take()) {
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
                records.iter().for_each(|record| self.load_record(dataset, range, record.into(), ctx));
                self.finish_records(dataset, range, complete, ctx);
            }
            PartContents::Piece(piece) => self.load_piece(dataset, range, piece, ctx),
            PartContents::Writes(previous, writes) => self.load_writes(dataset, previous, &writes, ctx),
        }
    }

    fn load_record(&mut self, dataset: &mut impl Dataset, range: RangeId, record: ChangeRef<'_>, ctx: &mut Context) {
        dataset.keyspace_mut(range).apply(record);
        self.archive_change(range, record, ctx);
    }

    /// Prepares to apply a chunk of a full copy.
    fn begin_records(&mut self, dataset: &mut impl Dataset, range: RangeId, ctx: &Context) {
        if let Some(predecessor) = &mut self.predecessor {
            predecessor.transfer.discard_pieces();
        }
        dataset.keyspace_mut(range).tick(ctx.instant().seconds());
    }

    /// `complete` is the range's stamp, if the chunk was its last.
    fn finish_records(&mut self, dataset: &impl Dataset, range: RangeId, complete: Option<Stamp>, ctx: &mut Context) {
        if let Some(stamp) = complete {
            self.ranges[range].begin_at(stamp);
            // The range is indexed while the later ones arrive.
            if !planted::is(Bug::CopyNotIndexed) {
                ctx.shared.indexes.reset(range);
            }
            self.replace_old_range(dataset, range, ctx);
        } else {
            self.archive_large_range(dataset, range, ctx);
        }
        let count = self.ranges().partition_point(|other| *other <= range);
        let is_last = complete.is_some() && count == self.ranges.len();
        match &mut self.predecessor {
            Some(predecessor) if is_last => predecessor.transfer.forget_kept_ranges(),
            Some(predecessor) if complete.is_some() => predecessor.transfer.keep_ranges(count),
            _ => {}
        }
        if is_last {
            self.drop_old_copy(ctx);
            self.resume_from_ranges();
            self.schedule_flush(ctx);
        }
        self.finish_part(is_last, ctx);
    }

    fn load_piece(&mut self, dataset: &mut impl Dataset, range: RangeId, piece: Piece, ctx: &mut Context) {
        let Some(predecessor) = &mut self.predecessor else { return };
        // A piece out of order is ignored and not confirmed, so the sender eventually restarts the copy.
        if !predecessor.transfer.add_piece(&piece) {
            return;
        }
        if let Some(expires_ms) = piece.end
            && let Some((key, data)) = predecessor.transfer.take_value()
        {
            dataset.keyspace_mut(range).tick(ctx.instant().seconds());
            let kind = if piece.is_element { RecordKind::Element } else { RecordKind::String };
            self.load_record(dataset, range, ChangeRef::put(kind, &key, DataRef::Alone(&data), expires_ms), ctx);
            self.archive_large_range(dataset, range, ctx);
        }
        self.finish_part(false, ctx);
    }

    fn load_writes(&mut self, dataset: &mut impl Dataset, previous: Stamp, writes: &Writes, ctx: &mut Context) {
        if !self.whole {
            self.apply_to_partial_copy(dataset, previous, writes, ctx);
        } else if previous == self.applied {
            for (stamp, target, write) in writes.entries_after(previous, self.id.first_range()) {
                self.receive_write(dataset, stamp, target, write, ctx);
            }
        }
        self.finish_part(false, ctx);
    }

    fn apply_to_partial_copy(
        &mut self,
        dataset: &mut impl Dataset,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut Context,
    ) {
        let mut last = previous;
        for (stamp, target, write) in writes.entries_after(previous, self.id.first_range()) {
            let before = std::mem::replace(&mut last, stamp);
            if self.predecessor.as_mut().is_some_and(|it| !it.transfer.note_streamed(stamp.sequence)) {
                continue;
            }
            self.load_write(dataset, target.range, write, ctx);
            self.note_entry(before, stamp, target, ctx);
        }
    }

    /// Whether this is the next expected message of a full copy. Message 0 of a newer copy starts that copy and retires the existing
    /// data (guard G6).
    fn is_next_part(&mut self, dataset: &mut impl Dataset, streaming: u32, part: u32, ctx: &mut Context) -> bool {
        let Some(predecessor) = &mut self.predecessor else { return false };
        if streaming > predecessor.transfer.number() && part == 0 {
            predecessor.transfer.start(streaming);
            predecessor.is_synced = false;
            self.drop_partial_copy(dataset, ctx);
            return true;
        }
        let is_next = predecessor.transfer.expects(streaming, part);
        // This fault is injected at only one message of each copy, so that large copies still finish eventually.
        if is_next && part == 1 && sites::fires(Site::CopyRefused) {
            self.abandon_partial_copy(dataset, ctx);
            return false;
        }
        is_next
    }

    fn finish_part(&mut self, complete: bool, ctx: &mut Context) {
        let now = ctx.instant();
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.finish_part(complete, now);
        self.confirm_part(ctx);
    }

    /// Confirms the last message of a full copy, so that the sender continues. Withheld while this node's archive is too far behind.
    pub(super) fn confirm_part(&mut self, ctx: &mut Context) {
        if ctx.shared.archive.is_full(&ctx.shared.limits) {
            return;
        }
        let now = ctx.instant();
        let Some(predecessor) = &mut self.predecessor else { return };
        let Some((streaming, part)) = predecessor.transfer.take_confirmation(now) else { return };
        let to = predecessor.node;
        self.send(to, ChainMessage::Received { streaming, part }, ctx);
    }

    /// Makes writes wait for a joining replica once it is nearly caught up (guard G15). Once it has caught up, reports that to the
    /// commander every heartbeat (guard G17).
    pub(super) fn close_gate(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        let Some(joiner) = self.successor.as_ref().filter(|successor| !successor.serves && self.serves()) else {
            return;
        };
        let acked = joiner.acked.min(joiner.durable);
        if joiner.is_synced && joiner.has_acked && acked >= joiner.gate_at {
            // Writes must wait for the joining replica before it is reported as caught up. Those acknowledged without it end at
            // `applied`.
            self.gate.close(self.applied.sequence);
        }
        if self.gate.take_report(acked, ctx.instant(), ctx.shared.mesh.timing().heartbeat_interval()) {
            let holder = self.chain.holders.last().expect("the joiner is listed");
            ctx.effects.push(Effect::CaughtUp {
                range: self.id.first_range(),
                epoch: self.epoch,
                joiner: holder.node,
                incarnation: holder.incarnation,
                bytes: self.ranges().iter().map(|range| dataset.keyspace(*range).bytes() as u64).sum(),
            });
        }
    }
}
