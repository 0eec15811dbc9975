//! Sends the entries of the reply log down the chain, in the `Forward` messages of their writes (guard G28 in docs/internals/protocol.md).
//!
//! A joiner may accept any `Forward` as its first. So each carries the whole log, until the joiner has acknowledged one. Each also
//! carries the floors, because an entry may be evicted before the successor has received it.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChainMessage;
use keyval_messages::writes::Writes;
use keyval_types::{Sequence, Stamp};

use crate::chain::context::Context;
use crate::chain::replication::{Dataset, Replication};

/// A larger log is not repeated in every `Forward` to a joiner. It travels alone, and the writes wait for its acknowledgement.
const MAX_REPEATED_BYTES: usize = 64 << 10;

impl Replication {
    /// Sends the successor the writes after `previous` up to `last`, with their entries.
    pub(in crate::chain::replication) fn send_forward(
        &mut self,
        previous: Stamp,
        last: Sequence,
        mut writes: Writes,
        ctx: &mut Context,
    ) {
        let is_large = self.owes_large_log();
        let Some(successor) = &mut self.successor else { return };
        successor.is_log_in_flight = is_large;
        let is_whole = successor.lacks_reply_log() && !planted::is(Bug::RepliesNotCopied);
        let (to, after) = (successor.node, if is_whole { Sequence(0) } else { previous.sequence });
        if !self.replies.has_nothing_after(after) && !planted::is(Bug::ReplyNotReplicated) {
            let replies = ctx.shared.sent.write_buffer(|buffer| self.replies.copy(after, last, buffer));
            writes = writes.with_replies(replies.freeze());
        }
        let writes = writes.with_groups_version(self.forwarded_groups_version(ctx.shared));
        self.send(to, ChainMessage::Forward { previous, writes }, ctx);
    }

    /// Sends a `Forward` without writes, which asks the successor whether `previous` is its last write.
    pub(in crate::chain::replication) fn send_empty_forward(&mut self, previous: Stamp, ctx: &mut Context) {
        self.send_forward(previous, previous.sequence, Writes::default(), ctx);
    }

    /// Whether the writes for a joiner must wait until it has acknowledged the log.
    #[inline]
    pub(in crate::chain::replication) fn owes_large_log(&self) -> bool {
        self.replies.bytes() > MAX_REPEATED_BYTES && self.successor.as_ref().is_some_and(|it| it.lacks_reply_log())
    }

    /// Sends a joiner the log once. If too many writes pile up before the joiner answers, it gets a new full copy instead of them.
    #[cold]
    pub(in crate::chain::replication) fn send_large_log(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        let Some(successor) = &self.successor else { return };
        let (sent, is_in_flight) = (successor.sent, successor.is_log_in_flight);
        if !is_in_flight {
            self.send_empty_forward(sent, ctx);
        } else if !self.gate.is_closed() && self.backlog.bytes_after(sent.sequence) > ctx.shared.limits.streaming_bytes
        {
            self.restart_transfer(ctx);
            self.send_parts(dataset, ctx);
        }
    }

    /// Takes over the entries of an accepted `Forward`, once its writes have been applied as far as possible.
    #[inline]
    pub(in crate::chain::replication) fn receive_replies(
        &mut self,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut Context,
    ) {
        let (in_flight, mut has_any_for_tail) = (self.writes_in_flight(), false);
        ctx.shared.replies.change(&mut self.replies, |log, senders| {
            has_any_for_tail = log.receive(writes.replies(), previous.sequence, in_flight, senders);
        });
        if has_any_for_tail {
            self.reply_from_tail(previous, writes, ctx);
        }
    }
}
