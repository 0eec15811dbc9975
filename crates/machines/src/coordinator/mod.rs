//! Coordinates the cross-range transactions of one worker's clients. docs/protocol.md has the guards T1 to T14.
//!
//! The coordinator wraps the worker's router, and has the same inputs and effects. Ordinary requests pass straight through. Its own
//! requests to the heads go through that router too, so they follow moves and failovers like any command.
//!
//! `pipeline` keeps a session's commands in order around a transaction. `transaction` takes one from its first step to its reply, and
//! `program` suspends its commands while they wait for a head. `cleanup` finishes committed transactions, also those of coordinators
//! that have died. `waits` does for a blocking command over several ranges what a head does for one range.

mod cleanup;
mod links;
mod pipeline;
mod program;
mod transaction;
mod waits;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use keyval_engine::commands::blocking::WaiterId;
use keyval_engine::commands::cross_range::{Confinement, may_escape};
use keyval_engine::commands::scripting::Clock;
use keyval_messages::client::{Reply, Request};
use keyval_messages::cross_range::{ParticipantReply, ParticipantRequest};
use keyval_types::{Instant, Now};

use self::cleanup::Cleanup;
use self::links::{Links, Purpose, decode};
use self::pipeline::{Origin, Pipeline};
use self::transaction::Transaction;
use self::waits::Wait;
use crate::Machine;
use crate::router::{self, Effect, Input, Router};

/// How many transactions without scripts run at a time. Each has a coroutine stack. Further ones are queued.
const MAX_RUNNING: usize = 1024;

/// How many transactions with scripts run at a time. Each also has a Lua interpreter.
const MAX_RUNNING_SCRIPTS: usize = 32;

/// The coordinator's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The configuration of the coordinator's router.
    pub router: router::Config,
    /// The index of the coordinator's worker.
    pub worker: usize,
    /// Limits the running time of scripts. Without a clock, only the number of their instructions is limited.
    pub clock: Option<Clock>,
    /// Remembers which scripts have stayed within one range. Shared with the node's sessions.
    pub confinement: Arc<Confinement>,
}

/// Runs the cross-range transactions of one worker's clients, and passes all other requests to the router that it wraps.
#[derive(Debug)]
pub struct Coordinator {
    router: Router,
    links: Links,
    pipelines: BTreeMap<u64, Pipeline>,
    transactions: BTreeMap<u64, Entry>,
    timers: BTreeSet<(Instant, u64)>,
    /// The running count and the queue of the transactions without scripts (index 0), and of those with scripts (index 1).
    lanes: [Lane; 2],
    waits: BTreeMap<WaiterId, Wait>,
    cleanup: Cleanup,
}

/// A transaction, and the position in a client's pipeline that gets its reply.
#[derive(Debug)]
struct Entry {
    transaction: Transaction,
    origin: Origin,
    /// The blocked client, if this transaction is one try of a blocking command such as `BLPOP`.
    waiter: Option<WaiterId>,
    timer: Option<Instant>,
    is_queued: bool,
}

#[derive(Debug, Default)]
struct Lane {
    running: usize,
    queued: VecDeque<u64>,
}

impl Machine for Coordinator {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.links.now = now;
        let start = effects.len();
        match input {
            Input::Submit { ticket, session, requests, passes_on, reads_here }
                if requests
                    .iter()
                    .any(|it| it.range.spanned_database().is_some() || passes_on && may_escape(&it.words)) =>
            {
                self.on_pipeline(Pipeline::new((ticket, session), requests, (passes_on, reads_here)));
            }
            Input::Overdue(overdue) => self.cleanup.on_overdue(overdue, &mut self.links),
            input => {
                self.observe(&input);
                self.router.step(now, input, effects);
            }
        }
        if !self.links.is_idle() {
            self.exchange(start, effects);
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        [self.router.deadline(), timer, self.cleanup.deadline()].into_iter().flatten().min()
    }
}

impl Coordinator {
    /// A coordinator and its router, which know no dictionary yet.
    pub fn new(config: Config) -> Self {
        Self {
            router: Router::new(config.router),
            links: Links::new(config),
            pipelines: BTreeMap::new(),
            transactions: BTreeMap::new(),
            timers: BTreeSet::new(),
            lanes: Default::default(),
            waits: BTreeMap::new(),
            cleanup: Cleanup::default(),
        }
    }

    /// The worker's router, through which the coordinator sends all requests.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Updates the coordinator's own state from an input that is meant for the router.
    fn observe(&mut self, input: &Input) {
        match input {
            Input::Adopt(adoption) => self.links.dictionary = Some(adoption.published.dictionary.clone()),
            Input::Timer => self.on_timer(),
            Input::Withdraw(session) => {
                let entries = self.transactions.iter().filter(|(_, entry)| entry.transaction.session() == *session);
                for number in entries.map(|(number, _)| *number).collect::<Vec<_>>() {
                    self.with_transaction(number, Transaction::cancel);
                }
            }
            _ => {}
        }
    }

    fn on_timer(&mut self) {
        let due = self.timers.iter().take_while(|(at, _)| *at <= self.links.now.instant);
        for number in due.map(|(_, number)| *number).collect::<Vec<_>>() {
            self.with_transaction(number, Transaction::on_timer);
        }
        self.cleanup.on_timer(&mut self.links);
    }

    /// Submits the coordinator's requests to the router, and takes their answers out of the effects from `start` on, until nothing
    /// is left to do.
    fn exchange(&mut self, mut start: usize, effects: &mut Vec<Effect>) {
        loop {
            let is_own = |effect: &mut Effect| matches!(effect, Effect::Answer { ticket, .. } if Links::owns(*ticket));
            for effect in effects.extract_if(start.., is_own).collect::<Vec<_>>() {
                let Effect::Answer { ticket, place, reply } = effect else { unreachable!("only answers are taken") };
                self.on_answer(ticket, place, reply);
            }
            self.start_queued();
            effects.append(&mut self.links.effects);
            start = effects.len();
            let Some(submit) = self.links.next_submission() else { return };
            self.router.step(self.links.now, submit, effects);
        }
    }

    fn on_answer(&mut self, ticket: u64, place: u32, reply: Reply) {
        let Some((purpose, range)) = self.links.take_answer(ticket, place) else { return };
        match purpose {
            Purpose::Segment { pipeline, first } => self.on_segment_reply(pipeline, (first + place, range), reply),
            Purpose::Attempt { transaction, id, phase } => {
                let (bytes, reply) = (reply.bulk_bytes(), decode(reply));
                if self.transactions.get(&transaction).is_some_and(|entry| entry.transaction.attempt() == Some(id)) {
                    self.with_transaction(transaction, |it, links| it.on_reply(phase, range, (reply, bytes), links));
                } else if let Ok(ParticipantReply::Ran { .. }) = reply {
                    // This `Run` took locks for an attempt that was already aborted, because the `Abort` arrived first. Abort again
                    // to free them.
                    self.links.send(Purpose::Ignored, [(range, ParticipantRequest::Abort(id))]);
                }
            }
            Purpose::Cleanup(task) => self.cleanup.on_reply(task, decode(reply), &mut self.links),
            Purpose::Join(waiter) => self.on_joined(waiter, range, reply.into()),
            Purpose::Await(waiter) => self.on_awaited(waiter, range, reply.into()),
            Purpose::Ignored => {}
        }
    }

    /// Queues a new transaction for a request whose keys span several ranges.
    fn begin(&mut self, request: Request, origin: Origin, waiter: Option<WaiterId>) {
        let number = self.links.next_number();
        let transaction = Transaction::new(number, request, &mut self.links);
        self.lanes[usize::from(transaction.has_script())].queued.push_back(number);
        self.transactions.insert(number, Entry { transaction, origin, waiter, timer: None, is_queued: true });
        self.links.has_queued_transaction = true;
    }

    fn start_queued(&mut self) {
        self.links.has_queued_transaction = false;
        loop {
            let mut lanes = self.lanes.iter_mut().zip([MAX_RUNNING, MAX_RUNNING_SCRIPTS]);
            let Some((lane, _)) = lanes.find(|(lane, limit)| lane.running < *limit && !lane.queued.is_empty()) else {
                return;
            };
            let number = lane.queued.pop_front().expect("it is not empty");
            // The transaction may have been cancelled while it was queued.
            let Some(entry) = self.transactions.get_mut(&number) else { continue };
            (entry.is_queued, lane.running) = (false, lane.running + 1);
            self.with_transaction(number, Transaction::start);
        }
    }

    /// Calls `step` on a transaction, and then updates its timer or, if it has finished, passes its reply on.
    fn with_transaction(&mut self, number: u64, step: impl FnOnce(&mut Transaction, &mut Links)) {
        let Some(entry) = self.transactions.get_mut(&number) else { return };
        step(&mut entry.transaction, &mut self.links);
        let deadline = entry.transaction.deadline();
        if entry.timer != deadline {
            entry.timer.into_iter().for_each(|at| _ = self.timers.remove(&(at, number)));
            self.timers.extend(deadline.map(|at| (at, number)));
            entry.timer = deadline;
        }
        let Some(outcome) = entry.transaction.take_outcome() else { return };
        let Entry { transaction, origin, waiter, is_queued, .. } =
            self.transactions.remove(&number).expect("it exists");
        self.lanes[usize::from(transaction.has_script())].running -= usize::from(!is_queued);
        if let Some((id, primary, others)) = outcome.committed {
            self.cleanup.finish(id, primary, others, &mut self.links);
        }
        self.report(origin, outcome.report);
        match waiter {
            Some(waiter) => self.on_attempted(waiter, origin, outcome.reply),
            None => self.complete(origin, outcome.reply),
        }
    }
}
