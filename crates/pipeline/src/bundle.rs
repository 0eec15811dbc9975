//! Runs a message of raw commands on the worker that has their shard, and gathers the replies.
//!
//! The commands run directly and in order, up to the first that the store declines. The replies
//! leave together, once none of them waits for replication any more.

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dispatch::errors;
use keyval_engine::commands::signal::error_text;
use keyval_engine::commands::{Call, ReplyWriter};
use keyval_messages::batch::CommandBatch;
use keyval_messages::batch::{BatchReplies, MAX_BATCH_COMMANDS, ReplyInfo};
use keyval_messages::client::Reply;
use keyval_messages::request::Outcome;
use keyval_resp::{self as resp, Protocol};
use keyval_store::direct::{Client, ClientOptions, DirectCall, Execution, Lookahead};
use keyval_store::exactly_once::Attempt;
use keyval_store::store::{PREFETCH_GROUP, Store};
use keyval_types::{Database, NodeId, Now, RangeId, Stamp, Version};
use smallvec::SmallVec;

use crate::worker::WorkerState;

/// A longer reply travels as a value rather than as RESP bytes, so that the client's node can write
/// it in chunks.
const MAX_ENCODED_BYTES: usize = 16 << 10;

/// Once the replies for another node reach this size, the remaining commands are declined.
const MAX_REPLY_BYTES: usize = 1 << 20;

/// The room with which the encoded replies of a bundle begin.
const MIN_REPLY_BYTES: usize = 4 << 10;

/// A message of raw commands at its receiver, with the replies so far.
#[derive(Debug)]
pub struct Bundle {
    message: CommandBatch,
    /// The node that has sent the message, unless it is this one.
    peer: Option<NodeId>,
    /// None if the message is invalid. All its commands are then declined.
    client: Option<ClientOptions>,
    /// The reply to each command that has run, with its execution time in nanoseconds.
    answers: SmallVec<[(Answer, u64); 1]>,
    encoded: Bytes,
}

#[derive(Debug)]
enum Answer {
    /// The reply is the next so many bytes of `Bundle::encoded`.
    Encoded(usize),
    /// An error, a large value that is shared with the keyspace, or a reply that was built as a value.
    Value(Reply),
    /// The write is being replicated.
    Waiting,
}

/// Observes the commands of a bundle on the worker that executes them.
pub trait Meter {
    /// What the meter remembers while a command runs.
    type Start;

    /// A command is about to run. The store may still decline it.
    fn start(&mut self, call: Call<'_>) -> Self::Start;

    /// A command has run. Returns its execution time in nanoseconds, or zero if it was not timed.
    fn finish(&mut self, start: Self::Start, call: &DirectCall<'_>, execution: Execution) -> u64;
}

impl Bundle {
    /// The bundle for a message from a router of this node.
    pub fn local(message: CommandBatch, client: ClientOptions) -> Self {
        let answers = SmallVec::new();
        Self { message, peer: None, client: Some(client), answers, encoded: Bytes::new() }
    }

    /// The bundle for a message from another node.
    pub fn of_peer(peer: NodeId, message: CommandBatch) -> Self {
        let protocol = if message.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let is_first_send = message.numbering.is_none_or(|numbering| numbering.first.attempt == Attempt::First);
        let database = Database::new(message.database.into()).filter(|_| is_first_send);
        let client = database.map(|database| ClientOptions {
            protocol,
            database,
            is_on_client_port: true,
            replica_reads: false,
        });
        let answers = SmallVec::new();
        Self { message, peer: Some(peer), client, answers, encoded: Bytes::new() }
    }

    /// The worker that has the shard of the first command, according to the store of any worker.
    pub fn worker(&self, store: &Store, workers: usize) -> usize {
        let Some((dictionary, client)) = store.dictionary().zip(self.client) else { return 0 };
        if dictionary.workers_with_shards(workers) == 1 {
            return 0;
        }
        let mut lookahead = Lookahead::default();
        lookahead.push(&self.message.commands, store, client);
        let first = lookahead.commands().next();
        first.map_or(0, |first| dictionary.worker_for(first.range, workers))
    }

    /// Executes the commands. `now` was read after the bundle arrived. Returns how many writes wait for
    /// replication: the store reports their outcomes under `ticket`, for [`Bundle::on_outcome`].
    pub fn execute(
        &mut self,
        (store, worker): (&mut Store, &mut WorkerState),
        now: Now,
        ticket: u64,
        meter: &mut impl Meter,
    ) -> usize {
        let bytes = std::mem::take(&mut self.message.commands);
        let Some(options) = self.client else { return 0 };
        let CommandBatch { numbering, groups, .. } = self.message;
        // Under other key groups, a command could be logged in another shard than the one to which
        // its sender would resend it.
        let is_stale = store.dictionary().is_some_and(|dictionary| dictionary.groups().version() != groups);
        let encoded = &mut worker.reply_block;
        encoded.reserve(MIN_REPLY_BYTES);
        let waiting_bytes_before = store.waiting_reply_bytes();
        let mut value_bytes = 0;
        let mut waiting = 0;
        let mut rest = &bytes[..];
        let mut lookahead = Lookahead::default();
        'commands: while lookahead.fill(rest, store, options, PREFETCH_GROUP) {
            lookahead.prefetch(store);
            for command in lookahead.commands() {
                let Some(call) = command.direct() else { break 'commands };
                let place = self.answers.len();
                let writes = call.call.command.writes();
                let reply_bytes = encoded.len() + value_bytes + store.waiting_reply_bytes() - waiting_bytes_before;
                // The sender relies on one log to keep the commands in order, which a split has ended.
                let is_regrouped = (numbering.as_ref().zip(store.dictionary()))
                    .is_some_and(|(numbering, known)| may_have_regrouped(known, call.range(), numbering.first.version));
                let is_full = place == MAX_BATCH_COMMANDS || self.peer.is_some() && reply_bytes > MAX_REPLY_BYTES;
                if is_full || is_regrouped || is_stale && (writes || numbering.is_some()) {
                    break 'commands;
                }

                let id = numbering.as_ref().and_then(|numbering| numbering.id_at(place as u8, writes));
                let client =
                    Client { replica_reads: options.replica_reads, ticket, place: place as u32, id: id.as_ref() };
                let reply_start = encoded.len();
                let started = meter.start(call.call);
                let mut reply = ReplyWriter::encoding(encoded, options.protocol, MAX_ENCODED_BYTES);
                let execution = call.execute(store, now, client, &mut reply);
                let answer = match (execution, reply.take_value()) {
                    (Execution::Declined, _) => break 'commands,
                    (Execution::Waiting, _) => {
                        waiting += 1;
                        Answer::Waiting
                    }
                    (Execution::Replied, Some(reply)) => {
                        value_bytes += reply.bulk_bytes().max(reply.footprint());
                        Answer::Value(reply)
                    }
                    (Execution::Replied, None) => Answer::Encoded(encoded.len() - reply_start),
                };
                self.answers.push((answer, meter.finish(started, &call, execution)));
                if let Some(peer) = self.peer {
                    store.count_forwarded(call.range(), peer);
                }
                rest = &rest[command.bytes.len()..];
            }
        }
        if !encoded.is_empty() {
            self.encoded = encoded.split().freeze();
        }
        waiting
    }

    /// Takes the outcome of a write that has waited for replication. The head has applied it, so any
    /// failure is `UNCERTAIN`.
    #[inline]
    pub fn on_outcome(&mut self, place: u32, outcome: Outcome) {
        let reply = match outcome {
            Outcome::Replied(reply) => reply,
            Outcome::Rejected(rejection) => rejection.error(),
            Outcome::NotApplied(_) | Outcome::Uncertain => errors::uncertain(),
        };
        self.answers[place as usize].0 = Answer::Value(reply);
    }

    /// The message with the replies. None of them may still be waiting for replication.
    pub fn into_replies(self, worker: &mut WorkerState) -> BatchReplies {
        let protocol = self.client.map(|client| client.protocol).unwrap_or_default();
        let output = &mut worker.reply_block;
        let mut encoded = &self.encoded[..];
        let mut replies = Vec::with_capacity(self.answers.len());
        let mut values = Vec::new();
        for (answer, nanos) in self.answers {
            let start = output.len();
            match answer {
                Answer::Encoded(length) => output.extend_from_slice(encoded.split_off(..length).expect("it is there")),
                Answer::Value(reply) if is_sent_as_bytes(&reply) => resp::encode(&reply, protocol, output),
                Answer::Value(reply) => values.push(reply),
                Answer::Waiting => unreachable!("a bundle is answered once its writes have their outcomes"),
            }
            replies.push(ReplyInfo { length: (output.len() - start) as u32, nanos, lookups: (0, 0) });
        }
        BatchReplies { id: self.message.id, positions: Bytes::new(), replies, encoded: output.split().freeze(), values }
    }
}

fn is_sent_as_bytes(reply: &Reply) -> bool {
    error_text(reply).is_none() && reply.bulk_bytes().max(reply.footprint()) <= MAX_ENCODED_BYTES
}

/// Whether a range may have changed its shard since a version of the dictionary. That changes its chain.
#[inline]
fn may_have_regrouped(dictionary: &Dictionary, range: RangeId, since: Version) -> bool {
    since < dictionary.version
        && dictionary.chains.get(usize::from(range.0)).is_some_and(|chain| chain.changed > since)
        && dictionary.shard_with(range).base() != Stamp::default()
}
