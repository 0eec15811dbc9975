//! Connects the transfer clients (tellers) to the mesh. Each runs the production state machine for a connection's `MULTI` and `WATCH`.

use std::time::Duration;

use super::requests::response_of;
use bytes::Bytes;
use keyval_dispatch as commands;
use keyval_dispatch::Layout;
use keyval_dispatch::transaction::note_relocated;
use keyval_dispatch::transaction::{Continuation, Routing, Step, Transaction};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Rejection;
use keyval_pipeline::Ordering;
use keyval_types::Address;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::patience::Sending;
use super::requests::Payload;
use super::rounds::Assignment;
use super::{Event, RequestOutcome, Requester, World};
use crate::checker::{Fact, ListOutcome};
use crate::client::is_refusal;
use crate::client::lists::{ListTask, check_pipeline};
use crate::client::mirrors::MirrorTask;
use crate::client::relocations::Relocation;
use crate::client::teller::{Finished, Keys, Method, Task};
use crate::clock::Time;
use crate::network::{Host, between};

const TIMEOUT: Duration = Duration::from_secs(4);

/// The bounds of a client's pause between two transactions. `REACT` is that between a reply and the next command of a transaction.
const THINK: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(600));
const REACT: (Duration, Duration) = (Duration::ZERO, Duration::from_millis(40));

/// Clients whose keys span ranges start their transactions together at this interval, so that they conflict.
const BURST_INTERVAL: Duration = Duration::from_millis(800);

/// Transactions that should start together are spread over this many network delays.
const BURST_DELAYS: u32 = 8;

/// In every nth burst, all clients use the same node.
const CROWDED_PERIOD: usize = 3;

/// A client's reply timeout for cross-range transactions, which is long enough for their coordinator to give up first.
const SPANNING_TIMEOUT: Duration = Duration::from_secs(12);

/// What a transfer client is running.
#[derive(Debug)]
pub(super) enum Work {
    Bank(Task),
    Lists(ListTask),
    /// Transactions on lists that are sent together.
    Pipeline(Vec<ListTask>),
    Mirrors(MirrorTask),
    Relocation(Relocation),
}

impl Work {
    pub fn writes(&self) -> bool {
        match self {
            Self::Bank(task) => task.writes(),
            Self::Lists(_) | Self::Pipeline(_) => self.list_tasks().iter().any(ListTask::writes),
            Self::Mirrors(task) => task.writes(),
            Self::Relocation(_) => true,
        }
    }

    pub fn list_tasks(&self) -> &[ListTask] {
        match self {
            Self::Lists(task) => std::slice::from_ref(task),
            Self::Pipeline(tasks) => tasks,
            _ => &[],
        }
    }

    /// Handles the reply to the command in flight. Returns the result, or None if more commands follow.
    fn receive(&mut self, reply: &Reply, now: Time) -> Option<Finished> {
        let has_ended = match self {
            Self::Bank(task) => return task.receive(reply),
            Self::Lists(task) => task.receive(reply, now),
            Self::Pipeline(tasks) => {
                tasks.iter_mut().zip(each_reply(reply)).all(|(task, reply)| task.receive(reply, now))
            }
            Self::Mirrors(_) => true,
            Self::Relocation(task) => task.receive(reply),
        };
        has_ended.then_some(Finished::Nothing)
    }

    /// Whether a reply is an error that no fault explains.
    fn is_surprised_by(&self, reply: &Reply) -> bool {
        match self {
            Self::Pipeline(_) => each_reply(reply).any(is_unexpected),
            // A loss of data explains a missing source. Without one, the task's own check fails.
            Self::Relocation(_) if *reply == Reply::error("ERR no such key") => false,
            _ => is_unexpected(reply),
        }
    }
}

/// The replies to the transactions of a pipeline.
fn each_reply(reply: &Reply) -> std::slice::Iter<'_, Reply> {
    if let Reply::Array(replies) = reply { replies.iter() } else { std::slice::from_ref(reply).iter() }
}

/// A client that transfers money between accounts, and the state of its connection.
#[derive(Debug)]
pub struct Teller {
    /// Whether the client starts another transaction after the current one.
    pub works: bool,
    /// How many of the client's transfers were acknowledged.
    pub transfers: u64,
    /// How many keyspace notifications carried a value of the test counter. The first transfer client keeps the count for all.
    pub(super) notifications: u64,
    methods: &'static [Method],
    /// Whether the client's accounts are in different ranges. Such a client also runs transactions on lists.
    spans: bool,
    at: Host,
    task: Option<Work>,
    assignment: Option<Assignment>,
    /// A list that the client has just appended to, and reads next. Its range may not have applied the append yet.
    read_back: Option<usize>,
    transaction: Transaction,
    continuation: Option<Continuation>,
    pipeline: Option<PipelineReplies>,
    /// That of the request in flight.
    sending: Option<Sending>,
}

/// Collects the replies to a pipeline of transactions.
#[derive(Debug)]
struct PipelineReplies {
    /// The number of commands in each transaction.
    lengths: Vec<usize>,
    replies: Vec<Option<Reply>>,
}

impl PipelineReplies {
    /// Records the reply to some commands. Once all are answered, returns the reply to the last command of each transaction.
    fn receive(&mut self, positions: &[usize], reply: &Reply) -> Option<Vec<Reply>> {
        positions.iter().for_each(|position| self.replies[*position] = Some(reply.clone()));
        let mut replies = self.replies.iter().cloned().collect::<Option<Vec<Reply>>>()?.into_iter();
        self.lengths.iter().map(|length| replies.nth(length - 1)).collect()
    }
}

impl Teller {
    /// Whether the client is in the middle of a transaction.
    pub fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    fn timeout(&self) -> Duration {
        if self.spans { SPANNING_TIMEOUT } else { TIMEOUT }
    }
}

impl World {
    /// Starts a client that transfers money between accounts in different ranges, and runs transactions on lists.
    pub fn add_spanning_teller(&mut self, methods: &'static [Method]) {
        self.add_teller(methods);
        self.tellers.last_mut().expect("it was just added").spans = true;
    }

    /// Starts a client that transfers money between accounts in one range, using one of `methods` each time.
    pub fn add_teller(&mut self, methods: &'static [Method]) {
        let (at, transaction) = (Host(0), Transaction::default());
        self.later(Duration::ZERO, Event::Teller(self.tellers.len()));
        self.tellers.push(Teller {
            works: true,
            transfers: 0,
            notifications: 0,
            methods,
            spans: false,
            at,
            task: None,
            assignment: None,
            read_back: None,
            transaction,
            continuation: None,
            pipeline: None,
            sending: None,
        });
    }

    /// Sends a transfer client's next command. Each of its transactions uses a new connection.
    pub(super) fn on_teller(&mut self, index: usize) {
        if self.tellers[index].task.is_none() && self.tellers[index].works {
            self.start_task(index);
        }
        self.tellers[index].sending = self.sending(self.tellers[index].at, None);
        let teller = &mut self.tellers[index];
        let arguments = split(match &mut teller.task {
            None => return,
            Some(Work::Bank(task)) => task.command(),
            Some(Work::Lists(task)) => task.command(),
            Some(Work::Mirrors(task)) => task.command(),
            Some(Work::Relocation(task)) => task.command(),
            Some(Work::Pipeline(tasks)) => {
                let transactions = tasks.iter_mut().map(ListTask::take_commands).collect();
                return self.teller_sends_pipeline(index, transactions);
            }
        });
        let spec = commands::resolve(&arguments).expect("a teller sends valid commands");
        if matches!(spec.name, "mget" | "mset") {
            let range = Address::Coordinator(self.database);
            let words = arguments.into_iter().collect();
            return self.teller_sends(index, vec![RangeRequest::command(range, words, spec.writes())], None);
        }
        if !teller.transaction.queues(spec) && !matches!(spec.work, commands::Work::Transaction(_)) {
            let (at, timeout) = (teller.at, teller.timeout());
            self.send_command(at, arguments.into_vec(), Requester::Teller(index), timeout);
            return;
        }
        let known = self.places[teller.at.0].node.as_ref().and_then(|node| node.known());
        let assumed = Layout::assumed(self.settings.ranges.into(), false, self.database);
        let routing = Routing {
            layout: known.map_or(assumed, |published| Layout::of(&published.dictionary, self.database)),
            dictionary: known.map(|published| &*published.dictionary),
            is_from_client_port: true,
        };
        match teller.transaction.step(spec, arguments, &routing) {
            Step::Reply(reply) => self.teller_receives(index, &reply),
            Step::Forward(request) => self.teller_sends(index, vec![request], None),
            Step::Await(request, continuation) => self.teller_sends(index, vec![request], Some(continuation)),
            Step::AwaitAll(requests, continuation) => self.teller_sends(index, requests, Some(continuation)),
            Step::Resume(..) => unreachable!("every transaction of a teller has keys"),
        }
    }

    /// Sends the commands of several transactions at once on one connection, which orders them.
    fn teller_sends_pipeline(&mut self, index: usize, transactions: Vec<Vec<String>>) {
        let commands: Vec<Vec<Bytes>> =
            transactions.iter().flatten().map(|command| split(command).into_vec()).collect();
        let teller = &mut self.tellers[index];
        let lengths = transactions.iter().map(Vec::len).collect();
        teller.pipeline = Some(PipelineReplies { lengths, replies: vec![None; commands.len()] });
        let (at, timeout) = (teller.at, teller.timeout());
        self.submit(at, Payload::Pipeline(commands, Ordering::default()), Requester::Teller(index), timeout);
    }

    fn start_task(&mut self, index: usize) {
        let Teller { methods, spans, read_back, .. } = self.tellers[index];
        if methods.contains(&Method::Announced) {
            self.turn_notifications_on();
            self.tend_subscribers();
        }
        let at = Host(self.random.gen_range(0..self.places.len()));
        let preferred = read_back.map_or_else(|| self.crowded_host(), |list| self.head_of_list(list));
        let at = preferred.filter(|_| spans).unwrap_or(at);
        let (task, assignment) = spans.then(|| self.assign(methods, read_back)).unzip();
        let task = task.unwrap_or_else(|| Work::Bank(Task::draw(Keys::Bank, methods, &mut self.random)));
        let teller = &mut self.tellers[index];
        (teller.at, teller.task, teller.assignment, teller.read_back) = (at, Some(task), assignment, None);
    }

    /// The host of a list's head, where a read arrives sooner than a coordinator's `Apply`.
    fn head_of_list(&self, list: usize) -> Option<Host> {
        let range = self.range_of(Keys::Round(self.round.number).list(list).as_bytes());
        self.find_host(self.newest_chain(range)?.head()?.node)
    }

    /// The host that all clients use in this burst, if any. One coordinator then has several transactions on the same keys, and
    /// commits them as a group.
    fn crowded_host(&self) -> Option<Host> {
        let burst = (self.now().0 / BURST_INTERVAL.as_nanos() as u64) as usize;
        burst.is_multiple_of(CROWDED_PERIOD).then(|| Host(burst / CROWDED_PERIOD % self.places.len()))
    }

    fn teller_sends(&mut self, index: usize, requests: Vec<RangeRequest>, continuation: Option<Continuation>) {
        // Every third client ignores shards, so that coordinators and whole shards compete for the same keys.
        let node = self.places[self.tellers[index].at.0].node.as_ref().filter(|_| index % 3 != 2);
        let address = |request| match node {
            Some(node) => node.address(request, self.database),
            None => request,
        };
        let requests: Vec<RangeRequest> = requests.into_iter().map(address).collect();
        let teller = &mut self.tellers[index];
        teller.continuation = continuation;
        let (at, timeout) = (teller.at, teller.timeout());
        self.used_ranges.extend(requests.iter().filter_map(|request| request.to.range()));
        self.submit(at, Payload::Requests(requests), Requester::Teller(index), timeout);
    }

    /// Handles the outcome of the commands at these positions of a transfer client's request.
    pub(super) fn on_teller_outcome(&mut self, index: usize, positions: &[usize], outcome: &RequestOutcome) {
        let sending = self.tellers[index].sending.clone();
        if self.tellers[index].continuation.is_none() {
            self.check_patience(sending.as_ref(), "a transaction", outcome);
        }
        let teller = &mut self.tellers[index];
        let mut reply =
            if let RequestOutcome::Reply(reply) = outcome { reply.clone() } else { Reply::error("UNCERTAIN no reply") };
        if let Some(pipeline) = &mut teller.pipeline {
            let Some(replies) = pipeline.receive(positions, &reply) else { return };
            (teller.pipeline, reply) = (None, Reply::Array(replies));
        }
        if let Some(mut continuation) = teller.continuation.take() {
            let parts = if let Reply::Array(parts) = &reply { parts } else { std::slice::from_ref(&reply) };
            let relocated = (0..).zip(parts).filter(|(_, part)| response_of((*part).clone()).is(Rejection::Relocated));
            relocated.for_each(|(index, _)| note_relocated(&mut continuation, index));
            reply = teller.transaction.resume(continuation, reply, |_, _| unreachable!("it queues only data commands"));
            // The client gets the session's reply, which hides that a `WATCH` was relocated.
            if matches!(outcome, RequestOutcome::Reply(_)) {
                self.check_patience(sending.as_ref(), "a transaction", &RequestOutcome::Reply(reply.clone()));
            }
        }
        self.teller_receives(index, &reply);
    }

    /// Ends watches, and fetches the keys that could not be watched because they move. Runs without groups leave that to the heads.
    fn send_releases(&mut self, index: usize) {
        if !self.groups.are_used() {
            return;
        }
        for request in self.tellers[index].transaction.take_releases() {
            let request = RangeRequest { session: self.next_id(), ..request };
            self.submit(self.tellers[index].at, Payload::InSession(request), Requester::Nobody, SPANNING_TIMEOUT);
        }
    }

    fn teller_receives(&mut self, index: usize, reply: &Reply) {
        self.send_releases(index);
        let (now, teller) = (self.now(), &mut self.tellers[index]);
        let work = teller.task.as_mut().expect("a task is running");
        if teller.spans && work.is_surprised_by(reply) {
            self.checkers.violate(now, "replies", format!("{work:?} got {reply:?}"));
        }
        let finished = work.receive(reply, now);
        if let Some(task) = work.list_tasks().last().filter(|task| is_committed(task) && self.random.gen_ratio(1, 2)) {
            teller.read_back = task.appended_lists().choose(&mut self.random);
        }
        let pause = match (finished.is_some(), teller.spans) {
            (false, false) => between(&mut self.random, REACT),
            (true, false) => between(&mut self.random, THINK),
            (false, true) => Duration::ZERO,
            // Real time orders the read after the append only if it starts at a later instant.
            (true, true) if teller.read_back.is_some() => Duration::from_nanos(1),
            (true, true) => self.until_next_burst(),
        };
        finished.into_iter().for_each(|finished| self.finish_task(index, finished, reply));
        self.later(pause, Event::Teller(index));
    }

    fn until_next_burst(&mut self) -> Duration {
        let elapsed = Duration::from_nanos(self.now().0 % BURST_INTERVAL.as_nanos() as u64);
        let spread = self.network.weather.delay.1 * BURST_DELAYS;
        BURST_INTERVAL - elapsed + between(&mut self.random, (Duration::ZERO, spread))
    }

    fn finish_task(&mut self, index: usize, finished: Finished, last_reply: &Reply) {
        let (now, teller) = (self.now(), &mut self.tellers[index]);
        // Drop the transaction state without unwatching its keys, like a client whose connection vanishes.
        teller.transaction = Transaction::default();
        teller.transfers += u64::from(finished == Finished::Transfer);
        let (work, assignment) = (teller.task.take().expect("a task is running"), teller.assignment.take());
        let has_succeeded = match &work {
            Work::Bank(_) => finished != Finished::Nothing,
            _ => work.list_tasks().iter().all(is_committed),
        };
        let is_current = assignment.is_none_or(|it| self.complete_assignment(it, &work, has_succeeded));
        for task in work.list_tasks().iter().filter(|_| is_current) {
            self.checkers.observe(now, &Fact::ListTransaction(&task.transaction));
        }
        let (checker, verdict) = match (work, finished) {
            // A write counts even after its round, because earlier reads may have seen it.
            (Work::Mirrors(task), _) => {
                let operation = task.operation(is_current.then_some(last_reply), now);
                operation.iter().flatten().for_each(|it| self.checkers.observe(now, &Fact::Operation(it)));
                ("mirrors", operation.map(drop))
            }
            _ if !is_current => return,
            // These accounts have no rounds, so a loss that tears their move changes the total for good.
            (Work::Bank(_), _) if assignment.is_none() && self.groups.was_pinned() && self.groups.was_in_doubt() => {
                return;
            }
            (Work::Pipeline(tasks), _) => ("pipelines", check_pipeline(&tasks)),
            (Work::Relocation(task), _) => ("relocations", task.verdict),
            (_, Finished::Audit(balances)) if balances.iter().sum::<i64>() != 0 => {
                ("total", Err(format!("the balances {balances:?} do not add up to zero")))
            }
            _ => return,
        };
        verdict.unwrap_or_else(|what| self.checkers.violate(now, checker, what));
    }
}

fn split(command: &str) -> CommandArgsVec {
    command.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn is_committed(task: &ListTask) -> bool {
    matches!(task.transaction.outcome, ListOutcome::Committed(_))
}

/// Whether a reply is an error that no fault explains. `CROSSSLOT` is expected until a new mesh has enabled cross-range transactions.
fn is_unexpected(reply: &Reply) -> bool {
    let Reply::Error(error) = reply else { return false };
    !is_refusal(error) && !["UNCERTAIN", "EXECABORT", "CROSSSLOT"].iter().any(|code| error.starts_with(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(methods: &'static [Method]) -> World {
        let mut world = World::of_three_nodes();
        (0..4).for_each(|_| world.add_teller(methods));
        world.advance(Duration::from_secs(20));
        world
    }

    #[test]
    fn transfers_by_each_correct_method_succeed_and_keep_the_total() {
        for method in Method::CORRECT {
            let world = run(std::slice::from_ref(method));
            assert_eq!(world.checkers.violation(), None, "{method:?}");
            assert!(world.tellers.iter().all(|teller| teller.transfers > 5), "{method:?}");
        }
    }

    fn run_spanning(methods: &'static [Method]) -> World {
        let mut world = World::of_three_nodes();
        (0..4).for_each(|_| world.add_spanning_teller(methods));
        world.advance(Duration::from_secs(30));
        world.checkers.finish(world.now());
        world
    }

    #[test]
    fn transactions_across_ranges_succeed_by_each_method_and_break_no_rule() {
        for method in Method::SPANNING {
            let world = run_spanning(std::slice::from_ref(method));
            assert_eq!(world.checkers.violation(), None, "{method:?}");
            assert!(world.tellers.iter().map(|teller| teller.transfers).sum::<u64>() > 10, "{method:?}");
            assert!(world.round.number > 1, "{method:?}: the final audits succeed");
        }
    }

    #[test]
    fn transfers_across_ranges_without_watch_are_found_to_change_the_total() {
        let mut world = World::of_three_nodes();
        (0..4).for_each(|_| world.add_spanning_teller(&[Method::Unguarded]));
        world.until(Duration::from_secs(300), |world| world.checkers.violation().is_some());
        assert_eq!(world.checkers.violation().map(|violation| violation.checker), Some("total"));
    }

    #[test]
    fn announced_transfers_are_notified_and_break_no_rule() {
        let world = run(&[Method::Announced]);
        assert_eq!(world.checkers.violation(), None);
        assert!(world.tellers[0].notifications > 20);
    }

    #[test]
    fn transfers_without_watch_are_found_to_change_the_total() {
        assert_eq!(run(&[Method::Unguarded]).checkers.violation().map(|violation| violation.checker), Some("total"));
    }
}
