//! A copy for a joiner: streamed in chunks beside clients' writes, and then a gate, so that it lacks nothing that is
//! acknowledged.
//!
//! Chunks and the writes that happen meanwhile go down one lane in the order in which the source read and applied them (G8).
//! When all is read, the source sends nothing until the joiner has received every part; what was written in between stays
//! in the backlog and follows as an ordinary forward, on the data lane. So the two lanes never overtake each other.
//!
//! Flow is bounded by what the joiner has received: a few parts for each range, and so many for many ranges (`window`). Where clients
//! write faster than that, their writes wait now and then, at a head by not being numbered, elsewhere by not being
//! acknowledged.

use std::time::Duration;

use bytes::Bytes;

use crate::chain::large::Large;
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

/// What an entry costs a copy over the bytes of its key and value.
const ENTRY_BYTES: usize = 128;
/// After so many chunks of writes alone, new writes wait for a part with keys.
const WRITES_IN_A_ROW: usize = 4;

/// How many times faster a range that lacks a copy is streamed than one that merely moves.
const REPAIR: u64 = 2;

/// A budget is spent in about so many parts a second: clients wait for one part at most, and timers allow no more.
const TURNS_A_SECOND: u64 = 512;

/// A streaming under way, at its source.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    /// Which of this epoch.
    number: u32,
    share: Share,
    next_part: u32,
    received: u32,
    /// The last record read.
    after: Option<RecordKey>,
    /// The value that is on its way in pieces.
    large: Option<Large>,
    /// All keys were read and sent.
    read: bool,
    /// Bytes of writes sent since the last keys.
    writes: usize,
    /// The last write that went down with it, or was there when it began.
    sent: Stamp,
    /// When the joiner was last heard of it.
    heard: Instant,
}

/// The source's vow to a joiner: acknowledges nothing that the joiner has not. Ends with the epoch only (G16).
#[derive(Clone, Debug)]
pub(super) struct Gate {
    /// All that may have been acknowledged before the vow.
    bound: Sequence,
    /// When the commander was last told that the joiner has caught up.
    said: Option<Instant>,
}

impl Gate {
    pub fn said(&self) -> Option<Instant> {
        self.said
    }
}

/// After so long a silence a streaming is taken for lost, though no link was seen to break. Longer than a single large value
/// takes on a slow link: links that break are noticed otherwise, this is for what nobody noticed.
pub(super) fn stall(timing: &Timing) -> Duration {
    timing.seat_timeout() * 6
}

impl Stream {
    /// The share in which the next part needs room. What has begun goes on whatever others take, or its joiner would take it for lost; so do writes
    /// and the keys behind them, or clients would wait.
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
            self.large = Large::of(only, limit);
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

/// Strings go in a chunk, which nodes of every feature level understand.
fn records_message(streaming: u32, part: u32, records: Vec<Change>, complete: Option<Stamp>) -> ChainMessage {
    if records.iter().any(|record| ChangeRef::from(record).needs_data_types()) {
        return ChainMessage::Records { streaming, part, records, complete };
    }
    let string = |record| if let Change::Put(key, value) = record { Some((key, value)) } else { None };
    ChainMessage::Chunk { streaming, part, entries: records.into_iter().filter_map(string).collect(), complete }
}

impl RangeReplica {
    /// Streams the whole copy anew, unless a streaming is on its way to the joiner that it has not seen fail.
    pub(super) fn begin_stream(&mut self, refused: u32, ctx: &mut Context) {
        let Some(successor) = &self.successor else { return };
        if let Some(stream) = &successor.stream {
            let stalled = ctx.instant() >= stream.heard + stall(&ctx.around.timing);
            if refused < stream.number && !stalled {
                return;
            }
        }
        self.restart_stream(ctx);
    }

    pub(super) fn restart_stream(&mut self, ctx: &mut Context) {
        self.drop_stream(ctx);
        let share = if self.lacks(ctx) { Share::Repairs } else { Share::Moves };
        let Some(successor) = &mut self.successor else { return };
        successor.in_step = false;
        // What it acknowledged belongs to the copy that it drops now.
        if !planted::is(Bug::DroppedCopyCounts) {
            (successor.asked, successor.acks) = (None, false);
            (successor.acked, successor.kept) = (Sequence(0), Sequence(0));
        }
        successor.streamings += 1;
        successor.stream = Some(Box::new(Stream {
            number: successor.streamings,
            share: share(successor.node),
            next_part: 0,
            received: 0,
            after: None,
            large: None,
            read: false,
            writes: 0,
            sent: self.applied,
            heard: ctx.instant(),
        }));
        ctx.around.transfers.streamings += 1;
    }

    pub(super) fn drop_stream(&mut self, ctx: &mut Context) {
        let Some(stream) = self.successor.as_mut().and_then(|successor| successor.stream.take()) else { return };
        ctx.around.window.give_back(stream.share, stream.next_part - stream.received);
    }

    /// What a whole copy costs, about.
    pub(super) fn copy_bytes(&self) -> usize {
        self.keyspace.data_bytes() + self.keyspace.record_count() * ENTRY_BYTES
    }

    /// The writes behind this place are still needed for a joiner that is being streamed.
    pub(super) fn streaming_floor(&self) -> Option<Sequence> {
        let stream = self.successor.as_ref()?.stream.as_ref()?;
        (stream.next_part > 0).then_some(stream.sent.sequence)
    }

    /// Whether clients write faster than a joiner takes it in: then new writes wait until it has the next keys. Without
    /// that, a joiner would never be through.
    pub(super) fn is_pressed(&self, limits: &Limits) -> bool {
        let stream = self.successor.as_ref().and_then(|successor| successor.stream.as_ref());
        stream.is_some_and(|stream| stream.writes >= WRITES_IN_A_ROW * limits.chunk_bytes)
    }

    /// Sends parts as far as the joiner and the store have room.
    pub(super) fn stream(&mut self, ctx: &mut Context) {
        if self.is_lent() {
            return;
        }
        let limits = ctx.around.limits;
        while let Some(stream) = self.successor.as_ref().and_then(|successor| successor.stream.as_ref()) {
            // Before the first part nothing is missed: it holds all that was applied until then.
            let behind = if stream.next_part == 0 { 0 } else { self.backlog.bytes_after(stream.sent.sequence) };
            if behind > limits.streaming_bytes {
                // It does not keep up with the writes; what it lacks cannot be kept for ever.
                self.restart_stream(ctx);
                continue;
            }
            let open = stream.next_part - stream.received;
            if stream.read && open == 0 {
                return self.end_stream(ctx);
            }
            let writes =
                behind > if stream.read { limits.dirty_bytes } else { 0 } && !planted::is(Bug::ChunksMissWrites);
            if open >= limits.parts_a_range || stream.read && !writes {
                return;
            }
            // Behind a gate clients wait for all of it.
            let share = stream.share_needed(writes).filter(|_| self.gate.is_none());
            if !ctx.around.window.may_send(share, self.range, &limits) || !writes && !self.has_turn(ctx) {
                return;
            }
            self.send_part(writes, ctx);
        }
    }

    /// Whether a part of a copy may be sent now: when it is this range's turn, when clients wait for it, and when its joiner would
    /// take it for lost.
    pub(super) fn has_turn(&self, ctx: &mut Context) -> bool {
        !self.takes_turns(ctx)
            || self.impatient_at(ctx).is_some_and(|at| at <= ctx.instant())
            || ctx.around.budget.may_send(ctx.instant(), self.range, self.lacks(ctx))
    }

    /// Whether a budget holds this copy back: there is one, and no client waits for the copy.
    fn takes_turns(&self, ctx: &Context) -> bool {
        let limits = &ctx.around.limits;
        limits.moving.is_some() && !self.is_pressed(limits) && self.has_copies(ctx) && self.gate.is_none()
    }

    /// Bytes of keys and values for the next part: down to a quarter of a chunk where they take turns.
    fn part_bytes(&self, ctx: &Context) -> usize {
        let most = ctx.around.limits.chunk_bytes;
        let Some(a_second) = self.pace(ctx).filter(|_| self.takes_turns(ctx)) else { return most };
        usize::try_from(a_second / TURNS_A_SECOND).unwrap_or(most).clamp(most.div_ceil(4), most)
    }

    /// When a joiner that has heard nothing for so long gets a part, whoever's turn it is.
    fn impatient_at(&self, ctx: &Context) -> Option<Instant> {
        let stream = self.successor.as_ref()?.stream.as_ref()?;
        (!stream.read && ctx.around.limits.moving.is_some()).then(|| stream.heard + stall(&ctx.around.timing) / 2)
    }

    /// When a streaming that waits for its turn is to be looked at.
    pub(super) fn next_turn(&self, ctx: &Context) -> Option<Instant> {
        self.impatient_at(ctx).filter(|at| *at > ctx.instant())
    }

    fn lacks(&self, ctx: &Context) -> bool {
        self.chain.serving().count() < ctx.around.factor
    }

    /// Bytes a second for this range: copies that are lacking, or will be once those have left who are to, are made faster.
    fn pace(&self, ctx: &Context) -> Option<u64> {
        let moving = ctx.around.limits.moving?;
        let leaves = |holder: &Holder| ctx.around.leavers.contains(&holder.node);
        Some(if self.lacks(ctx) || self.chain.serving().any(leaves) { moving.saturating_mul(REPAIR) } else { moving })
    }

    /// What was sent in this range's turn is paid for by waiting for the next.
    pub(super) fn pay(&self, bytes: usize, ctx: &mut Context) {
        if let Some(a_second) = self.pace(ctx) {
            ctx.around.budget.spend(ctx.now.instant, bytes, a_second);
        }
    }

    fn send_part(&mut self, writes: bool, ctx: &mut Context) {
        let limit = if writes { ctx.around.limits.chunk_bytes } else { self.part_bytes(ctx) };
        let applied = self.applied;
        let Some(successor) = &mut self.successor else { return };
        let Some(stream) = &mut successor.stream else { return };
        let (streaming, part) = (stream.number, stream.next_part);
        stream.next_part += 1;
        ctx.around.window.take(stream.share);
        let mut spent = 0;
        let message = if writes {
            let run = if planted::is(Bug::RecipesToJoiner) {
                self.backlog.recipes_after(stream.sent, Sequence(0), limit, &mut ctx.around.sent)
            } else {
                self.backlog.batch_after(stream.sent, limit, &mut ctx.around.sent)
            };
            stream.writes += run.bytes;
            let previous = std::mem::replace(&mut stream.sent, run.last);
            ChainMessage::Streamed { streaming, part, previous, writes: run.writes }
        } else {
            // Read now, so it holds all that was applied until now; what was applied before has been sent.
            stream.sent = applied;
            stream.writes = 0;
            let before = ctx.around.transfers;
            let keys = stream.next_records(&self.keyspace, part, limit, &mut ctx.around.transfers);
            let after = ctx.around.transfers;
            let count = (after.entries_streamed - before.entries_streamed) as usize;
            spent = (after.bytes_streamed - before.bytes_streamed) as usize + count * ENTRY_BYTES;
            keys
        };
        let to = successor.node;
        self.send(to, message, ctx);
        if spent > 0 {
            self.pay(spent, ctx);
        }
    }

    /// The joiner has received all that was sent on the bulk lane: from here on, forwards on the data lane (G8).
    fn end_stream(&mut self, ctx: &mut Context) {
        let bind_at = self.applied.sequence;
        let Some(successor) = &mut self.successor else { return };
        let Some(stream) = successor.stream.take() else { return };
        successor.in_step = true;
        successor.in_turns = None;
        successor.sent = stream.sent;
        successor.bind_at = bind_at;
        if stream.sent == self.applied {
            let to = successor.node;
            self.send(to, ChainMessage::Forward { previous: stream.sent, writes: Writes::default() }, ctx);
        }
    }

    /// From a joiner: parts up to this one have arrived.
    pub(super) fn on_received(&mut self, streaming: u32, part: u32, ctx: &mut Context) {
        let Some(successor) = &mut self.successor else { return };
        successor.seen = successor.seen.max(streaming.min(successor.streamings));
        let Some(stream) = &mut successor.stream else { return };
        if stream.number != streaming || part >= stream.next_part || part < stream.received {
            return;
        }
        ctx.around.window.give_back(stream.share, part + 1 - stream.received);
        stream.received = part + 1;
        stream.heard = ctx.instant();
    }

    /// From the source: strings.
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
            self.keep(ChangeRef::Put(key, DataRef::of(&value.data), value.expires_ms), ctx);
        }
        self.keyspace.put_all(entries);
        self.finish_records(complete, ctx);
    }

    /// From the source: records of any kind.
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
        // A serving replica never takes a write back, so it takes no copy either (G5).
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
            self.copy_untold();
            self.backlog.begin_after(stamp);
            // Which of these are clean, the next acknowledgement tells.
            self.dirty.note_all(stamp.sequence);
            self.whole = true;
            self.note(ctx);
        }
        self.took_part(complete.is_some(), ctx);
    }

    /// From the source: writes that happened while it streams.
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
                self.change(write, ctx);
                write.changes().for_each(|change| self.keep(change, ctx));
            }
        } else if previous == self.applied {
            writes.behind(previous).for_each(|(stamp, write)| self.record(stamp, write, ctx));
        }
        self.took_part(false, ctx);
    }

    /// Whether a part is the one expected. The first of a newer streaming begins it, and drops what was there (G6).
    pub(super) fn is_next_part(&mut self, streaming: u32, part: u32, ctx: &mut Context) -> bool {
        let Some(predecessor) = &mut self.predecessor else { return false };
        if streaming > predecessor.streaming && part == 0 {
            predecessor.begin_streaming(streaming);
            self.drop_half_copy(ctx);
            return true;
        }
        let is_next = streaming == predecessor.streaming && predecessor.next_part == Some(part);
        // Once in a streaming, so that large copies are complete one day too.
        if is_next && part == 1 && sites::fires(Site::CopyRefused) {
            self.refuse_half_copy(ctx);
            return false;
        }
        is_next
    }

    pub(super) fn took_part(&mut self, complete: bool, ctx: &mut Context) {
        let now = ctx.instant();
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.owed = predecessor.take_part(complete, now);
        self.say_received(ctx);
    }

    /// Says that a part has arrived, so that more is sent; not while the archive has more than enough to do.
    pub(super) fn say_received(&mut self, ctx: &mut Context) {
        if ctx.around.keeping.is_full(&ctx.around.limits) {
            return;
        }
        let now = ctx.instant();
        let Some(predecessor) = &mut self.predecessor else { return };
        let Some((streaming, part)) = predecessor.owed.take() else { return };
        predecessor.go_on(now);
        let to = predecessor.node;
        self.send(to, ChainMessage::Received { streaming, part }, ctx);
    }

    /// Binds the source to its joiner once little is missing (G15), and then says, each beat, that it has caught up (G17).
    pub(super) fn bind(&mut self, ctx: &mut Context) {
        let Some(joiner) = self.successor.as_ref().filter(|successor| !successor.serves && self.serves()) else {
            return;
        };
        if self.gate.is_none() && joiner.in_step && joiner.acks && joiner.acked.min(joiner.kept) >= joiner.bind_at {
            // Bound first, said later: what was acknowledged before is at most what was applied before.
            self.gate = Some(Gate { bound: self.applied.sequence, said: None });
        }
        let Some(gate) = &mut self.gate else { return };
        let due = gate.said.is_none_or(|said| ctx.instant() >= said + ctx.around.timing.beat());
        if due && joiner.acked.min(joiner.kept) >= gate.bound {
            gate.said = Some(ctx.instant());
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
