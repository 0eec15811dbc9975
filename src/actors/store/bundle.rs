//! Commands that a session hands to another worker as raw bytes, and their replies on the way back.
//!
//! The worker executes them directly, like a session of its own thread. The first command that its store declines goes back untouched,
//! with all that follow it. A bundle returns once, when none of its replies waits for replication any more.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::{Message, Recipient};
use bytes::{Buf, BytesMut};
use keyval_engine::commands::ReplyWriter;
use keyval_engine::commands::tally::Lookups;
use keyval_machines::direct::{Client, DirectCall, Execution, Lookahead};

use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::worker::Worker;
use crate::machines::store::{GROUP, Store};
use crate::messages::chain::COPIED;
use crate::messages::client::Reply;
use crate::resp::Protocol;
use crate::types::{Database, Now};

/// A session's commands for one worker, and their replies.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Bundle {
    /// The session.
    pub sender: Sender,
    /// Its index among the bundles of its round.
    pub index: usize,
    /// The commands that have not run. Each is complete and qualifies for direct execution.
    pub commands: BytesMut,
    /// One for each command that has run.
    pub answers: VecDeque<Answer>,
    /// One for each of `answers`.
    pub costs: VecDeque<Cost>,
    /// The replies of [`Answer::Encoded`], concatenated.
    pub encoded: BytesMut,
}

/// A session, as it was when it sent a round of bundles.
#[derive(Clone, Debug)]
pub struct Sender {
    /// Where the bundles return to.
    pub session: Arc<Recipient<Bundle>>,
    /// Identifies the round, so that a bundle of an abandoned round is ignored.
    pub round: u32,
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
    /// The next so many bytes of [`Bundle::encoded`].
    Encoded(usize),
    /// An error, a value shared with the keyspace, or a reply that had to wait.
    Value(Reply),
    /// The write is being replicated.
    Waiting,
}

/// What the worker measured of one command. The session counts it, unless it discards the reply and runs the command again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// Zero for a cheap command.
    pub nanos: u64,
    pub lookups: Lookups,
}

impl Bundle {
    /// A bundle with room for `count` replies of `bytes` in total.
    pub fn new(sender: Sender, index: usize, commands: BytesMut, (count, bytes): (usize, usize)) -> Self {
        Self {
            sender,
            index,
            commands,
            answers: VecDeque::with_capacity(count),
            costs: VecDeque::with_capacity(count),
            encoded: BytesMut::with_capacity(bytes),
        }
    }

    /// Executes the bundle on the worker of this thread. `now` was read after it arrived.
    pub fn execute(mut self, worker: &Worker, now: Now) {
        let ticket = worker.waiting.next_ticket();
        self.execute_all(worker, now, ticket);
        match self.answers.iter().filter(|answer| matches!(answer, Answer::Waiting)).count() {
            0 => self.send_back(),
            waiting => worker.waiting.enter_bundle(ticket, self, waiting),
        }
        if worker.store().is_unsettled() {
            worker.settle_soon();
        }
    }

    /// Returns the bundle to its session.
    pub fn send_back(self) {
        // Bounded: a session has one bundle per worker, apart from abandoned rounds.
        deliver(&*self.sender.session.clone(), self);
    }

    fn execute_all(&mut self, worker: &Worker, now: Now, ticket: u64) {
        let (store, clock) = (&mut *worker.store(), &worker.node.environment);
        worker.collect_tally(store);
        let mut commands = std::mem::take(&mut self.commands);
        let (mut lookahead, mut consumed) = (Lookahead::default(), 0);
        'commands: while lookahead.fill(&commands[consumed..], store, self.sender.database, GROUP) > 0 {
            lookahead.prefetch(store);
            for (call, length) in lookahead.calls() {
                let is_cheap = worker.metered(call.call.command, call.call.args.len()).is_cheap;
                let start = (!is_cheap).then(|| clock.instant());
                let Some(answer) = self.execute_one(&call, store, now, ticket) else { break 'commands };
                let nanos = start.map_or(0, |start| clock.instant().0.saturating_sub(start.0));
                self.answers.push_back(answer);
                self.costs.push_back(Cost { nanos, lookups: store.tally().take_lookups() });
                consumed += length;
            }
        }
        drop(lookahead);
        worker.collect_tally(store);
        commands.advance(consumed);
        self.commands = commands;
    }

    /// None if the store declines the command.
    #[inline]
    fn execute_one(&mut self, call: &DirectCall<'_>, store: &mut Store, now: Now, ticket: u64) -> Option<Answer> {
        let client = Client { replica_reads: self.sender.replica_reads, ticket, place: self.answers.len() as u32 };
        let start = self.encoded.len();
        let mut reply = ReplyWriter::encoding(&mut self.encoded, self.sender.protocol, COPIED);
        match call.execute(store, now, client, &mut reply) {
            Execution::Replied => {
                Some(reply.take_value().map_or_else(|| Answer::Encoded(self.encoded.len() - start), Answer::Value))
            }
            Execution::Waiting => Some(Answer::Waiting),
            Execution::Declined => None,
        }
    }
}
