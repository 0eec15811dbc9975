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
    /// The commands, until they are executed.
    pub commands: Bytes,
    /// In the order of the commands. Those beyond the last answer were declined.
    pub answers: VecDeque<(Answer, Cost)>,
    /// The replies of [`Answer::Encoded`].
    pub encoded: BytesMut,
    /// Set if the bundle was forwarded, and some of its answers will never arrive.
    pub loss: Option<Box<Loss>>,
}

/// Where a bundle returns to.
#[derive(Debug)]
pub enum Origin {
    /// A session of this node.
    Session {
        session: Arc<Recipient<Bundle>>,
        /// Identifies the round, so that a bundle of an abandoned round is ignored.
        round: u32,
        /// The bundle's index in its round.
        index: usize,
    },
    Peer(PeerOrigin),
}

/// The state of the client's connection when the bundle was sent.
#[derive(Clone, Copy, Debug)]
pub struct ClientState {
    /// The protocol of the replies.
    pub protocol: Protocol,
    /// Whether the client accepts a read from a replica that is not the head.
    pub replica_reads: bool,
    /// The selected database.
    pub database: Database,
}

/// The reply to one command of a bundle.
#[derive(Debug)]
pub enum Answer {
    /// These bytes of [`Bundle::encoded`].
    Encoded(Range<usize>),
    /// An error, a value shared with the keyspace, or a reply that had to wait.
    Value(Reply),
    /// The write is being replicated, or the peer has not replied. In a bundle that has returned, the outcome is unknown.
    Waiting,
    /// The command has not run.
    Declined,
}

/// What the worker measured of one command. The session counts it, unless it discards the reply and runs the command again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// Zero for a cheap command.
    pub nanos: u64,
    /// Zero if the head of a forwarded command has counted them.
    pub lookups: Lookups,
}

/// What to do with the commands of a forwarded bundle whose outcome is unknown.
#[derive(Debug)]
pub struct Loss {
    /// The reply to a write.
    pub uncertain: Reply,
    /// False if the reads have waited long enough.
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

    /// Like [`Bundle::execute`], but returns the bundle to the caller if it need not wait.
    pub fn run(mut self, worker: &Worker, now: Now) -> Option<Self> {
        // A peer that does not read its replies gets no more.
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

    /// Returns the bundle to its origin.
    pub fn send_back(self, node: &Node) {
        match self.origin {
            // Bounded: a session has one bundle per destination, apart from abandoned rounds.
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

    /// None if the store declines the command.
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
