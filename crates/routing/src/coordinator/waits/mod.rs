//! Blocking commands whose keys lie in several ranges.
//!
//! The session sends the coordinator the requests that it would send a head. The coordinator puts the client in a line for each of
//! its keys (`key_line`), and only the line talks to the key's head. A *try* of the command is a transaction, or one write if the keys
//! share a shard. It runs only if a key may have an element for this client.
//! `positions` resolves the `$` of an `XREAD` first.
//!
//! - A waiting client holds no locks, and causes no messages of its own.
//! - A client is *confirmed* once each of its keys has been seen empty after its arrival. Until then its session is only told
//!   `PRESUMED`, and lets no timeout end the command. One look confirms all clients that came before it.
//! - A client that ends without the element that it was woken for passes it on to the next.

mod key_line;
mod key_lines;
mod positions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::blocking::{BlockingReply, Interest, WaiterId, Waiting};
use keyval_engine::commands::cross_range::{JoinedKeys, with_keys};
use keyval_engine::commands::signal::{is_unavailable, is_uncertain};
use keyval_engine::commands::{Args, Call, arg_list, errors};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::request::{BlockingStep, FirstClient, RangeOperation};
use keyval_messages::response::Response;
use keyval_types::{Address, Database, Instant};

use self::key_line::{Finding, Subject};
use self::key_lines::KeyLines;
use self::positions::{Positions, Resolution};
use super::links::Links;
use super::pipeline::Origin;

/// A client's keys are looked at after half of its timeout, and after this time at the latest.
const MAX_LOOK_DELAY: Duration = Duration::from_millis(500);

/// A sequence number that orders the clients by their arrival.
type Arrival = u64;

/// The arrival numbers that a line needs when it checks its key.
#[derive(Clone, Copy, Debug)]
struct Arrivals {
    /// The line's first waiting client, or else the next to arrive.
    first: FirstClient,
    next: Arrival,
}

/// What the coordinator must do for the blocked clients.
#[derive(Debug)]
pub(super) enum Action {
    Answer(Origin, Response),
    /// Runs a command as a transaction, and passes its reply to [`Waits::on_tried`].
    Try(RangeRequest, Origin, WaiterId),
}

#[derive(Debug, Default)]
pub(super) struct Waits {
    clients: BTreeMap<Arrival, Client>,
    arrivals: BTreeMap<WaiterId, Arrival>,
    /// The latest command of each session.
    sessions: BTreeMap<u64, Arrival>,
    next_arrival: Arrival,
    lines: KeyLines,
    positions: Positions,
    actions: VecDeque<Action>,
}

#[derive(Debug)]
struct Client {
    waiter: WaiterId,
    since: Instant,
    command: RangeRequest,
    state: State,
    /// The client's lines in the order of its keys, each with the position of its key. Empty until the client enters them.
    lines: Vec<(u64, usize)>,
    demand: u32,
    is_pop: bool,
    /// How many of its keys have not been seen empty since it arrived.
    unconfirmed: usize,
    told: Told,
    /// Whether the session has been told that a head cannot be reached.
    has_refusal: bool,
    is_withdrawn: bool,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// The session's `Attempt` is unanswered, and no try is running.
    Asking(Origin),
    /// Holds the session's `Await`, once it has arrived.
    Blocked(Option<Origin>),
    /// The session's next `Attempt` tries this many of the client's lines.
    Woken(usize),
    Trying(usize),
    /// A transaction brings the keys of an `XREAD` to their ranges, so that the heads can resolve its `$`.
    Pulling,
}

/// What the session knows. From `Presumed` on it sends a `Leave` if it stops waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Nothing,
    Presumed,
    Confirmed,
}

impl Waits {
    /// Advances the lines that have changed, and returns the next thing to do. Call it after each input until it returns None.
    pub fn next_action(&mut self, links: &mut Links) -> Option<Action> {
        while let Some(id) = self.lines.first_changed() {
            self.wake_line(id, links.now.instant);
            let first = self.lines.get(id).waiting.first().map(|arrival| (*arrival, self.clients[arrival].since));
            let (number, since) = first.unwrap_or((self.next_arrival, links.now.instant));
            let first = FirstClient { number, waited: links.now.instant.since(since) };
            self.lines.advance(id, Arrivals { first, next: self.next_arrival }, links);
        }
        self.actions.pop_front()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.lines.deadline()
    }

    pub fn on_timer(&mut self, now: Instant) {
        self.lines.on_timer(now);
    }

    /// Registers all lines again, because keys of database 0 may belong to other ranges now.
    pub fn on_keys_moved(&mut self, links: &mut Links) {
        self.lines.reset_all(links);
    }

    /// Takes a session's request.
    pub fn on_request(
        &mut self,
        (waiter, blocking): (WaiterId, BlockingStep),
        origin: Origin,
        whole: RangeRequest,
        links: &mut Links,
    ) {
        match (blocking, self.arrivals.get(&waiter).copied()) {
            (BlockingStep::Attempt(..), None) => {
                let command = RangeRequest { operation: RangeOperation::Command, ..whole };
                self.arrive(waiter, command, origin, links);
            }
            (BlockingStep::Attempt(..), Some(arrival)) => match self.clients[&arrival].state {
                State::Woken(count) => self.start_try(arrival, count, origin),
                State::Blocked(None) => self.wait(arrival, origin, links.now.instant),
                _ => self.answer(origin, errors::try_again()),
            },
            (BlockingStep::Await(_), Some(arrival)) if matches!(self.clients[&arrival].state, State::Blocked(None)) => {
                self.client(arrival).state = State::Blocked(Some(origin));
                self.tell_if_confirmed(arrival);
            }
            (BlockingStep::Await(_), _) => self.answer(origin, Reply::from(BlockingReply::Woken)),
            (BlockingStep::Leave, arrival) => {
                arrival.into_iter().for_each(|it| self.remove(it, errors::try_again(), links.now.instant));
                self.answer(origin, Reply::ok());
            }
            (BlockingStep::Join | BlockingStep::JoinFor(_) | BlockingStep::Recall(_), _) => {
                self.answer(origin, errors::syntax())
            }
        }
    }

    /// Refuses the `Attempt` of a session, unless a try is running for it.
    pub fn on_withdraw(&mut self, session: u64, now: Instant) {
        let Some(&arrival) = self.sessions.get(&session) else { return };
        self.client(arrival).is_withdrawn = true;
        if matches!(self.clients[&arrival].state, State::Asking(_)) {
            self.remove(arrival, errors::try_again(), now);
        }
    }

    fn arrive(&mut self, waiter: WaiterId, command: RangeRequest, origin: Origin, links: &mut Links) {
        let arrival = self.next_arrival;
        self.next_arrival += 1;
        self.arrivals.insert(waiter, arrival);
        self.sessions.insert(command.session, arrival);
        let client = Client {
            waiter,
            since: links.now.instant,
            command,
            state: State::Asking(origin),
            lines: Vec::new(),
            demand: 0,
            is_pop: false,
            unconfirmed: 0,
            told: Told::Nothing,
            has_refusal: false,
            is_withdrawn: false,
        };
        self.clients.insert(arrival, client);
        // A line needs the range of its key. A try waits until the node has a dictionary.
        if links.dictionary.is_some() {
            self.admit(arrival, origin, false, links);
        } else {
            self.start_try(arrival, 0, origin);
        }
    }

    /// Takes a client that is in no line yet one step further. `has_tried` tells that a try has just found nothing.
    fn admit(&mut self, arrival: Arrival, origin: Origin, has_tried: bool, links: &mut Links) {
        let (command, now) = (self.clients[&arrival].command.clone(), links.now);
        let args = arg_list(&command.words);
        let Some(call) = Call::new(Args(&args)) else { return self.remove(arrival, errors::syntax(), now.instant) };
        match Waiting::of(call, &command.words, now) {
            Waiting::Malformed(error) => self.remove(arrival, error, now.instant),
            Waiting::Never if has_tried => self.remove(arrival, Reply::NullArray, now.instant),
            Waiting::Never => self.start_try(arrival, 0, origin),
            Waiting::Unresolved => self.positions.resolve(arrival, &command, links),
            Waiting::For(interest) => {
                let timeout = call.timeout(now.wall_ms).filter(|timeout| !timeout.is_zero());
                let delay = timeout.map_or(MAX_LOOK_DELAY, |timeout| MAX_LOOK_DELAY.min(timeout / 2));
                if command.write
                    && command.to == Address::Coordinator(Database::ZERO)
                    && let Some(joined) = JoinedKeys::of(call, links.locator(command.to))
                {
                    links.evidence.record(&joined.keys, joined.ranges);
                }
                self.enter_lines(arrival, interest, links);
                if has_tried || self.request_looks(arrival, delay, now.instant) {
                    self.wait(arrival, origin, now.instant);
                } else {
                    self.enqueue(arrival, now.instant);
                }
            }
        }
    }

    fn enter_lines(&mut self, arrival: Arrival, interest: Interest, links: &mut Links) {
        let client = self.clients.get_mut(&arrival).expect("the client is being admitted");
        (client.demand, client.is_pop) = (interest.demand, interest.is_pop);
        let mut entered = BTreeSet::new();
        for (position, (key, condition)) in interest.conditions.into_iter().enumerate() {
            let id = self.lines.open(Subject { database: client.command.to, key, condition }, links);
            if entered.insert(id) {
                client.lines.push((id, position));
                let line = self.lines.edit(id);
                line.members += 1;
                interest.consumer.iter().for_each(|consumer| line.touch_consumer(consumer, links));
            }
        }
    }

    /// Asks for the looks that confirm a client. Returns whether all its lines know their keys, so that the looks can be delayed.
    fn request_looks(&mut self, arrival: Arrival, delay: Duration, now: Instant) -> bool {
        let client = self.clients.get_mut(&arrival).expect("the client is being admitted");
        let is_known = client.lines.iter().all(|(id, _)| self.lines.get(*id).is_known);
        client.unconfirmed = client.lines.len();
        for (id, _) in &client.lines {
            let line = self.lines.edit(*id);
            line.unconfirmed.insert(arrival);
            line.look_by(if is_known { now + delay } else { now });
        }
        is_known
    }

    /// Answers a client's `Attempt` with a try if there is an element for it, and otherwise blocks it.
    fn wait(&mut self, arrival: Arrival, origin: Origin, now: Instant) {
        self.client(arrival).state = State::Asking(origin);
        self.enqueue(arrival, now);
        let client = self.client(arrival);
        if matches!(client.state, State::Asking(_)) {
            let reply = client.block();
            self.answer(origin, reply);
        }
    }

    /// Lets a client be woken, which may happen at once.
    fn enqueue(&mut self, arrival: Arrival, now: Instant) {
        let lines = self.clients[&arrival].lines.clone();
        lines.iter().for_each(|(id, _)| _ = self.lines.edit(*id).waiting.insert(arrival));
        lines.iter().for_each(|(id, _)| self.wake_line(*id, now));
    }

    fn wake_line(&mut self, id: u64, now: Instant) {
        while let Some(arrival) = self.lines.get(id).next_to_wake() {
            self.lines.edit(id).claim(arrival, self.clients[&arrival].demand, now);
            self.wake(arrival, id);
        }
    }

    /// Makes a waiting client try its command, because the key of line `cause` may have an element.
    fn wake(&mut self, arrival: Arrival, cause: u64) {
        let client = self.clients.get_mut(&arrival).expect("a line holds clients");
        client.lines.iter().for_each(|(id, _)| _ = self.lines.edit(*id).waiting.remove(&arrival));
        // A pop does not get beyond a key that has an element, so it need not lock the later ones.
        let position = client.lines.iter().position(|(id, _)| *id == cause).filter(|_| client.is_pop);
        let count = position.map_or(client.lines.len(), |position| position + 1);
        match std::mem::replace(&mut client.state, State::Woken(count)) {
            State::Asking(origin) => self.start_try(arrival, count, origin),
            State::Blocked(Some(origin)) => self.answer(origin, Reply::from(BlockingReply::Woken)),
            State::Blocked(None) => {}
            State::Woken(_) | State::Trying(_) | State::Pulling => unreachable!("a woken client waits in no line"),
        }
    }

    /// Tries a command on the keys of its first `count` lines, or on all keys if it is in no line.
    fn start_try(&mut self, arrival: Arrival, count: usize, origin: Origin) {
        let client = self.client(arrival);
        client.state = State::Trying(count);
        let mut command = client.command.clone();
        if let Some((_, untried)) = client.lines.get(count) {
            let args = arg_list(&client.command.words);
            command.words = with_keys(Call::new(Args(&args)).expect("it was admitted"), 0..*untried).into();
        }
        let action = Action::Try(command, origin, client.waiter);
        self.actions.push_back(action);
    }

    /// Pulls the keys of a client that is in no line yet. Unlike a pull, a command also tells the heads which keys do not exist.
    fn start_pull(&mut self, arrival: Arrival, origin: Origin) {
        let client = self.client(arrival);
        client.state = State::Pulling;
        let words = {
            let args = arg_list(&client.command.words);
            let keys = Call::new(Args(&args)).expect("it was admitted").keys().map(Bytes::copy_from_slice);
            std::iter::once(Bytes::from_static(b"EXISTS")).chain(keys).collect()
        };
        let action = Action::Try(RangeRequest { words, write: true, ..client.command.clone() }, origin, client.waiter);
        self.actions.push_back(action);
    }

    fn on_pulled(&mut self, arrival: Arrival, origin: Origin, reply: Reply, links: &mut Links) {
        match reply {
            // The client's own command has not run, whatever has become of the pull.
            _ if is_uncertain(&reply) => self.remove(arrival, errors::try_again(), links.now.instant),
            Reply::Error(_) => self.remove(arrival, reply, links.now.instant),
            _ if self.clients[&arrival].is_withdrawn => self.remove(arrival, errors::try_again(), links.now.instant),
            _ => self.admit(arrival, origin, false, links),
        }
    }

    pub fn on_tried(&mut self, waiter: WaiterId, origin: Origin, reply: Reply, links: &mut Links) {
        let now = links.now.instant;
        let Some(&arrival) = self.arrivals.get(&waiter) else { return self.answer(origin, reply) };
        let client = self.client(arrival);
        let count = match std::mem::replace(&mut client.state, State::Asking(origin)) {
            State::Trying(count) => count,
            State::Pulling => return self.on_pulled(arrival, origin, reply, links),
            _ => unreachable!("a client has one try at a time"),
        };
        let tried: Vec<u64> = client.lines[..count].iter().map(|(id, _)| *id).collect();
        tried.iter().for_each(|id| self.lines.edit(*id).release(arrival, now));
        match reply {
            Reply::Null | Reply::NullArray if tried.is_empty() => self.admit(arrival, origin, true, links),
            Reply::Null | Reply::NullArray => {
                for id in tried {
                    self.lines.edit(id).note_empty();
                    self.confirm(arrival, id);
                }
                self.wait(arrival, origin, now);
            }
            Reply::Error(_) if is_unavailable(&reply) => self.on_refused(arrival, origin, reply, now),
            Reply::Error(_) => self.remove(arrival, reply, now),
            result => {
                self.note_result(arrival, &tried, &result);
                self.remove(arrival, result, now);
            }
        }
    }

    /// Updates from a try's result how many elements each of the tried lines expects its key to have.
    fn note_result(&mut self, arrival: Arrival, tried: &[u64], result: &Reply) {
        let client = &self.clients[&arrival];
        let popped = if let Reply::Array(items) = result { items.first().filter(|_| client.is_pop) } else { None };
        for id in tried {
            let line = self.lines.edit(*id);
            match popped {
                Some(Reply::Bulk(key)) if *key != line.subject.key => line.note_empty(),
                Some(_) => return line.note_taken(client.demand),
                None => line.note_taken(client.demand),
            }
        }
    }

    /// Handles a try that has failed for now. The session repeats it after a pause, in which the next client gets its chance.
    fn on_refused(&mut self, arrival: Arrival, origin: Origin, error: Reply, now: Instant) {
        let client = self.client(arrival);
        let (lines, is_withdrawn) = (client.lines.clone(), client.is_withdrawn);
        let error = Response::Reply(error);
        if client.told == Told::Nothing {
            self.remove(arrival, error.clone(), now);
        } else {
            (client.state, client.has_refusal) = (State::Blocked(None), true);
            self.answer(origin, error.clone());
        }
        // A key that cannot be popped is never seen empty, so the others need the error to end at their timeouts.
        for (id, _) in lines.into_iter().filter(|_| !is_withdrawn) {
            let line = self.lines.get(id);
            let others: Vec<Arrival> = line.unconfirmed.iter().copied().filter(|_| line.has_supply()).collect();
            others.into_iter().for_each(|other| self.refuse(other, &error, now));
        }
    }

    /// Tells an unconfirmed client why it cannot be confirmed.
    fn refuse(&mut self, arrival: Arrival, error: &Response, now: Instant) {
        let client = self.client(arrival);
        match client.state {
            State::Asking(_) => self.remove(arrival, error.clone(), now),
            State::Blocked(Some(origin)) if !client.has_refusal => {
                (client.state, client.has_refusal) = (State::Blocked(None), true);
                self.answer(origin, error.clone());
            }
            _ => {}
        }
    }

    pub fn on_joined(&mut self, waiter: WaiterId, reply: Response, links: &mut Links) {
        let id = waiter.client;
        let Some((finding, arrivals)) = self.lines.find(id).and_then(|it| it.on_joined(waiter, reply, links)) else {
            return;
        };
        for arrival in arrivals {
            match &finding {
                Finding::Empty => {
                    self.confirm(arrival, id);
                    self.tell_if_confirmed(arrival);
                }
                Finding::WrongType if self.lines.get(id).waiting.contains(&arrival) => self.wake(arrival, id),
                Finding::WrongType => {}
                Finding::Failed(error) => self.refuse(arrival, error, links.now.instant),
            }
        }
    }

    pub fn on_awaited(&mut self, waiter: WaiterId, reply: Reply, links: &mut Links) {
        if let Some(line) = self.lines.find(waiter.client) {
            line.on_awaited(waiter, reply.into(), links);
        }
    }

    /// Takes the reply to request `place` of a query for stream IDs.
    pub fn on_positions(&mut self, query: u64, place: u32, reply: Response, links: &mut Links) {
        let Some((resolution, arrivals)) = self.positions.on_reply((query, place), reply, links) else { return };
        for arrival in arrivals {
            let Some(client) = self.clients.get_mut(&arrival) else { continue };
            let State::Asking(origin) = client.state else { unreachable!("a client without lines is not woken") };
            match resolution.clone() {
                Resolution::Resolved(arguments) => {
                    client.command.words = arguments.into();
                    self.admit(arrival, origin, false, links);
                }
                Resolution::Invalid => self.start_try(arrival, 0, origin),
                Resolution::Relocated => self.start_pull(arrival, origin),
                Resolution::Failed(error) => self.remove(arrival, error, links.now.instant),
            }
        }
    }

    /// Notes that the key of a line was empty after the client had arrived.
    fn confirm(&mut self, arrival: Arrival, id: u64) {
        if self.lines.edit(id).unconfirmed.remove(&arrival) {
            self.client(arrival).unconfirmed -= 1;
        }
    }

    fn tell_if_confirmed(&mut self, arrival: Arrival) {
        let client = self.client(arrival);
        if let State::Asking(origin) | State::Blocked(Some(origin)) = client.state
            && client.unconfirmed == 0
            && client.told != Told::Confirmed
        {
            let reply = client.block();
            self.answer(origin, reply);
        }
    }

    /// Forgets a client. Its unanswered request, if no try is running for it, gets `reply`.
    fn remove(&mut self, arrival: Arrival, reply: impl Into<Response>, now: Instant) {
        let client = self.clients.remove(&arrival).expect("every arrival has its client");
        self.arrivals.remove(&client.waiter);
        if self.sessions.get(&client.command.session) == Some(&arrival) {
            self.sessions.remove(&client.command.session);
        }
        for (id, _) in client.lines {
            let line = self.lines.edit(id);
            line.members -= 1;
            line.waiting.remove(&arrival);
            line.unconfirmed.remove(&arrival);
            line.release(arrival, now);
        }
        if let State::Asking(origin) | State::Blocked(Some(origin)) = client.state {
            self.answer(origin, reply);
        }
    }

    fn client(&mut self, arrival: Arrival) -> &mut Client {
        self.clients.get_mut(&arrival).expect("every arrival has its client")
    }

    fn answer(&mut self, origin: Origin, reply: impl Into<Response>) {
        self.actions.push_back(Action::Answer(origin, reply.into()));
    }
}

impl Client {
    /// Returns the reply that makes the session send an `Await`.
    fn block(&mut self) -> Reply {
        let (told, reply) = match self.unconfirmed {
            0 => (Told::Confirmed, BlockingReply::Blocked(Vec::new())),
            _ => (Told::Presumed, BlockingReply::Presumed),
        };
        (self.state, self.told) = (State::Blocked(None), told);
        reply.into()
    }
}
