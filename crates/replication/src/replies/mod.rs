//! The *reply log* of a shard, with which a numbered command runs at most once (guards G28 to G30 in docs/internals/protocol.md).
//! `exactly_once` is the senders' end.
//!
//! - A head records the reply of a numbered command under the sequence of the shard's next write. That is the command's own write, if it
//!   makes one. The entry travels with that write, so any later head has both or neither.
//! - A joiner receives the whole log before it acknowledges anything.
//! - An entry stays until its sender's low-water mark has passed it or the sender is dead. Such a command never runs again.
//! - An entry that the bound evicts leaves a *floor*. A command at or below the floor that may have run does not run.
//!
//! `log` holds the entries of one shard, `senders` the marks, and `budget` the bound. `admission` decides whether a command runs.
//! `messages` keeps what a write has published in the same way.

mod admission;
mod budget;
mod log;
mod messages;
pub mod rejections;
mod senders;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::replies::{ReplyEntry, StoredReply};
use keyval_messages::response::Response;
use keyval_messages::writes::Writes;
use keyval_types::Sequence;
use keyval_wire::codec;

pub use admission::Verdict;
use budget::Budget;
pub use budget::MAX_REPLY_LOG_BYTES;
pub(crate) use log::ReplyLog;
use senders::Senders;

use crate::exactly_once::{Sender, WriteId};
use crate::log::InFlight;
use keyval_dictionary::Dictionary;

/// A larger reply is not kept.
const MAX_REPLY_BYTES: usize = 1 << 20;

/// The limit for the reply of a blocking pop, which has the only copy of its elements.
const MAX_POP_REPLY_BYTES: usize = 16 << 20;

/// The capacity that the buffer for encoding keeps between replies.
const SCRATCH_BYTES: usize = 64 << 10;

/// What the reply logs of a store share.
#[derive(Clone, Debug, Default)]
pub struct SharedReplies {
    senders: Senders,
    budget: Budget,
    /// Holds a reply's CBOR while its entry is written.
    scratch: Vec<u8>,
}

impl SharedReplies {
    /// Learns from a new dictionary which senders are dead.
    pub fn adopt(&mut self, before: Option<&Dictionary>, dictionary: &Dictionary) {
        self.senders.adopt(before, dictionary);
    }

    /// The size of all logs.
    pub fn bytes(&self) -> usize {
        self.budget.bytes()
    }

    /// Whether the logs have grown enough for [`Replication::sweep_replies`](crate::Replication::sweep_replies).
    #[inline]
    pub fn is_sweep_due(&self) -> bool {
        self.budget.is_sweep_due()
    }

    /// Trims the logs of all ranges, including those that get no more writes, and evicts entries if the bound requires that.
    #[cold]
    pub(crate) fn sweep(&mut self, logs: &mut [(&mut ReplyLog, InFlight)]) {
        let was_full = self.budget.is_full();
        for (log, in_flight) in logs.iter_mut() {
            self.change(log, |log, senders| log.trim(*in_flight, senders));
        }
        let sizes = logs.iter().map(|(log, _)| log.bytes());
        if let Some(limit) = self.budget.eviction_limit(was_full, sizes) {
            for (log, in_flight) in logs.iter_mut() {
                self.change(log, |log, _| log.evict(*in_flight, limit));
            }
        }
        self.budget.finish_sweep();
    }

    /// Counts a log that has come from another store.
    pub(crate) fn charge(&mut self, log: &ReplyLog) {
        self.budget.resize(0, log.bytes());
    }

    /// Stops counting a log that moves to another store.
    pub(crate) fn release(&mut self, log: &ReplyLog) {
        self.budget.resize(log.bytes(), 0);
    }

    /// Changes a log, and accounts for its new size.
    #[inline]
    fn change<T>(&mut self, log: &mut ReplyLog, change: impl FnOnce(&mut ReplyLog, &mut Senders) -> T) -> T {
        let before = log.bytes();
        let result = change(log, &mut self.senders);
        self.budget.resize(before, log.bytes());
        result
    }
}

impl ReplyLog {
    /// Records the reply of a command that has run and is not committed yet. Its write will take
    /// `log_entries` sequence numbers, of which the reply gets the last. `is_pop` is asked only about a large reply.
    #[inline]
    pub fn record(
        &mut self,
        id: &WriteId,
        response: &Response,
        (in_flight, log_entries): (InFlight, usize),
        is_pop: impl Fn() -> bool,
        shared: &mut SharedReplies,
    ) {
        let SharedReplies { senders, budget, scratch } = shared;
        let Sender { node, incarnation, source } = id.sender;
        let WriteId { number, low_water, .. } = *id;
        let sequence = Sequence(in_flight.applied.0 + log_entries.max(1) as u64);
        // An entry has the format of level 9, in which a rejection is an error.
        let error;
        let reply = match response {
            Response::Reply(reply) if !matches!(reply, Reply::Error(_)) => reply,
            _ => {
                error = rejections::encode_response(response.clone());
                &error
            }
        };
        let reply = stored_form(reply, is_pop, budget, scratch);
        let entry = ReplyEntry { sequence, node, incarnation, source, number, low_water, reply };
        let before = self.bytes();
        self.push(&entry, in_flight, senders);
        budget.resize(before, self.bytes());
        if !scratch.is_empty() {
            scratch.clear();
            scratch.shrink_to(SCRATCH_BYTES);
        }
    }

    /// Takes over the entries of an accepted `Forward`, once its writes have been applied as far as
    /// possible.
    #[inline]
    pub fn on_forward(&mut self, previous: Sequence, writes: &Writes, in_flight: InFlight, shared: &mut SharedReplies) {
        shared.change(self, |log, senders| log.receive(writes.replies(), previous, in_flight, senders));
    }

    /// Empties the log, because the writes that it describes are gone, or belong to an earlier generation.
    pub fn clear(&mut self, shared: &mut SharedReplies) {
        self.replace(Self::default(), shared);
    }

    pub fn replace(&mut self, entries: Self, shared: &mut SharedReplies) {
        shared.change(self, |log, _| *log = entries);
    }

    /// Takes the entries that may still be needed out of a log that ends.
    pub fn take(&mut self, in_flight: InFlight, shared: &mut SharedReplies) -> Self {
        let mut log = std::mem::take(self);
        shared.release(&log);
        log.trim(in_flight, &shared.senders);
        log
    }
}

#[inline]
fn sender_of(entry: &ReplyEntry<'_>) -> Sender {
    Sender { node: entry.node, incarnation: entry.incarnation, source: entry.source }
}

#[inline]
fn stored_form<'a>(
    reply: &'a Reply,
    is_pop: impl Fn() -> bool,
    budget: &mut Budget,
    scratch: &'a mut Vec<u8>,
) -> StoredReply<'a> {
    let mut fits =
        |bytes: usize| (bytes <= MAX_REPLY_BYTES || bytes <= MAX_POP_REPLY_BYTES && is_pop()) && budget.admits(bytes);
    match reply {
        Reply::Simple(text) if text == "OK" => StoredReply::Ok,
        Reply::Null => StoredReply::Null,
        Reply::Integer(integer) => StoredReply::Integer(*integer),
        _ if !fits(reply.bulk_bytes()) => StoredReply::TooLarge,
        Reply::Bulk(bytes) => StoredReply::Bulk(bytes),
        _ => {
            codec::encode_into(reply, &mut *scratch);
            if fits(scratch.len()) { StoredReply::Cbor(scratch) } else { StoredReply::TooLarge }
        }
    }
}

/// None if the reply was not kept.
fn restore(stored: StoredReply<'_>) -> Option<Response> {
    Some(match stored {
        StoredReply::Ok => Reply::ok().into(),
        StoredReply::Null => Reply::Null.into(),
        StoredReply::Integer(integer) => Reply::Integer(integer).into(),
        StoredReply::Bulk(bytes) => Reply::Bulk(Bytes::copy_from_slice(bytes)).into(),
        StoredReply::Cbor(bytes) => rejections::decode_response(codec::decode(bytes).ok()?),
        StoredReply::TooLarge | StoredReply::Floor | StoredReply::Messages(_) => return None,
    })
}
