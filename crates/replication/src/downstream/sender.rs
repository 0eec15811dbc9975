//! The sending end of a full copy: decides which message (*part*) comes next, builds it, and tracks the joining replica's confirmations.
//!
//! An interrupted copy is resumed at its first unconfirmed range (guard G18 in docs/internals/protocol.md).
//! After a broken link, a stall or a new epoch, the joiner keeps the ranges that are complete, and
//! the source remembers a [`Checkpoint`]: what the joiner has confirmed. Both last only while the
//! two stay neighbours in one generation, so the kept ranges are from this source's history.
//!
//! The next copy then opens with an empty `Streamed` message in place of a chunk. Its frame names
//! the first range to be sent. Once the joiner has confirmed that, the writes since the checkpoint
//! follow, and then the remaining ranges. A joiner that lacks the earlier ranges refuses, and the
//! source then starts from the first range.

use std::collections::VecDeque;

use super::large::LargeValue;
use super::stall_timeout;
use super::window::Share;
use crate::context::{Context, TransferCounters};
use crate::limits::Limits;
use crate::log::{Backlog, ENTRY_BYTES};
use keyval_engine::keyspace::{Keyspace, RecordKey, Records};
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{ChainMessage, Change, ChangeRef};
use keyval_messages::writes::Writes;
use keyval_types::{Instant, Sequence, Stamp};

/// Once a full copy has sent this many chunks' worth of client writes in a row, new writes wait until a chunk of keys has been sent.
const MAX_WRITE_CHUNKS: usize = 4;

/// The full copies that are sent to one successor in one epoch. They are numbered from 1.
#[derive(Clone, Debug, Default)]
pub(super) struct TransferSender {
    current: Option<Box<OutgoingTransfer>>,
    /// The number of full copies started in this epoch.
    started: u32,
    /// The number of the newest copy whose first message the successor has certainly received. That message makes it drop its old data.
    newest_seen: u32,
    /// What the successor has confirmed of the last copy, if the next one can continue from there.
    checkpoint: Option<Checkpoint>,
}

/// How far a copy has got.
#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    /// The number of complete ranges. It is not zero, and only in a rewind that of all ranges.
    ranges: usize,
    /// The last write that those ranges reflect.
    sent: Stamp,
}

/// The sender's state of a full copy in progress.
#[derive(Clone, Debug)]
struct OutgoingTransfer {
    /// Identifies the transfer within this epoch.
    number: u32,
    /// The flow-control window that this copy's unconfirmed messages count toward.
    share: Share,
    /// The number of messages sent so far, which is also the number of the next one.
    next_part: u32,
    /// The number of messages that the joining replica has confirmed.
    received: u32,
    /// The number of ranges in the shard.
    ranges: usize,
    /// The index of the range that is being sent.
    position: usize,
    /// The last key or element read from that range. The next chunk starts after it.
    after: Option<RecordKey>,
    /// The large value that is being sent in pieces.
    large: Option<LargeValue>,
    /// Bytes of writes sent since the last chunk of keys.
    writes: usize,
    /// The last write that the messages sent so far reflect.
    sent: Stamp,
    /// When the joining replica last confirmed a message, or else when the copy started.
    confirmed_at: Instant,
    /// For each unconfirmed message, how far the copy has got once that has arrived.
    checkpoints: VecDeque<Option<Checkpoint>>,
    /// For a resumed copy, the shard's last write when it was resumed.
    resumed_at: Option<Sequence>,
}

/// What a transfer in progress needs next.
pub(super) enum NextStep {
    /// Start over: the joining replica cannot keep up, and the writes that it lacks cannot be buffered for ever.
    Restart,
    /// End the copy: the joining replica has confirmed every message.
    Finish,
    /// Ask the joining replica to keep the ranges before the index `position`.
    Resume { position: usize },
    /// Send client writes, or else a chunk of the range with the index `position`. The message needs room in the flow-control window `share`, if there is one.
    Send { writes: bool, share: Option<Share>, position: usize },
}

impl TransferSender {
    /// The state for the next epoch, if that has the same joining replica.
    pub fn for_next_epoch(&self) -> Self {
        Self { checkpoint: self.checkpoint, ..Self::default() }
    }

    #[inline]
    pub fn is_active(&self) -> bool {
        self.current.is_some()
    }

    /// Whether any transfer was started in this epoch.
    pub fn has_started(&self) -> bool {
        self.started > 0
    }

    /// Records that the successor has received the first message of copy `number`.
    pub fn note_seen(&mut self, number: u32) {
        self.newest_seen = self.newest_seen.max(number.min(self.started));
    }

    /// Whether the successor may still drop its data, because the first message of a full copy may be in flight.
    pub fn may_drop_copy(&self) -> bool {
        self.newest_seen < self.started
    }

    /// Whether a copy is in progress that has not stalled, and is newer than copy number `refused`, which the successor has given up.
    pub(super) fn is_healthy(&self, refused: u32, ctx: &impl Context) -> bool {
        let Some(transfer) = &self.current else { return false };
        let timing = ctx.env().mesh.timing();
        // The first message of a resumed copy is short, so its confirmation is due soon.
        let is_resuming = transfer.awaits_consent() && !transfer.is_read();
        let timeout = if is_resuming { timing.failure_timeout * 2 } else { stall_timeout(timing) };
        refused < transfer.number && ctx.instant() < transfer.confirmed_at + timeout
    }

    /// Makes the next copy start from the first range, if the successor has not agreed to resume this one.
    pub(super) fn forget_refused_checkpoint(&mut self) {
        if self.current.as_ref().is_some_and(|transfer| transfer.awaits_consent()) {
            self.checkpoint = None;
        }
    }

    /// Starts the next transfer, at the checkpoint if the backlog has the writes since then. The
    /// caller has cancelled the previous one.
    pub(super) fn start(&mut self, share: Share, backlog: &Backlog, ranges: usize, ctx: &mut impl Context) {
        let most = ctx.env().limits.streaming_bytes;
        self.checkpoint.take_if(|it| !backlog.knows(it.sent) || backlog.bytes_after(it.sent.sequence) > most);
        self.start_at(self.checkpoint, share, backlog, ranges, ctx);
        ctx.resources_mut().transfers.streamings += 1;
    }

    /// Starts a rewind, and returns its number. That is a copy which resumes behind the last range,
    /// at the write `common`. The caller sends its first message.
    pub(super) fn start_rewind(
        &mut self,
        share: Share,
        common: Stamp,
        backlog: &Backlog,
        ranges: usize,
        ctx: &mut impl Context,
    ) -> u32 {
        assert!(!self.may_drop_copy(), "a rewind begins while a full copy may arrive");
        self.checkpoint = None;
        // A late patch does no harm: it fits only a copy whose acknowledgements cannot count.
        self.newest_seen += 1;
        let transfer = self.start_at(Some(Checkpoint { ranges, sent: common }), share, backlog, ranges, ctx);
        transfer.begin_part(ctx);
        transfer.end_part();
        transfer.number
    }

    fn start_at(
        &mut self,
        checkpoint: Option<Checkpoint>,
        share: Share,
        backlog: &Backlog,
        ranges: usize,
        ctx: &impl Context,
    ) -> &mut OutgoingTransfer {
        self.started += 1;
        self.current.insert(Box::new(OutgoingTransfer {
            number: self.started,
            share,
            next_part: 0,
            received: 0,
            after: None,
            large: None,
            ranges,
            position: checkpoint.map_or(0, |checkpoint| checkpoint.ranges),
            writes: 0,
            sent: checkpoint.map_or(backlog.last(), |checkpoint| checkpoint.sent),
            confirmed_at: ctx.instant(),
            checkpoints: VecDeque::new(),
            resumed_at: checkpoint.map(|_| backlog.last().sequence),
        }))
    }

    /// Ends the copy in progress, and frees the flow-control room of its unconfirmed messages.
    pub fn cancel(&mut self, ctx: &mut impl Context) {
        let Some(transfer) = self.current.take() else { return };
        ctx.resources_mut().window.release(transfer.share, transfer.next_part - transfer.received);
    }

    /// Ends the copy in progress if its number is at most `streaming`. The joiner has kept nothing of it.
    pub(super) fn on_declined(&mut self, streaming: u32, ctx: &mut impl Context) {
        self.note_seen(streaming);
        if self.started <= streaming {
            self.cancel(ctx);
            self.checkpoint = None;
        }
    }

    /// Ends a copy whose messages are all confirmed. Returns the last write that the joining replica has.
    pub(super) fn finish(&mut self) -> Option<Stamp> {
        self.current.take().map(|transfer| transfer.sent)
    }

    /// The writes after this sequence number have not been sent yet.
    pub(super) fn backlog_floor(&self) -> Option<Sequence> {
        let transfer = self.current.as_ref()?;
        (transfer.next_part > 0 || transfer.resumed_at.is_some()).then_some(transfer.sent.sequence)
    }

    /// Whether clients write faster than the joining replica receives. New writes then wait for the next chunk of keys, or the copy
    /// would never finish.
    #[inline]
    pub(super) fn is_behind(&self, limits: &Limits) -> bool {
        self.current.as_ref().is_some_and(|transfer| transfer.writes >= MAX_WRITE_CHUNKS * limits.chunk_bytes)
    }

    /// When a message must be sent regardless of the bandwidth limit, so that the joining replica does not time out.
    pub(super) fn keepalive_at(&self, ctx: &impl Context) -> Option<Instant> {
        let transfer = self.current.as_ref()?;
        (!transfer.is_read() && ctx.env().limits.moving.is_some())
            .then(|| transfer.confirmed_at + stall_timeout(ctx.env().mesh.timing()) / 2)
    }

    /// What the copy in progress should do next. None if there is no copy, or if it must wait for a confirmation.
    #[inline]
    pub(super) fn next_step(&self, backlog: &Backlog, limits: &Limits) -> Option<NextStep> {
        let transfer = self.current.as_ref()?;
        // Before the first chunk the joining replica misses no writes, because that chunk will reflect everything applied by then.
        let behind = self.backlog_floor().map_or(0, |sent| backlog.bytes_after(sent));
        if behind > limits.streaming_bytes {
            return Some(NextStep::Restart);
        }
        let in_flight = transfer.next_part - transfer.received;
        if transfer.awaits_consent() {
            return (in_flight == 0).then_some(NextStep::Resume { position: transfer.position });
        }
        // The joining replica applies a rewind only once it has all writes that the patch reflects.
        let is_complete = transfer.is_read() && transfer.resumed_at.is_none_or(|at| at <= transfer.sent.sequence);
        if is_complete && in_flight == 0 {
            return Some(NextStep::Finish);
        }
        let writes = behind > if is_complete { limits.dirty_bytes } else { 0 } && !planted::is(Bug::ChunksMissWrites);
        let most = limits
            .parts_a_range
            .saturating_mul(transfer.ranges as u32)
            .min(limits.parts_a_joiner.max(limits.parts_a_range));
        if in_flight >= most || transfer.is_read() && !writes {
            return None;
        }
        Some(NextStep::Send { writes, share: transfer.share_needed(writes), position: transfer.position })
    }

    /// Builds the first message of a resumed copy.
    pub(super) fn next_resumption(&mut self, ctx: &mut impl Context) -> Option<ChainMessage> {
        let transfer = self.current.as_mut()?;
        let part = transfer.begin_part(ctx);
        transfer.end_part();
        let previous = transfer.sent;
        Some(ChainMessage::Streamed { streaming: transfer.number, part, previous, writes: Writes::default() })
    }

    /// Builds the copy's next message from the client writes that the joining replica lacks.
    pub(super) fn next_writes(
        &mut self,
        backlog: &Backlog,
        limit: usize,
        ctx: &mut impl Context,
    ) -> Option<ChainMessage> {
        let transfer = self.current.as_mut()?;
        let part = transfer.begin_part(ctx);
        let commands_after = planted::is(Bug::RecipesToJoiner).then_some(Sequence(0));
        let batch = backlog.batch_after(transfer.sent, commands_after, limit, &mut ctx.resources_mut().sent);
        // The writes that have piled up during an interruption are no reason to delay clients.
        if transfer.resumed_at.is_none_or(|resumed_at| batch.last.sequence > resumed_at) {
            transfer.writes += batch.bytes;
        }
        let previous = std::mem::replace(&mut transfer.sent, batch.last);
        transfer.end_part();
        Some(ChainMessage::Streamed { streaming: transfer.number, part, previous, writes: batch.writes })
    }

    /// Builds the copy's next message from the current range, given with its stamp. `applied` is the shard's last write. Also returns its cost for the bandwidth limit.
    pub(super) fn next_chunk(
        &mut self,
        range: (&Keyspace, Stamp),
        applied: Stamp,
        limit: usize,
        ctx: &mut impl Context,
    ) -> Option<(ChainMessage, usize)> {
        let transfer = self.current.as_mut()?;
        let part = transfer.begin_part(ctx);
        // The chunk is read now, so it reflects every write applied so far. Earlier writes have already been sent.
        transfer.sent = applied;
        transfer.writes = 0;
        let before = ctx.resources().transfers;
        let message = transfer.next_records(range, part, limit, &mut ctx.resources_mut().transfers);
        transfer.end_part();
        let after = ctx.resources().transfers;
        let count = (after.entries_streamed - before.entries_streamed) as usize;
        Some((message, (after.bytes_streamed - before.bytes_streamed) as usize + count * ENTRY_BYTES))
    }

    /// Handles the joining replica's confirmation of all messages of copy `number` up to `part`.
    pub(super) fn on_received(&mut self, number: u32, part: u32, ctx: &mut impl Context) {
        self.note_seen(number);
        let Some(transfer) = &mut self.current else { return };
        if transfer.number != number || part >= transfer.next_part || part < transfer.received {
            return;
        }
        let count = part + 1 - transfer.received;
        ctx.resources_mut().window.release(transfer.share, count);
        self.checkpoint = transfer.checkpoints.drain(..count as usize).next_back().flatten();
        transfer.received = part + 1;
        transfer.confirmed_at = ctx.instant();
    }
}

impl OutgoingTransfer {
    /// Whether all keys have been read and sent.
    fn is_read(&self) -> bool {
        self.position == self.ranges
    }

    /// Counts the copy's next message as in flight, and returns its number.
    fn begin_part(&mut self, ctx: &mut impl Context) -> u32 {
        let part = self.next_part;
        self.next_part += 1;
        ctx.resources_mut().window.take(self.share);
        part
    }

    /// Records how far the message that was just built takes the copy.
    fn end_part(&mut self) {
        let is_resumable = (1..self.ranges).contains(&self.position);
        self.checkpoints.push_back(is_resumable.then_some(Checkpoint { ranges: self.position, sent: self.sent }));
    }

    /// Whether this copy resumes another, and the joining replica has yet to confirm that.
    fn awaits_consent(&self) -> bool {
        self.resumed_at.is_some() && self.received == 0
    }

    /// The flow-control window in which the next message needs room, if any. A started copy may always have one message in flight,
    /// or its receiver would time out. Client writes and the chunk after them are exempt too, because clients would wait.
    fn share_needed(&self, writes: bool) -> Option<Share> {
        let stands_still = self.next_part > 0 && self.received == self.next_part;
        (!stands_still && !writes && self.writes == 0).then_some(self.share)
    }

    /// Builds a message with the next keys or elements, or with the next piece of a value that is larger than a chunk.
    fn next_records(
        &mut self,
        (keyspace, stamp): (&Keyspace, Stamp),
        part: u32,
        limit: usize,
        transfers: &mut TransferCounters,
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
        if records.is_last {
            self.position += 1;
            self.after = None;
        }
        records_message(self.number, part, records.changes, records.is_last.then_some(stamp))
    }

    /// The next piece of the value that is being sent, unless that value has been replaced.
    fn next_piece(
        &mut self,
        keyspace: &Keyspace,
        part: u32,
        limit: usize,
        transfers: &mut TransferCounters,
    ) -> Option<ChainMessage> {
        let large = self.large.take()?;
        self.after = Some(large.record().clone());
        let piece;
        (piece, self.large) = large.next(keyspace, limit)?;
        transfers.bytes_streamed += piece.data.len() as u64;
        Some(piece.into_message(self.number, part))
    }
}

/// Plain strings are sent as a `Chunk`, which is faster to encode and to load.
fn records_message(streaming: u32, part: u32, records: Vec<Change>, complete: Option<Stamp>) -> ChainMessage {
    if records.iter().any(|record| ChangeRef::from(record).needs_data_types()) {
        return ChainMessage::Records { streaming, part, records, complete };
    }
    let string = |record| if let Change::Put(key, value) = record { Some((key, value)) } else { None };
    ChainMessage::Chunk { streaming, part, entries: records.into_iter().filter_map(string).collect(), complete }
}
