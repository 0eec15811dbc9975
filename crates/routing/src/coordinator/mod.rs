//! Coordinates the cross-range transactions of one worker's clients. docs/internals/protocol.md has the guards.
//!
//! The coordinator wraps the worker's router, and has the same inputs and effects. Ordinary requests pass straight through. Its own
//! requests to the heads go through that router too, so they follow moves and failovers like any command.
//!
//! A batch has only requests for the coordinator, or none.
//!
//! `pipeline` runs the transactions of a batch in order. `lines` gathers transactions on the same keys into groups.
//! `transaction` takes a group from its first step to its replies, `program` suspends its commands while they wait for a head, and `steps` has its locks.
//! `commit` commits an attempt, and `cleanup` applies it, also for coordinators that have died. `snapshots` reads without locks. Their
//! requests for one shard travel together in `batches`. `odds` tells which shortcuts are worth trying. `waits` does
//! for a blocking command over several ranges what a head does for one range. `sweep` moves the keys of key groups,
//! `source_reads` reads those that have yet to move, and `fetches` moves those first that transactions read.

mod batches;
mod cleanup;
mod commit;
mod fetches;
mod lines;
mod links;
mod odds;
mod parts;
mod pipeline;
mod program;
mod read_window;
mod snapshots;
mod source_reads;
mod steps;
mod sweep;
mod transaction;
mod waits;

#[cfg(test)]
mod tests;

pub use commit::DECISION_LIFETIME;
pub use links::OWN_SESSION;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use keyval_engine::commands::blocking::WaiterId;
use keyval_engine::commands::cross_range::batch::Action as Resolution;
use keyval_engine::commands::cross_range::{Confinement, ParticipantReply};
use keyval_engine::commands::scripting::{Clock, MAX_RUNNING_SCRIPTS, ScriptLimits};
use keyval_engine::commands::{Args, Call, arg_list, errors};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::AttemptId;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_types::{Database, Instant, Now, RangeId};

use self::lines::{Lines, Turn};
use self::links::{Answer, Links, Purpose, Recipient, answers, decode};
use self::pipeline::{Group, Origin, Owner, Pipeline};
use self::read_window::ReadWindow;
use self::snapshots::Snapshots;
use self::source_reads::SourceReads;
use self::sweep::{Sweeps, Task, TaskId};
use self::transaction::{Member, Transaction};
use self::waits::{Action, Waits};
use crate::Machine;
use crate::own_limits::OwnLimits;
use crate::router::diversion::{CoordinatorWork, Run, RunId};
use crate::router::raw::{RawInput, RawLists};
use crate::router::{self, Effect, Input, LostPrepare, Router};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Evidence, GroupChange, MoveProgress};

/// How many transactions without scripts run at a time. Each has a coroutine stack. Further ones are queued.
const MAX_RUNNING: usize = 1024;

/// The coordinator's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The configuration of the coordinator's router.
    pub router: router::Config,
    /// The index of the coordinator's worker.
    pub worker: usize,
    /// Limits the running time of scripts. Without a clock, only the number of their instructions is limited.
    pub clock: Option<Clock>,
    /// The node's own limits for scripts, without the changes of `CONFIG SET`.
    pub script_limits: ScriptLimits,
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
    lines: Lines,
    /// The turns of the committed groups whose intents are not durable yet, by their numbers.
    committed_turns: BTreeMap<u64, Turn>,
    snapshots: Snapshots,
    read_window: ReadWindow,
    source_reads: SourceReads,
    /// How many transactions each session has in the lines and in groups, so that most withdrawals search neither.
    sessions: BTreeMap<u64, usize>,
    waits: Waits,
    /// For each client whose blocking command a shard is trying: the router session of that try.
    tries: BTreeMap<u64, u64>,
    /// Whether the batches wait for [`Input::Timer`].
    defers_batches: bool,
    sweeps: Sweeps,
    /// The replies to diverted commands that have yet to be returned to the router.
    finished_runs: Vec<(RunId, Vec<(u32, Response)>)>,
}

#[derive(Debug)]
struct Entry {
    transaction: Transaction,
    /// Present while later transactions on the same keys wait for this group.
    turn: Option<Turn>,
    timer: Option<Instant>,
    is_queued: bool,
}

#[derive(Debug, Default)]
struct Lane {
    running: usize,
    queued: VecDeque<u64>,
}

/// Whether a range of database 0 has begun a new generation while keys move (guard G23 in docs/internals/protocol.md).
fn has_restarted_source(old: &Dictionary, new: &Dictionary) -> bool {
    new.groups().is_moving()
        && old.chains.iter().zip(new.ranges()).any(|(before, (range, chain))| {
            before.generation != chain.generation && new.database_of(range) == Database::ZERO
        })
}

/// Divides requests whose order does not matter into the batches that a coordinator takes: those for the coordinator, and the others.
pub fn batches_of(requests: Vec<RangeRequest>) -> impl Iterator<Item = Vec<RangeRequest>> {
    let (spanning, others) = requests.into_iter().partition(RangeRequest::is_spanning);
    [others, spanning].into_iter().filter(|batch: &Vec<RangeRequest>| !batch.is_empty())
}

impl Machine for Coordinator {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.links.now = now;
        let start = effects.len();
        let sends_batches = !self.defers_batches || matches!(input, Input::Timer);
        match input {
            Input::Submit { ticket, session, requests, .. }
                if requests.first().is_some_and(RangeRequest::is_spanning) =>
            {
                self.start_pipeline(Owner::Session(ticket), session, requests);
            }
            Input::Raw(RawInput::Submit(lists)) if lists.iter().any(|list| list.is_series) => {
                let (series, others): (RawLists, RawLists) = lists.into_iter().partition(|list| list.is_series);
                self.router.step(now, Input::Raw(RawInput::Submit(others)), effects);
                for list in series {
                    let requests = list.to_series();
                    let session = list.session;
                    self.start_pipeline(Owner::List(list), session, requests);
                }
            }
            Input::Overdue(overdue) => self.links.with_cleanup(|cleanup, links| cleanup.on_overdue(overdue, links)),
            input => {
                self.observe(&input);
                self.router.step(now, input, effects);
            }
        }
        if !self.links.is_idle() || self.router.has_runs() || !self.finished_runs.is_empty() || self.sweeps.is_due() {
            self.exchange(start, sends_batches, effects);
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        [self.router.deadline(), timer, self.links.batches.deadline(), self.waits.deadline(), self.sweeps.deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Coordinator {
    /// A coordinator and its router, which know no dictionary yet.
    pub fn new(config: Config) -> Self {
        Self {
            router: Router::of_worker(config.router, config.worker).with_diversion(Arc::clone(&config.confinement)),
            links: Links::new(config),
            pipelines: BTreeMap::new(),
            transactions: BTreeMap::new(),
            timers: BTreeSet::new(),
            lanes: Default::default(),
            lines: Lines::default(),
            committed_turns: BTreeMap::new(),
            snapshots: Snapshots::new(),
            read_window: ReadWindow::default(),
            source_reads: SourceReads::new(),
            sessions: BTreeMap::new(),
            waits: Waits::default(),
            tries: BTreeMap::new(),
            defers_batches: false,
            sweeps: Sweeps::default(),
            finished_runs: Vec::new(),
        }
    }

    /// Lets the requests of several inputs share their batches. Once the driver has no further input at hand, it must pass
    /// [`Input::Timer`] if [`Coordinator::has_unsent_batches`].
    pub fn defer_batches(&mut self) {
        self.defers_batches = true;
    }

    /// See [`Coordinator::defer_batches`].
    pub fn has_unsent_batches(&self) -> bool {
        !self.links.batches.is_empty()
    }

    /// The worker's router, through which the coordinator sends all requests.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// The changes that the driver must order from the commander. Each is repeated until the dictionary shows it.
    pub fn take_group_changes(&mut self) -> Vec<GroupChange> {
        self.sweeps.take_changes()
    }

    /// How far the sweeps of this coordinator have come, by the range of each group.
    pub fn move_progress(&self) -> Vec<(RangeId, MoveProgress)> {
        self.sweeps.progress()
    }

    /// Which keys the transactions have used together since the last call.
    pub fn take_evidence(&mut self) -> Evidence {
        std::mem::take(&mut self.links.evidence)
    }

    /// Removes the hits and misses of the reads across shards.
    #[inline]
    pub fn take_lookups(&mut self) -> keyval_engine::commands::tally::Lookups {
        std::mem::take(&mut self.links.lookups)
    }

    /// Applies the limits to this coordinator and its router. Commands that wait already keep their deadlines.
    pub fn set_own_limits(&mut self, limits: OwnLimits) {
        self.router.set_park(limits.park);
        self.links.config.router.park = limits.park;
        self.links.config.script_limits = limits.scripts;
    }

    /// Updates the coordinator's own state from an input that is meant for the router.
    fn observe(&mut self, input: &Input) {
        match input {
            Input::Adopt(adoption) => {
                let dictionary = &adoption.published.dictionary;
                let old = self.links.dictionary.replace(dictionary.clone());
                if old.as_deref().is_some_and(|old| has_restarted_source(old, dictionary)) {
                    self.sweeps.restart();
                }
                let layout = |known: &Dictionary| (known.settings.pin_zero, known.groups().version());
                if old.is_some_and(|old| layout(&old) != layout(dictionary)) {
                    self.links.config.confinement.forget_escapes();
                    self.with_waits(Waits::on_keys_moved);
                    for number in self.transactions.keys().copied().collect::<Vec<_>>() {
                        self.with_transaction(number, Transaction::on_groups_changed);
                    }
                }
                if self.links.config.worker == 0 {
                    self.update_sweeps(dictionary);
                }
            }
            Input::Timer => self.on_timer(),
            Input::Withdraw(session) => self.on_withdraw(*session),
            _ => {}
        }
    }

    fn update_sweeps(&mut self, dictionary: &Dictionary) {
        let router::Config { me, incarnation, .. } = self.links.config.router;
        let heads = |range: RangeId| {
            let head = dictionary.chains.get(usize::from(range.0)).and_then(|chain| chain.head());
            head.is_some_and(|head| head.node == me && head.incarnation == incarnation)
        };
        self.sweeps.adopt(dictionary.groups(), dictionary.sharded_ranges(), dictionary.paused.is_some(), heads);
    }

    fn advance_sweeps(&mut self) {
        for task in self.sweeps.advance(self.links.now.instant) {
            match task {
                Task::List(id, request) => self.links.submit(Purpose::Listing(id), vec![request]),
                Task::Pull(id, request) => match self.within_shard(&request) {
                    Some(local) => self.links.submit(Purpose::LocalPull(id), vec![local]),
                    None => self.start_pull(id, request),
                },
            }
        }
    }

    /// A pull as a request for a head, if one shard has the sources and destinations of all its keys.
    fn within_shard(&self, pull: &RangeRequest) -> Option<RangeRequest> {
        let table = self.links.dictionary.as_ref()?.groups();
        let range = table.find(pull.contents().first()?)?.0.range;
        let locator = self.links.locator(pull.to);
        let is_local = |other: RangeId| self.links.shard_of(other) == self.links.shard_of(range);
        let mut places = pull.contents().iter().map(|key| locator.place_of(key));
        let is_within = places.all(|place| is_local(place.range) && place.source.is_some_and(is_local));
        is_within.then(|| RangeRequest { to: range.into(), ..pull.clone() }.planned_by(table.version()))
    }

    fn start_pull(&mut self, id: TaskId, request: RangeRequest) {
        let session = self.links.next_own_id();
        self.start_pipeline(Owner::Sweep(id), session, vec![request]);
    }

    /// A transaction moves the keys that a head could not.
    fn on_local_pull(&mut self, id: TaskId, response: Response) {
        match response.rejection().and_then(|_| self.sweeps.running_pull(id)) {
            Some(request) => self.start_pull(id, request),
            None => self.sweeps.on_pulled(self.links.now.instant, id, &response.into_reply()),
        }
    }

    fn start_fetch(&mut self) {
        let may_write = self.links.dictionary.as_ref().is_some_and(|known| known.paused.is_none());
        if may_write && let Some(request) = self.links.fetches.start() {
            let session = self.links.next_own_id();
            self.start_pipeline(Owner::Fetch, session, vec![request]);
        }
    }

    fn on_withdraw(&mut self, session: u64) {
        self.with_waits(|waits, links| waits.on_withdraw(session, links.now.instant));
        if let Some(own) = self.tries.get(&session) {
            self.links.withdraw(*own);
        }
        if !self.sessions.contains_key(&session) {
            return;
        }
        self.lines.withdraw(session).into_iter().for_each(|member| self.answer(member, errors::try_again()));
        let entries = self.transactions.iter().filter(|(_, entry)| entry.transaction.has_session(session));
        for number in entries.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.with_transaction(number, |it, links| it.cancel(session, links));
        }
    }

    fn on_timer(&mut self) {
        let due = self.timers.iter().take_while(|(at, _)| *at <= self.links.now.instant);
        for number in due.map(|(_, number)| *number).collect::<Vec<_>>() {
            self.with_transaction(number, Transaction::on_timer);
        }
        self.links.batches.on_timer(self.links.now.instant);
        self.sweeps.on_timer(self.links.now.instant);
        self.with_waits(|waits, links| waits.on_timer(links.now.instant));
    }

    /// Submits the coordinator's requests to the router, and takes their answers out of the effects from `start` on, until nothing
    /// is left to do.
    fn exchange(&mut self, mut start: usize, sends_batches: bool, effects: &mut Vec<Effect>) {
        loop {
            let CoordinatorWork { lost_prepares, runs } = self.router.take_coordinator_work();
            // A loss goes first, because the answer to its recall may be among the effects already.
            for LostPrepare { ticket, loss } in lost_prepares {
                for recipient in self.links.sent_batches.begin_recall(ticket) {
                    self.on_item(recipient, Err(loss.clone()));
                }
            }
            let is_own = |effect: &mut Effect| matches!(effect, Effect::Answer { ticket, .. } if Links::owns(*ticket));
            for effect in effects.extract_if(start.., is_own) {
                let Effect::Answer { ticket, place, reply } = effect else { unreachable!("only answers are taken") };
                self.on_answer(ticket, place, reply);
            }
            for Run { id, session, requests } in runs {
                self.start_pipeline(Owner::Router(id), session, requests);
            }
            self.advance_sweeps();
            self.start_fetch();
            self.start_queued();
            effects.append(&mut self.links.effects);
            start = effects.len();
            if sends_batches {
                self.links.submit_batches();
            }
            if !self.links.has_submissions() && self.finished_runs.is_empty() && !self.sweeps.is_due() {
                return;
            }
            for (run, replies) in self.finished_runs.drain(..) {
                self.router.finish_run(self.links.now.instant, &run, replies, effects);
            }
            self.router.step_all(self.links.now, self.links.take_submissions(), effects);
        }
    }

    fn on_answer(&mut self, ticket: u64, place: u32, reply: Response) {
        if let Some(recipients) = self.links.sent_batches.take_recipients(ticket) {
            let reply = reply.into_reply();
            return recipients
                .into_iter()
                .zip(answers(&reply))
                .for_each(|(recipient, answer)| self.on_item(recipient, answer));
        }
        let Some((purpose, range)) = self.links.take_answer(ticket, place) else { return };
        match purpose {
            Purpose::Attempt { transaction, id, phase } => {
                let encoded = reply.into_reply();
                let (reply, allocated) = keyval_meter::measure(|| decode(&encoded));
                if self.is_current(transaction, id) {
                    self.with_transaction(transaction, |it, links| it.on_reply(phase, range, reply, allocated, links));
                } else if let Ok(ParticipantReply::Ran { .. }) = reply {
                    // This `Run` took locks for an attempt that was already aborted, because the `Abort` arrived first. Abort again
                    // to free them.
                    self.links.resolve_alone(Resolution::Abort, id, range, Recipient::Nobody);
                }
            }
            Purpose::Join(waiter) => self.with_waits(|waits, links| waits.on_joined(waiter, reply, links)),
            Purpose::Await(waiter) => {
                self.with_waits(|waits, links| waits.on_awaited(waiter, reply.into_reply(), links))
            }
            Purpose::Try { waiter, origin, session } => {
                self.tries.remove(&session);
                self.with_waits(|waits, links| waits.on_tried(waiter, origin, reply.into_reply(), links));
            }
            Purpose::Positions(query) => self.with_waits(|waits, links| waits.on_positions(query, place, reply, links)),
            Purpose::Listing(task) => self.sweeps.on_listed(self.links.now.instant, task, reply.into_reply()),
            Purpose::LocalPull(task) => self.on_local_pull(task, reply),
            Purpose::SourceRead(number) => self.on_source_read(number, place, reply),
            Purpose::Ignored => {}
        }
    }

    fn on_item(&mut self, recipient: Recipient, answer: Answer) {
        match recipient {
            Recipient::Commit { transaction, id, step } if self.is_current(transaction, id) => {
                self.with_transaction(transaction, |it, links| it.on_answer(step, answer, links));
            }
            Recipient::Fetch { transaction, id } if self.is_current(transaction, id) => {
                self.with_transaction(transaction, |it, links| it.on_fetched(answer, links));
            }
            Recipient::Cleanup(task) => {
                self.links.with_cleanup(|cleanup, links| cleanup.on_answer(task, answer, links));
                while let Some(number) = self.links.confirmed.pop() {
                    let turn = self.committed_turns.remove(&number);
                    self.end_turn(turn, false);
                }
            }
            Recipient::Snapshot { number, part } => self.on_snapshot_answer(number, part, answer),
            Recipient::Commit { .. } | Recipient::Fetch { .. } | Recipient::Nobody => {}
        }
    }

    fn is_current(&self, transaction: u64, id: AttemptId) -> bool {
        self.transactions.get(&transaction).is_some_and(|entry| entry.transaction.attempt() == Some(id))
    }

    /// Calls `step` on the blocked clients, and then does what they need.
    fn with_waits(&mut self, step: impl FnOnce(&mut Waits, &mut Links)) {
        step(&mut self.waits, &mut self.links);
        while let Some(action) = self.waits.next_action(&mut self.links) {
            match action {
                Action::Answer(origin, reply) => self.complete(origin, reply),
                Action::Try(request, origin, waiter) => self.begin_attempt(request, origin, waiter),
            }
        }
    }

    /// Queues one try of a blocking command whose keys span several ranges. Within one shard, it
    /// is an ordinary numbered write, and takes no locks.
    fn begin_attempt(&mut self, request: RangeRequest, origin: Origin, waiter: WaiterId) {
        if let Some(range) = self.range_in_only_shard(&request) {
            let own = self.links.next_own_id();
            let purpose = Purpose::Try { waiter, origin, session: request.session };
            self.tries.insert(request.session, own);
            return self.links.submit_as(
                own,
                purpose,
                vec![RangeRequest { to: range.into(), spans_shard: true, ..request }],
            );
        }
        let member = Member::new(request, origin, Some(waiter), &self.links);
        self.enter_line(vec![member]);
    }

    /// The range of a command's first key, if all its keys are in one shard of several ranges.
    fn range_in_only_shard(&self, request: &RangeRequest) -> Option<RangeId> {
        let dictionary = self.links.dictionary.as_deref().filter(|known| !known.groups().is_moving())?;
        let locator = self.links.locator(request.to);
        let args = arg_list(&request.words);
        let mut ranges = Call::new(Args(&args))?.keys().map(|key| locator.range_of(key));
        let first = ranges.next().filter(|first| dictionary.shard_with(*first).ranges().len() > 1)?;
        ranges.all(|range| dictionary.shard_of(range) == dictionary.shard_of(first)).then_some(first)
    }

    /// Queues consecutive transactions of one pipeline.
    fn begin_all(&mut self, requests: Group) {
        let members = requests.into_iter().map(|(origin, request)| Member::new(request, origin, None, &self.links));
        let members = members.collect();
        self.enter_line(members);
    }

    fn enter_line(&mut self, members: Vec<Member>) {
        members.iter().for_each(|member| *self.sessions.entry(member.request.session).or_default() += 1);
        if let Some((members, turn)) = self.lines.enter(members) {
            self.queue(members, Some(turn));
        }
    }

    fn queue(&mut self, members: Vec<Member>, turn: Option<Turn>) {
        let number = self.links.next_number();
        let transaction = Transaction::new(number, members);
        self.lanes[usize::from(transaction.has_script())].queued.push_back(number);
        self.transactions.insert(number, Entry { transaction, turn, timer: None, is_queued: true });
        self.links.has_queued_transaction = true;
    }

    /// Splits a failed group, so that only the transaction that has caused the failure gets its error: first by client, and then within
    /// one client's pipeline.
    fn separate(&mut self, mut members: Vec<Member>) {
        let Some(first) = members.first().map(|member| member.origin.0) else { return };
        if members.iter().all(|member| member.origin.0 == first) {
            for member in members.drain(1..).rev() {
                self.count_out(member.request.session);
                self.postpone(member.origin, member.request);
            }
        }
        while let Some(pipeline) = members.first().map(|member| member.origin.0) {
            let count = members.iter().take_while(|member| member.origin.0 == pipeline).count();
            self.queue(members.drain(..count).collect(), None);
        }
    }

    fn count_out(&mut self, session: u64) {
        let count = self.sessions.get_mut(&session).expect("the transaction was counted");
        *count -= 1;
        if *count == 0 {
            self.sessions.remove(&session);
        }
    }

    fn answer(&mut self, Member { request, origin, waiter, .. }: Member, reply: Reply) {
        self.count_out(request.session);
        self.links.odds.note_reply(&request, &reply);
        match waiter {
            Some(waiter) => self.with_waits(|waits, links| waits.on_tried(waiter, origin, reply, links)),
            None => self.complete(origin, reply),
        }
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

    /// Calls `step` on a group of transactions, and then updates its timer and passes on what has come of it.
    fn with_transaction(&mut self, number: u64, step: impl FnOnce(&mut Transaction, &mut Links)) {
        let Some(entry) = self.transactions.get_mut(&number) else { return };
        step(&mut entry.transaction, &mut self.links);
        let deadline = entry.transaction.deadline();
        if entry.timer != deadline {
            entry.timer.into_iter().for_each(|at| _ = self.timers.remove(&(at, number)));
            self.timers.extend(deadline.map(|at| (at, number)));
            entry.timer = deadline;
        }
        // A group that waits for a head to come back must not hold up transactions that may not need that head.
        let is_troubled = entry.transaction.is_troubled();
        let mut turn = entry.turn.take_if(|_| is_troubled || entry.transaction.is_over());
        let outcome = entry.transaction.take_outcome();
        if let Some(turn) = turn.take_if(|_| outcome.has_intents && !is_troubled) {
            self.committed_turns.insert(number, turn);
        }
        if entry.transaction.is_over() {
            self.lanes[usize::from(entry.transaction.has_script())].running -= usize::from(!entry.is_queued);
            self.transactions.remove(&number);
        }
        self.separate(outcome.separated);
        for (member, reply, report) in outcome.replies {
            self.report(member.origin, report);
            self.answer(member, reply);
        }
        self.end_turn(turn, is_troubled);
    }

    /// Starts the next group of a line.
    fn end_turn(&mut self, mut turn: Option<Turn>, is_troubled: bool) {
        while let Some((members, next)) = turn.take().and_then(|turn| self.lines.leave(turn)) {
            // After a failure the whole line starts, so that its groups do not wait out the same failure one after the other.
            let held = if is_troubled { turn.replace(next) } else { Some(next) };
            self.queue(members, held);
        }
    }
}
