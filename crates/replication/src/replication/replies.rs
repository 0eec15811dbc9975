//! Connects the reply log to the writes that its entries travel with.

use keyval_dictionary::TAKE_OVER_JUMP;
use keyval_messages::pubsub::{Addressee, Announcement, LogId, WritePosition};
use keyval_messages::response::Response;
use keyval_types::RangeId;

use super::Replication;
use crate::exactly_once::WriteId;
use crate::replies::{SharedReplies, Verdict};

impl Replication {
    /// Decides whether this head runs a numbered command, which is about to run.
    #[inline]
    pub fn verdict(&mut self, id: &WriteId, range: RangeId, writes: bool, shared: &mut SharedReplies) -> Verdict {
        self.replies.verdict(id, range, writes, &self.membership, shared)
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

    /// The position of the last write.
    pub fn last_write(&self) -> WritePosition {
        // A takeover may also take the generation back.
        let restarts = self.chain().generation.0 + (self.epoch().0 / TAKE_OVER_JUMP) * 1024;
        WritePosition { log: LogId::new(self.id(), restarts), sequence: self.applied().sequence }
    }

    /// Records what the last write has published for one node. That write must not have been forwarded yet.
    pub fn record_messages(&mut self, addressee: &Addressee, shared: &mut SharedReplies) {
        self.replies.record_messages(self.last_write(), addressee, self.log.in_flight(&self.membership), shared);
    }

    /// The messages of earlier writes that their addressees may lack.
    pub fn unconfirmed_messages(&self, shared: &SharedReplies) -> Vec<Announcement> {
        self.replies.unconfirmed_messages(shared)
    }

    /// Trims the reply logs of all replicas of a store, and evicts entries if their bound requires that.
    pub fn sweep_replies<'a>(replicas: impl Iterator<Item = &'a mut Self>, shared: &mut SharedReplies) {
        let mut logs: Vec<_> = replicas.map(|it| (&mut it.replies, it.log.in_flight(&it.membership))).collect();
        shared.sweep(&mut logs);
    }
}
