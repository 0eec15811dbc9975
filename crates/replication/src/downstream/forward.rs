//! Sends the successor the writes that it lacks, from the backlog.
//!
//! The entries of the reply log travel in the `Forward` messages of their writes (guard G28 in
//! docs/internals/protocol.md). A joiner may accept any `Forward` as its first. So each carries the
//! whole reply log, until the joiner has acknowledged one. Each also carries the floors, because an
//! entry may be evicted before the successor has received it.

use std::ops::Range;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChainMessage;
use keyval_messages::writes::Writes;
use keyval_types::{Sequence, Stamp};

use super::{Downstream, Source};
use crate::context::Context;
use crate::dataset::Dataset;

/// The number of entries in a `Forward` that counts as a partial batch. Further writes wait for its
/// acknowledgement, or until they fill a batch. No write waits behind a smaller `Forward`, which
/// means that the load is light, or behind a full one.
const PARTIAL_BATCH: Range<u64> = 4..64;

/// A larger reply log is not repeated in every `Forward` to a joiner. It travels alone, and the writes wait for its acknowledgement.
const MAX_REPEATED_BYTES: usize = 64 << 10;

impl Downstream {
    /// Like [`Downstream::forward`], but a busy head lets small writes collect until its last partial batch is acknowledged. This
    /// is Nagle's algorithm, in Minshall's variant.
    #[inline]
    pub(crate) fn forward_in_batches(&mut self, source: &mut Source, dataset: &impl Dataset, ctx: &mut impl Context) {
        let applied = source.log.applied();
        let Some(successor) = self.successor.as_mut().filter(|it| it.is_synced() && it.sent() < applied) else {
            return;
        };
        let sent = successor.sent().sequence;
        let entries = applied.sequence.0 - sent.0;
        let is_partial = successor.serves()
            && source.membership.is_head()
            && entries < PARTIAL_BATCH.end
            && source.log.backlog().is_less_after(sent, ctx.env().limits.chunk_bytes / 4);
        if is_partial && successor.has_partial_batch_in_flight() {
            return;
        }
        if is_partial && PARTIAL_BATCH.contains(&entries) {
            successor.begin_partial_batch(applied.sequence);
        }
        self.forward(source, dataset, ctx);
    }

    /// Sends the successor the writes that it has not been sent yet, once its position is known.
    pub(crate) fn forward(&mut self, source: &mut Source, dataset: &impl Dataset, ctx: &mut impl Context) {
        let Source { membership, log, .. } = *source;
        while let Some(successor) = self.successor.as_ref().filter(|successor| successor.is_synced()) {
            let previous = successor.sent();
            if previous >= log.applied() {
                return;
            }
            if self.owes_large_log(source) {
                return self.send_large_log(source, dataset, ctx);
            }
            let throttled_bytes = successor.throttled_bytes().filter(|_| !self.gate.is_closed());
            let behind = throttled_bytes.map_or(0, |_| log.backlog().bytes_after(previous.sequence));
            let throttled_bytes = throttled_bytes.filter(|_| behind > ctx.env().limits.chunk_bytes);
            if let Some(sent_bytes) = throttled_bytes {
                let limits = &ctx.env().limits;
                // A throttled catch-up never ends if clients write as fast as the bandwidth limit allows. So after a full copy's
                // worth of bytes, the rest is sent unthrottled. If too much is left, a full copy starts instead, which can slow
                // clients down.
                let most = log.copy_bytes(dataset).max(limits.dirty_bytes).min(limits.streaming_bytes);
                if behind > most || sent_bytes > most && behind > limits.dirty_bytes {
                    self.restart_transfer(source, ctx);
                    return self.send_parts(source, dataset, ctx);
                }
                if sent_bytes <= most && !self.budget_allows(membership, ctx) {
                    return;
                }
            }
            let Some(successor) = &mut self.successor else { return };
            let batch = successor.take_batch(log, throttled_bytes, ctx);
            self.send_forward(source, (previous, batch.last.sequence), batch.writes, ctx);
            if throttled_bytes.is_some() {
                super::transfer::charge_budget(membership, batch.bytes, ctx);
            }
        }
    }

    /// Resends the writes that the successor missed after `from`.
    pub(super) fn repair(&mut self, source: &mut Source, dataset: &impl Dataset, from: Stamp, ctx: &mut impl Context) {
        let log = source.log;
        let Some(successor) = &mut self.successor else { return };
        successor.begin_repair(from, log, self.gate.is_closed(), ctx);
        if !successor.is_synced() {
            return self.send_empty_forward(source, from, ctx);
        }
        let missed = log.applied().sequence.0 - from.sequence.0;
        ctx.resources_mut().transfers.writes_repaired += missed;
        // An empty Forward tells the successor at once that it is in sync, even if its writes must wait for the bandwidth budget.
        if missed == 0 || log.backlog().bytes_after(from.sequence) > ctx.env().limits.chunk_bytes {
            self.send_empty_forward(source, from, ctx);
        }
        self.forward(source, dataset, ctx);
    }

    /// Sends the successor the writes after `previous` up to `last`, with their entries of the reply log.
    fn send_forward(
        &mut self,
        source: &mut Source,
        (previous, last): (Stamp, Sequence),
        mut writes: Writes,
        ctx: &mut impl Context,
    ) {
        let has_large_log = self.owes_large_log(source);
        let Some(successor) = &mut self.successor else { return };
        successor.on_forward_sent(has_large_log);
        let sends_all = successor.lacks_reply_log() && !planted::is(Bug::RepliesNotCopied);
        let after = if sends_all { Sequence(0) } else { previous.sequence };
        if !source.replies.has_nothing_after(after) && !planted::is(Bug::ReplyNotReplicated) {
            let replies = ctx.resources_mut().sent.write_buffer(|buffer| source.replies.copy(after, last, buffer));
            writes = writes.with_replies(replies.freeze());
        }
        let writes = writes.with_groups_version(source.log.forwarded_groups_version(source.membership, ctx.env()));
        source.membership.send(successor.node(), ChainMessage::Forward { previous, writes }, ctx);
    }

    /// Sends a `Forward` without writes, which asks the successor whether `previous` is its last write.
    pub(super) fn send_empty_forward(&mut self, source: &mut Source, previous: Stamp, ctx: &mut impl Context) {
        self.send_forward(source, (previous, previous.sequence), Writes::default(), ctx);
    }

    /// Whether the writes for a joiner must wait until it has acknowledged the reply log.
    #[inline]
    fn owes_large_log(&self, source: &Source) -> bool {
        source.replies.bytes() > MAX_REPEATED_BYTES && self.successor.as_ref().is_some_and(|it| it.lacks_reply_log())
    }

    /// Sends a joiner the reply log once. If too many writes pile up before the joiner answers, it gets a new full copy instead of them.
    #[cold]
    fn send_large_log(&mut self, source: &mut Source, dataset: &impl Dataset, ctx: &mut impl Context) {
        let Some(successor) = &self.successor else { return };
        let sent = successor.sent();
        let unsent_bytes = source.log.backlog().bytes_after(sent.sequence);
        if !successor.is_log_in_flight() {
            self.send_empty_forward(source, sent, ctx);
        } else if !self.gate.is_closed() && unsent_bytes > ctx.env().limits.streaming_bytes {
            self.restart_transfer(source, ctx);
            self.send_parts(source, dataset, ctx);
        }
    }
}
