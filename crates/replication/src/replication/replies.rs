//! Connects the reply log to the writes that its entries travel with.

use keyval_faults::planted::{self, Bug};
use keyval_messages::response::Response;
use keyval_messages::writes::Writes;
use keyval_types::{Sequence, Stamp};

use super::Replication;
use crate::context::Context;
use crate::exactly_once::WriteId;
use crate::replies::{SharedReplies, Verdict, is_tail_of_pair};

impl Replication {
    /// Decides whether this head runs a numbered command, which is about to run.
    #[inline]
    pub fn verdict(&mut self, id: &WriteId, writes: bool, shared: &mut SharedReplies) -> Verdict {
        self.replies.verdict(id, writes, &self.membership, shared)
    }

    /// Records the reply of a command that has run and is not committed yet. Its write will take
    /// `log_entries` sequence numbers, of which the reply gets the last. `is_pop` is asked only about a large reply.
    #[inline]
    pub fn record_reply(
        &mut self,
        id: &WriteId,
        response: &Response,
        log_entries: usize,
        is_pop: impl Fn() -> bool,
        shared: &mut SharedReplies,
    ) {
        self.replies.record(id, response, (self.log.in_flight(&self.membership), log_entries), is_pop, shared);
    }

    /// Trims the reply logs of all replicas of a store, and evicts entries if their bound requires that.
    pub fn sweep_replies<'a>(replicas: impl Iterator<Item = &'a mut Self>, shared: &mut SharedReplies) {
        let mut logs: Vec<_> = replicas.map(|it| (&mut it.replies, it.log.in_flight(&it.membership))).collect();
        shared.sweep(&mut logs);
    }

    /// Marks the reply to the last write for the tail to send, if that is safe. The head must then not send it.
    pub fn leave_reply_to_tail(&mut self, id: &WriteId, ctx: &impl Context) -> bool {
        let write = self.applied().sequence;
        // The sender stops waiting for its tail when the chain that it knows has changed, so that must be this one.
        let is_same_chain = (self.chain().changed..=ctx.env().mesh.version()).contains(&id.version);
        let waits_only_for_tail =
            !self.authority.is_clean_frozen(ctx.instant()) && write <= self.archive.ack_limit(&ctx.env().limits);
        is_same_chain
            && is_tail_of_pair(self.chain(), &id.sender)
            && waits_only_for_tail
            && self.replies.leave_to_tail(write, &ctx.resources().replies)
    }

    /// Answers the marked entries of a `Forward` that has just been applied.
    pub(super) fn reply_from_tail(&mut self, previous: Stamp, writes: &Writes, ctx: &mut impl Context) {
        let Some((first, _)) = writes.iter_after(previous).find(|(stamp, _)| stamp.epoch == self.epoch()) else {
            return;
        };
        let of_this_epoch = first.sequence..=self.applied().sequence;
        let acknowledged = match () {
            () if planted::is(Bug::MiddleReplies) => self.applied().sequence,
            () if self.may_acknowledge(ctx) => self.acked_downstream(&ctx.env().limits),
            () => Sequence(0),
        };
        let owner = ((ctx.env().me, ctx.env().incarnation), self.id());
        ctx.resources_mut().replies.answer_from_tail(owner, writes, of_this_epoch, acknowledged);
    }
}
