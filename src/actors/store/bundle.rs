//! Commands that a session hands to another worker or node as raw bytes, and their replies on the way back.
//!
//! The receiving worker executes them directly, like a session of its own thread. It stops at the first command that its store
//! declines. A bundle returns once, when none of its replies waits for replication any more.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use actix::{Message, Recipient};
use bytes::{Bytes, BytesMut};
use keyval_engine::commands::ReplyWriter;
use keyval_engine::commands::tally::Lookups;
use keyval_engine::resp::Protocol;
use keyval_machines::direct::{Client, DirectCall, Execution, Lookahead};
use keyval_machines::store::{PREFETCH_GROUP, Store};
use keyval_messages::chain::MAX_COPIED_BYTES;
use keyval_messages::client::Reply;
use keyval_messages::forwarding::MAX_BATCH_COMMANDS;
use keyval_types::{Database, Now};

use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::node::Node;
use crate::actors::store::peer_bundles::{MAX_ENCODED_BYTES, MAX_REPLY_BYTES, PeerOrigin};
use crate::actors::store::worker::Worker;

/// A session's commands for one worker or node, and their replies.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Bundle {
    pub origin: Origin,
    pub client: ClientState,
    /// The commands as raw RESP bytes. Emptied when they are executed.
    pub commands: Bytes,
    /// The reply and cost of each command, in order. Commands beyond the last entry were declined, and have not run.
    pub answers: VecDeque<(Answer, Cost)>,
    /// The RESP bytes of the replies. Each `Answer::Encoded` is a span of this buffer.
    pub encoded: BytesMut,
    /// Set if the commands were forwarded to another node, and some of their replies will never arrive.
    pub loss: Option<Box<Loss>>,
}

/// Who sent a bundle of commands, and so receives the replies.
#[derive(Debug)]
pub enum Origin {
    /// A session of this node.
    Session {
        session: Arc<Recipient<Bundle>>,
        /// Which of the session's sends the bundle belongs to, so that it is ignored if the session has stopped waiting for it.
        round: u32,
        /// The bundle's index among those that the session sent together.
        index: usize,
    },
    Peer(PeerOrigin),
}

/// The state of the client's connection when the bundle was sent.
#[derive(Clone, Copy, Debug)]
pub struct ClientState {
    /// The RESP version in which to encode the replies.
    pub protocol: Protocol,
    /// Whether the client accepts a read from a replica that is not the head.
    pub replica_reads: bool,
    /// The database that the client has selected.
    pub database: Database,
}

/// The reply to one command of a bundle.
#[derive(Debug)]
pub enum Answer {
    /// The reply is already encoded, at this span of `Bundle::encoded`.
    Encoded(Range<usize>),
    /// A reply that is not encoded yet: an error, a large value shared with the keyspace, or a reply that waited for replication.
    Value(Reply),
    /// The write is being replicated, or the peer has not replied. In a bundle that has returned, the outcome is unknown.
    Waiting,
    /// The store did not run the command, so the session retries it through the router.
    Declined,
}

/// The statistics that the executing worker measured for one command. The session counts them, unless it discards the reply and runs
/// the command again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The execution time in nanoseconds. Zero for a cheap command, which is not timed.
    pub nanos: u64,
    /// The command's keyspace hits and misses. Zero if it was forwarded and the node that ran it has counted them itself.
    pub lookups: Lookups,
}

/// How to answer commands that were forwarded to another node and whose replies were lost.
#[derive(Debug)]
pub struct Loss {
    /// The `UNCERTAIN` error for each write, which may or may not have been applied.
    pub uncertain: Reply,
    /// Whether the reads may be sent again. False after a timeout, because they have waited long enough.
    pub may_resend_reads: bool,
}

impl Bundle {
    /// A bundle with room for `count` replies of `bytes` in total.
    pub fn new(origin: Origin, client: ClientState, commands: Bytes, (count, bytes): (usize, usize)) -> Self {
        let (answers, encoded) = (VecDeque::with_capacity(count), BytesMut::with_capacity(bytes));
        Self { origin, client, commands, answers, encoded, loss: None }
    }

    /// Executes the bundle on the worker of this thread, and sends it back. `now` was read after it arrived.
    pub fn execute(self, worker: &Worker, now: Now) {
        if let Some(bundle) = self.run(worker, now) {
            bundle.send_back(&worker.node);
        }
    }

    /// Executes the commands on this thread's worker. Returns the bundle with its replies, or `None` if some wait for replication, in
    /// which case it is sent back later.
    pub fn run(mut self, worker: &Worker, now: Now) -> Option<Self> {
        // Decline all commands of a peer whose send queue is backed up with replies that it has not read.
        if matches!(&self.origin, Origin::Peer(peer) if !peer.outbox.has_room()) {
            return Some(self);
        }
        let ticket = worker.waiting.next_ticket();
        self.execute_all(worker, now, ticket);
        if worker.store().is_unsettled() {
            worker.settle_soon();
        }
        match self.answers.iter().filter(|(answer, _)| matches!(answer, Answer::Waiting)).count() {
            0 => return Some(self),
            waiting => worker.waiting.register_bundle(ticket, self, waiting),
        }
        None
    }

    /// Sends the replies to the session or peer that sent the commands.
    pub fn send_back(self, node: &Node) {
        match self.origin {
            // `deliver` ignores the mailbox capacity, but a session has one bundle out per destination, plus any that timed out.
            Origin::Session { ref session, .. } => deliver(&*session.clone(), self),
            Origin::Peer(peer) => peer.reply(self.answers.into_iter(), self.encoded, (self.client.protocol, node)),
        }
    }

    fn execute_all(&mut self, worker: &Worker, now: Now, ticket: u64) {
        let (store, clock) = (&mut *worker.store(), &worker.node.environment);
        worker.collect_tally(store);
        let (commands, is_forwarded) = (std::mem::take(&mut self.commands), matches!(self.origin, Origin::Peer(_)));
        let returns_lookups = !matches!(&self.origin, Origin::Peer(peer) if !peer.counts_lookups);
        let (mut lookahead, mut consumed) = (Lookahead::default(), 0);
        let (waiting_before, mut value_bytes) = (store.waiting_reply_bytes(), 0);
        'commands: while lookahead.fill(&commands[consumed..], store, self.client.database, PREFETCH_GROUP) > 0 {
            lookahead.prefetch(store);
            for (call, length) in lookahead.calls() {
                let reply_bytes = self.encoded.len() + value_bytes + store.waiting_reply_bytes() - waiting_before;
                if is_forwarded && (reply_bytes > MAX_REPLY_BYTES || self.answers.len() == MAX_BATCH_COMMANDS) {
                    break 'commands;
                }
                let is_cheap = worker.metered(call.call.command, call.call.args.len()).is_cheap;
                let start = (!is_cheap).then(|| clock.instant());
                let Some(answer) = self.execute_one(&call, store, now, ticket) else { break 'commands };
                let nanos = start.map_or(0, |start| clock.instant().0.saturating_sub(start.0));
                if let Answer::Value(reply) = &answer {
                    value_bytes += reply.bulk_bytes().max(reply.footprint());
                }
                let lookups = if returns_lookups { store.tally().take_lookups() } else { Lookups::default() };
                self.answers.push_back((answer, Cost { nanos, lookups }));
                consumed += length;
            }
        }
        worker.collect_tally(store);
    }

    /// Runs one command on the store. Returns `None` if the store declines it, which has no effect.
    #[inline]
    fn execute_one(&mut self, call: &DirectCall<'_>, store: &mut Store, now: Now, ticket: u64) -> Option<Answer> {
        let client = Client { replica_reads: self.client.replica_reads, ticket, place: self.answers.len() as u32 };
        let max_copied = if matches!(self.origin, Origin::Peer(_)) { MAX_ENCODED_BYTES } else { MAX_COPIED_BYTES };
        let start = self.encoded.len();
        let mut reply = ReplyWriter::encoding(&mut self.encoded, self.client.protocol, max_copied);
        match call.execute(store, now, client, &mut reply) {
            Execution::Replied => {
                Some(reply.take_value().map_or_else(|| Answer::Encoded(start..self.encoded.len()), Answer::Value))
            }
            Execution::Waiting => Some(Answer::Waiting),
            Execution::Declined => None,
        }
    }
}
