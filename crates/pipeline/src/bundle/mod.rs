//! Commands that a pipeline hands to another worker or node as raw bytes, and their replies on the way back.
//!
//! The receiving worker executes them directly, and stops at the first command that its store declines. A bundle returns once, when
//! none of its replies waits for replication any more.

mod peer;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use keyval_commands::errors;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::signal::is_uncertain;
use keyval_engine::commands::tally::Lookups;
use keyval_engine::commands::{ArgList, Args, Call, ReplyWriter};
use keyval_machines::direct::{Client, DirectCall, Execution, Lookahead, MAX_ARGUMENTS};
use keyval_machines::store::{PREFETCH_GROUP, Store};
use keyval_messages::batch::Numbering;
use keyval_messages::chain::MAX_COPIED_BYTES;
use keyval_messages::client::Reply;
use keyval_messages::forwarding::MAX_BATCH_COMMANDS;
use keyval_messages::request::Outcome;
use keyval_resp::{Protocol, borrow_arguments};
use keyval_types::{Database, Now, RangeId, Version};

use crate::shards::may_have_regrouped;
use crate::worker::WorkerState;
use peer::{MAX_ENCODED_BYTES, MAX_REPLY_BYTES, PeerPart};
pub use peer::{PeerBundles, divide};

/// The room with which the encoded replies of a bundle begin.
const MIN_REPLY_BYTES: usize = 256;

/// A pipeline's commands for one worker or node, and their replies.
#[derive(Debug)]
pub struct Bundle {
    /// Which of its pipeline's rounds the bundle belongs to, and its index in that round.
    pub(crate) round: u32,
    pub(crate) index: usize,
    pub(crate) settings: Settings,
    /// The commands as raw RESP bytes, with their numbers. Emptied when they are executed.
    pub(crate) commands: Bytes,
    /// As in [`CommandBatch`](keyval_messages::batch::CommandBatch).
    pub(crate) numbering: Option<Numbering>,
    pub(crate) groups: u64,
    pub(crate) contents: Contents,
    /// The reply and cost of each command, in order. Commands beyond the last entry were declined, and have not run.
    pub(crate) answers: VecDeque<(Answer, Cost)>,
    /// The RESP bytes of the replies. Each `Answer::Encoded` is a span of this buffer.
    pub(crate) encoded: BytesMut,
    /// Set if the commands were forwarded to another node, and some of their replies will never arrive.
    pub(crate) loss: Option<Loss>,
    /// Present on the client's node, if its own replica may answer instead of the head.
    pub(crate) own_tail: Option<OwnTail>,
    /// Present on the node to which the commands were forwarded.
    peer: Option<PeerPart>,
}

/// The only command of a bundle: a write to a range whose tail is the client's node (guard G33 in docs/internals/protocol.md).
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnTail {
    pub range: RangeId,
    pub number: u64,
    /// The version of the dictionary that has routed the write.
    pub version: Version,
}

/// The state of the client's connection that the executing worker needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub protocol: Protocol,
    pub replica_reads: bool,
    pub database: Database,
    /// Whether a command may use all ranges of its shard, as on the client port.
    pub spans_shards: bool,
    /// Whether the client's node counts the keyspace hits and misses. A node that forwards commands does so only if it may discard
    /// the replies to reads and run them again.
    pub counts_lookups: bool,
}

/// What the sender knows about the commands of a bundle.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contents {
    pub count: usize,
    /// Whether any of the commands may write.
    pub writes: bool,
}

/// The reply to one command of a bundle.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The reply is already encoded, at this span of `Bundle::encoded`.
    Encoded(Range<usize>),
    /// A reply that is not encoded yet: an error, a large value shared with the keyspace, or a reply that waited for replication.
    Value(Reply),
    /// The write is being replicated, or the peer has not replied. In a bundle that has returned, the outcome is unknown.
    Waiting,
    /// The store did not run the command, so it goes through the router.
    Declined,
}

impl Answer {
    /// Whether the head has run the write, and has lost the range or timed out before all replicas had it.
    pub fn is_unconfirmed(&self) -> bool {
        matches!(self, Self::Value(reply) if is_uncertain(reply))
    }
}

/// Why the replies of a forwarded bundle will never arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    LinkDown,
    HeadLost,
    /// The bundle has only reads, and the dictionary has changed.
    NewDictionary,
    /// The head may have left the reply to this node's replica, which cannot give it.
    TailSilent,
    Timeout,
    InvalidReplies,
}

/// The statistics that the executing worker measured for one command. The client's node counts them, unless it discards the reply and
/// runs the command again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The execution time in nanoseconds. Zero for a cheap command, which is not timed.
    pub nanos: u64,
    /// The command's keyspace hits and misses. Zero if it was forwarded and the node that ran it has counted them itself.
    pub lookups: Lookups,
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
    /// A bundle without room for replies.
    pub(crate) fn new(settings: Settings, commands: Bytes) -> Self {
        Self {
            round: 0,
            index: 0,
            settings,
            commands,
            numbering: None,
            groups: 0,
            contents: Contents::default(),
            answers: VecDeque::new(),
            encoded: BytesMut::new(),
            loss: None,
            own_tail: None,
            peer: None,
        }
    }

    /// Gives the bundle buffers for its replies, unless it has them.
    #[inline]
    pub fn borrow_buffers(&mut self, worker: &mut WorkerState) {
        if self.answers.capacity() == 0
            && let Some(buffers) = worker.spares.replies.take()
        {
            (self.answers, self.encoded) = buffers;
            // A peer's replies were split off, and have been sent by now.
            self.encoded.reserve(MIN_REPLY_BYTES);
        }
    }

    /// Ends a bundle whose replies are no longer needed.
    #[inline]
    pub fn recycle(self, worker: &mut WorkerState) {
        let Self { mut answers, mut encoded, .. } = self;
        answers.clear();
        encoded.clear();
        let bytes = answers.capacity() * size_of::<(Answer, Cost)>() + encoded.capacity();
        worker.spares.replies.put((answers, encoded), bytes);
    }

    /// Executes the commands on a store. `now` was read after the bundle arrived. Returns how many writes wait for replication: the
    /// store reports their outcomes under `ticket`, for [`Bundle::on_outcome`].
    pub fn execute(&mut self, store: &mut Store, now: Now, ticket: u64, meter: &mut impl Meter) -> usize {
        let bytes = std::mem::take(&mut self.commands);
        let mut commands = &bytes[..];
        let Self { numbering, groups, .. } = *self;
        // Under other key groups, a command could be logged in another range than the one to which its sender would resend it.
        let is_stale = store.dictionary().is_some_and(|dictionary| dictionary.groups().version() != groups);
        let mut lookahead = Lookahead::new(self.settings.spans_shards);
        let mut waiting = 0;
        let (waiting_before, mut value_bytes) = (store.waiting_reply_bytes(), 0);
        while lookahead.fill(commands, store, self.settings.database, PREFETCH_GROUP) > 0 {
            lookahead.prefetch(store);
            for (call, length) in lookahead.calls() {
                let reply_bytes = self.encoded.len() + value_bytes + store.waiting_reply_bytes() - waiting_before;
                if self.answers.len() == MAX_BATCH_COMMANDS || self.peer.is_some() && reply_bytes > MAX_REPLY_BYTES {
                    return waiting;
                }
                let (place, writes) = (self.answers.len() as u32, call.call.command.writes());
                if is_stale && (writes || numbering.is_some()) {
                    return waiting;
                }
                // The sender may rely on one log to keep its commands in order, which a split has ended.
                if let Some((numbering, dictionary)) = numbering.as_ref().zip(store.dictionary())
                    && may_have_regrouped(dictionary, call.range(), numbering.first.version)
                {
                    return waiting;
                }
                let start = meter.start(call.call);
                let id = numbering.as_ref().and_then(|it| it.id_at(self.position(place), writes));
                let client = Client { replica_reads: self.settings.replica_reads, ticket, place, id: id.as_ref() };
                let (execution, answer) = self.execute_one(&call, store, now, client);
                match &answer {
                    Answer::Declined => return waiting,
                    Answer::Waiting => waiting += 1,
                    Answer::Value(reply) => value_bytes += reply.bulk_bytes().max(reply.footprint()),
                    Answer::Encoded(_) => {}
                }
                if let Some(peer) = &self.peer {
                    store.count_forwarded(call.range(), peer.from);
                }
                let nanos = meter.finish(start, &call, execution);
                let counts_lookups = self.peer.is_none() || self.settings.counts_lookups;
                let lookups = if counts_lookups { store.tally().take_lookups() } else { Lookups::default() };
                commands = &commands[length..];
                // Only the head's own message can carry a cost.
                if numbering.as_ref().is_some_and(|it| it.is_from_tail)
                    && (execution, place, nanos, counts_lookups) == (Execution::Waiting, 0, 0, false)
                    && commands.is_empty()
                    && let (Some(id), Some(peer)) = (&id, &mut self.peer)
                    && store.leave_reply_to_tail(now, call.range(), id)
                {
                    peer.is_left_to_tail = true;
                    return 0;
                }
                self.answers.push_back((answer, Cost { nanos, lookups }));
            }
        }
        waiting
    }

    /// Whether the bundle has run and must be dropped without a reply, because its sender gets that with the replicated write.
    #[inline]
    pub fn is_left_to_tail(&self) -> bool {
        self.peer.as_ref().is_some_and(|peer| peer.is_left_to_tail)
    }

    /// The position of a command in the bundle that its pipeline has sent, of which this may be a part.
    #[inline]
    fn position(&self, place: u32) -> u8 {
        self.peer.as_ref().and_then(|peer| peer.positions.get(place as usize).copied()).unwrap_or(place as u8)
    }

    #[inline]
    fn execute_one(
        &mut self,
        call: &DirectCall<'_>,
        store: &mut Store,
        now: Now,
        client: Client<'_>,
    ) -> (Execution, Answer) {
        let max_copied = if self.peer.is_some() { MAX_ENCODED_BYTES } else { MAX_COPIED_BYTES };
        let start = self.encoded.len();
        let mut reply = ReplyWriter::encoding(&mut self.encoded, self.settings.protocol, max_copied);
        let execution = call.execute(store, now, client, &mut reply);
        let answer = match execution {
            Execution::Replied => {
                reply.take_value().map_or_else(|| Answer::Encoded(start..self.encoded.len()), Answer::Value)
            }
            Execution::Waiting => Answer::Waiting,
            Execution::Declined => Answer::Declined,
        };
        (execution, answer)
    }

    /// Takes the outcome of a write that has waited for replication. The head has applied it, so any failure is `UNCERTAIN`.
    #[inline]
    pub fn on_outcome(&mut self, place: u32, outcome: Outcome) {
        let reply = match outcome {
            Outcome::Replied(reply) => reply,
            Outcome::Rejected(rejection) => rejection.error(),
            Outcome::NotApplied(_) | Outcome::Uncertain => errors::uncertain(),
        };
        self.answers[place as usize].0 = Answer::Value(reply);
    }

    /// Whether every command has its final reply, and no write has failed for lack of a head.
    pub(crate) fn is_complete(&self) -> bool {
        let is_final = |(answer, _): &(Answer, Cost)| match answer {
            Answer::Encoded(_) => true,
            Answer::Value(reply) => !errors::is_for_waiting(reply),
            Answer::Waiting | Answer::Declined => false,
        };
        self.answers.len() == self.contents.count && self.answers.iter().all(is_final)
    }
}

/// The range and byte length of the command at the front of `input`. `None` unless it is a complete data command for one range
/// or shard.
pub(crate) fn first_command(input: &[u8], locator: Locator<'_>) -> Option<(RangeId, usize)> {
    let mut args = ArgList::new();
    let length = borrow_arguments(input, MAX_ARGUMENTS, &mut args)?;
    Some((locator.range_of(Call::new(Args(&args))?.routing_key_in(locator)?), length))
}

/// The range of the first key of each command of a bundle.
pub(crate) fn ranges_of(mut commands: &[u8], locator: Locator<'_>) -> impl Iterator<Item = RangeId> {
    std::iter::from_fn(move || {
        let mut args = ArgList::new();
        let length = borrow_arguments(commands, MAX_ARGUMENTS, &mut args)?;
        commands = &commands[length..];
        Some(locator.range_of(Call::new(Args(&args))?.first_key()?))
    })
}
