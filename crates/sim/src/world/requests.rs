//! The requests of clients and operators, and their outcomes: a reply, a broken connection or a timeout.

use std::time::Duration;

use bytes::Bytes;
use keyval_messages::response::Response;
use keyval_replication::rejections;
use rand::Rng;

use super::patience::Sending;
use super::{Event, World};
use crate::checker::Fact;
use crate::client::{Client, HistoryEntry, Workload, chance};
use crate::clock::Time;
use crate::network::{Host, between};
use crate::node::{Connection, NodeInput};
use keyval_control::ownership;
use keyval_dispatch::view::PortKind;
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;
use keyval_messages::request::RangeRequest;
use keyval_messages::status::Verification;
use keyval_pipeline::Ordering;
use keyval_store::router;
use keyval_types::{Database, RangeId};

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum RequestOutcome {
    /// The reply to a client's command.
    Reply(Reply),
    /// The output of an operator command, or why it was refused.
    Ordered(Result<Vec<String>, String>),
    /// The comparison of replicas, or why it was refused.
    Verified(Result<Verification, String>),
    /// The connection broke before the reply arrived.
    Lost,
    /// The request timed out.
    Nothing,
}

/// The sender of a request, which receives its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// A scenario or the fault injector, which polls for the outcome with [`World::take_outcome`].
    Story,
    /// The background client with this index.
    Client(usize),
    /// The client with this index among those that transfer money between accounts.
    Teller(usize),
    /// The producer of the job queue.
    Producer,
    /// A consumer of the job queue.
    Consumer(usize),
    /// A client that ignores the reply, or that recognizes it by the id of its request.
    Nobody,
}

/// The content of a request.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    /// A pipeline on a new connection, in the port's default order.
    Commands(Vec<Vec<Bytes>>, PortKind),
    /// The same on the client port, in this order.
    Pipeline(Vec<Vec<Bytes>>, Ordering),
    /// One command on the client port, in another database than [`World::database`].
    InDatabase(Database, Vec<Bytes>),
    /// Commands that the sender has already turned into requests for the router, which does not order them across ranges. The replies
    /// to several become one array.
    Requests(Vec<RangeRequest>),
    /// One ready-made request of a blocking command, submitted to the router under the session id that the request carries.
    InSession(RangeRequest),
    Order(MeshOrder),
    Verify(Option<RangeId>),
}

/// A request that has no complete outcome yet. The commands of a pipeline have consecutive ids.
#[derive(Debug)]
pub(super) struct PendingRequest {
    requester: Requester,
    host: Host,
    process: u64,
    payload: Payload,
    commands: Vec<PendingCommand>,
    /// Present for a client's commands.
    sending: Option<Sending>,
}

/// One command of a pending request.
#[derive(Debug, Default)]
struct PendingCommand {
    /// Whether the sender has received the command's outcome.
    is_settled: bool,
    /// For ready-made requests: the replies so far, one for each. Empty for a command of a pipeline.
    parts: Vec<Option<Reply>>,
}

/// A response as the reply of a [`RequestOutcome`].
pub(super) fn reply_of(response: Response) -> Reply {
    match response {
        Response::Reply(reply) => reply,
        rejection => rejections::encode_response(rejection),
    }
}

/// The inverse of [`reply_of`].
pub(super) fn response_of(reply: Reply) -> Response {
    rejections::decode_response(reply)
}

impl World {
    /// Sends a command to a host's client port. Returns the id of the request.
    pub fn send_command(&mut self, host: Host, arguments: Vec<Bytes>, requester: Requester, timeout: Duration) -> u64 {
        self.submit(host, Payload::Commands(vec![arguments], PortKind::Plain), requester, timeout)
    }

    /// Sends an operator command to a host. Returns the id of the request.
    pub fn order(&mut self, host: Host, order: Order, timeout: Duration) -> u64 {
        self.submit_order(host, order.into(), timeout)
    }

    pub(crate) fn submit_order(&mut self, host: Host, order: MeshOrder, timeout: Duration) -> u64 {
        self.submit(host, Payload::Order(order), Requester::Story, timeout)
    }

    /// Asks a host to compare the replicas of one range, or of all. Returns the id of the request.
    pub fn verify(&mut self, host: Host, range: Option<RangeId>, timeout: Duration) -> u64 {
        self.submit(host, Payload::Verify(range), Requester::Story, timeout)
    }

    pub(super) fn submit(&mut self, host: Host, payload: Payload, requester: Requester, timeout: Duration) -> u64 {
        let count = if let Payload::Commands(all, _) | Payload::Pipeline(all, _) = &payload { all.len() } else { 1 };
        let ids: Vec<u64> = (0..count).map(|_| self.next_id()).collect();
        let (id, process) = (ids[0], self.places[host.0].process);
        let commands = ids.into_iter().map(|_| PendingCommand::default()).collect();
        let is_of_client = matches!(payload, Payload::Commands(..) | Payload::Pipeline(..) | Payload::InDatabase(..));
        let sending = is_of_client.then(|| self.sending(host, None)).flatten();
        self.requests.insert(id, PendingRequest { requester, host, process, payload, commands, sending });
        let latency = self.client_latency();
        match self.places[host.0].node {
            Some(_) => self.later(latency, Event::Submitted(host, process, id)),
            None => self.later(latency, Event::Outcome(id, RequestOutcome::Lost)),
        }
        self.later(timeout, Event::TimedOut(id));
        id
    }

    /// Takes the outcome of a request that a scenario or the fault injector sent, with its arrival time. None if it has not arrived.
    pub fn take_outcome(&mut self, id: u64) -> Option<(Time, RequestOutcome)> {
        self.told.remove(&id)
    }

    pub(super) fn on_submitted(&mut self, host: Host, process: u64, id: u64) {
        self.record(b'C', host, id);
        if self.places[host.0].process != process {
            return;
        }
        let Some(pending) = self.requests.get(&id) else { return };
        let database = self.database;
        match pending.payload.clone() {
            Payload::Order(order) => {
                self.deliver_to(host, process, NodeInput::Ownership(ownership::Input::Order { id, order }));
            }
            Payload::Verify(range) => {
                self.deliver_to(host, process, NodeInput::Ownership(ownership::Input::Verify { id, range }));
            }
            Payload::Requests(requests) => {
                let requests = requests.into_iter().map(|request| RangeRequest { session: id, ..request }).collect();
                self.on_requests(host, process, id, requests, true);
            }
            Payload::InSession(request) => self.on_requests(host, process, id, vec![request], false),
            Payload::Commands(commands, port) => {
                let ordering = if port == PortKind::Plain { Ordering::default() } else { Ordering::Slot };
                self.accept(host, process, Connection { id, commands, port, ordering, database });
            }
            Payload::InDatabase(database, command) => {
                let commands = vec![command];
                let port = PortKind::Plain;
                let ordering = Ordering::default();
                self.accept(host, process, Connection { id, commands, port, ordering, database });
            }
            Payload::Pipeline(commands, ordering) => {
                self.accept(host, process, Connection { id, commands, port: PortKind::Plain, ordering, database });
            }
        }
    }

    fn on_requests(&mut self, host: Host, process: u64, ticket: u64, requests: Vec<RangeRequest>, reads_here: bool) {
        self.requests.get_mut(&ticket).expect("the request is pending").commands[0].parts = vec![None; requests.len()];
        let session = requests[0].session;
        let input = router::Input::Submit { ticket, session, requests, is_from_client_port: true, reads_here };
        self.deliver_to(host, process, NodeInput::Router(input));
    }

    fn accept(&mut self, host: Host, process: u64, connection: Connection) {
        self.call_process(host, process, |node, now, out| node.connect(connection, now, out));
    }

    fn reply(&mut self, id: u64, reply: Reply) {
        let latency = self.client_latency();
        self.later(latency, Event::Outcome(id, RequestOutcome::Reply(reply)));
    }

    pub(super) fn on_answer(&mut self, host: Host, ticket: u64, position: u32, reply: Reply) {
        self.record(b'R', host, ticket);
        // The request is gone if the client has already timed out.
        let Some(pending) = self.requests.get_mut(&ticket) else { return };
        let parts = &mut pending.commands[0].parts;
        let Some(part) = parts.get_mut(position as usize) else {
            return self.reply(ticket + u64::from(position), reply);
        };
        assert!(part.is_none(), "one command was answered twice: {part:?}, then {reply:?}");
        *part = Some(reply);
        if parts.iter().all(Option::is_some) {
            let mut replies: Vec<Reply> = parts.iter_mut().filter_map(Option::take).collect();
            self.reply(ticket, if replies.len() > 1 { Reply::Array(replies) } else { replies.remove(0) });
        }
    }

    pub(super) fn on_ordered(&mut self, host: Host, id: u64, result: Result<Vec<String>, String>) {
        self.record(b'O', host, id);
        let latency = self.client_latency();
        self.later(latency, Event::Outcome(id, RequestOutcome::Ordered(result)));
    }

    pub(super) fn on_verified(&mut self, host: Host, id: u64, result: Result<Verification, String>) {
        self.record(b'Y', host, id);
        let latency = self.client_latency();
        self.later(latency, Event::Outcome(id, RequestOutcome::Verified(result)));
    }

    pub(super) fn on_outcome(&mut self, id: u64, outcome: RequestOutcome) {
        let found = self.requests.range_mut(..=id).next_back();
        let Some((first, pending)) = found.filter(|(first, pending)| id - **first < pending.commands.len() as u64)
        else {
            return;
        };
        // A broken connection or a timeout ends all commands of the pipeline.
        let all = matches!(outcome, RequestOutcome::Lost | RequestOutcome::Nothing);
        let (first, requester) = (*first, pending.requester);
        let sending = pending.sending.clone();
        let places = if all { 0..pending.commands.len() } else { (id - first) as usize..(id - first) as usize + 1 };
        let news: Vec<usize> =
            places.filter(|position| !std::mem::replace(&mut pending.commands[*position].is_settled, true)).collect();
        if pending.commands.iter().all(|command| command.is_settled) {
            self.requests.remove(&first);
        }
        self.check_patience(sending.as_ref(), "a command", &outcome);
        match requester {
            Requester::Story => {
                let told = (self.queue.now(), outcome);
                self.told.extend(news.into_iter().map(|position| (first + position as u64, told.clone())));
            }
            Requester::Teller(teller) => self.on_teller_outcome(teller, &news, &outcome),
            Requester::Nobody => {
                self.on_pipeline_outcome(first, &news, &outcome);
                self.on_untouched_outcome(first, &outcome);
                self.on_listing_outcome(first, &outcome);
                self.on_probe_outcome(first, &outcome);
                self.on_search_outcome(first, &outcome);
                self.on_cache_outcome(first, &outcome);
                self.on_backup_outcome(first, &news, &outcome);
            }
            Requester::Producer => self.on_producer_outcome(&outcome),
            Requester::Consumer(consumer) => self.on_consumer_outcome(consumer, first, outcome),
            Requester::Client(client) => {
                news.into_iter().for_each(|position| self.on_client_outcome(client, position, &outcome))
            }
        }
    }

    /// Fails the pending requests to a process that has exited.
    pub(super) fn fail_requests(&mut self, host: Host) {
        let process = self.places[host.0].process;
        let lost: Vec<u64> = self
            .requests
            .iter()
            .filter(|(_, pending)| pending.host == host && pending.process != process)
            .map(|(id, _)| *id)
            .collect();
        for id in lost {
            let latency = self.client_latency();
            self.later(latency, Event::Outcome(id, RequestOutcome::Lost));
        }
    }

    /// Starts a background client that is connected to `at`.
    pub fn add_client(&mut self, habits: Workload, at: Host) {
        let index = self.clients.len();
        self.clients.push(Client::new(index as u64 + 1, at, habits));
        self.clients[index].database = self.database;
        self.wake_client(index, Duration::ZERO);
    }

    /// Makes all idle clients send their next request now.
    pub fn wake_clients(&mut self) {
        for index in 0..self.clients.len() {
            self.clients[index].start_burst(self.burst_requests);
            if !self.clients[index].is_busy() {
                self.wake_client(index, Duration::ZERO);
            }
        }
    }

    /// Whether any client has ever used this range.
    pub fn is_range_used(&self, range: RangeId) -> bool {
        self.used_ranges.contains(&range)
    }

    fn wake_client(&mut self, index: usize, pause: Duration) {
        self.clients[index].due = self.now() + pause;
        self.later(pause, Event::Client(index));
    }

    /// Stops all background and transfer clients after their current operations.
    pub fn stop_clients(&mut self) {
        self.clients.iter_mut().for_each(|client| client.works = false);
        self.tellers.iter_mut().for_each(|teller| teller.works = false);
    }

    pub(super) fn on_client(&mut self, index: usize) {
        let client = &self.clients[index];
        // The event is stale if the client was woken early.
        if !client.works || client.is_busy() || client.due != self.now() {
            return;
        }
        let mut client = self.clients[index].clone();
        // A client switches nodes occasionally, and whenever its node is down.
        let gone = self.places[client.at.0].node.is_none();
        if gone || self.random.gen_ratio(1, 20) {
            client.at = Host(self.random.gen_range(0..self.places.len()));
        }
        let (now, ranges) = (self.now(), usize::from(self.settings.ranges));
        let (mut random, mut eras) = (self.random.clone(), std::mem::take(&mut self.eras));
        let all = client.next_commands(now, ranges, |range| self.generation(range), &mut eras, &mut random);
        (self.random, self.eras) = (random, eras);
        let straight = chance(client.habits.straight, &mut self.random);
        let head = client.pending_range(0).filter(|_| straight).and_then(|range| self.head_known_at(client.at, range));
        let (at, port) = head.map_or((client.at, PortKind::Plain), |head| (head, PortKind::Cluster));
        let timeout = client.habits.patience;
        self.used_ranges.extend(client.ranges());
        self.clients[index] = client;
        self.submit(at, Payload::Commands(all, port), Requester::Client(index), timeout);
    }

    /// The host of a range's head, according to the node on host `at`.
    pub(super) fn head_known_at(&self, at: Host, range: RangeId) -> Option<Host> {
        let dictionary = &self.places[at.0].node.as_ref()?.known()?.dictionary;
        let head = dictionary.roster.get(&dictionary.chains.get(usize::from(range.0))?.head()?.node)?;
        self.host(&head.node.name)
    }

    fn on_client_outcome(&mut self, index: usize, position: usize, outcome: &RequestOutcome) {
        let mut client = self.clients[index].clone();
        let Some(range) = client.pending_range(position) else { return };
        let now = (self.now(), self.generation(range));
        let mut fact = client.record_outcome(now, position, outcome, &mut self.eras);
        if let Some(entry) = &mut fact {
            *entry.last_generation() = self.groups.at_end(now.1);
        }
        match &fact {
            Some(HistoryEntry::Operation(operation)) => self.checkers.observe(now.0, &Fact::Operation(operation)),
            Some(HistoryEntry::Counted(counted)) => self.checkers.observe(now.0, &Fact::Counted(counted)),
            Some(HistoryEntry::Called(call)) => self.checkers.observe(now.0, &Fact::Called(call)),
            Some(HistoryEntry::CollectionCall(call)) => self.checkers.observe(now.0, &Fact::CollectionCall(call)),
            None => {}
        }
        let again = client.should_retry(&mut self.random);
        if again || *outcome == RequestOutcome::Lost {
            client.at = Host(self.random.gen_range(0..self.places.len()));
        }
        if client.is_busy() {
            self.clients[index] = client;
            return;
        }
        let pause = client.next_pause(&mut self.random);
        self.clients[index] = client;
        self.wake_client(index, pause);
    }

    fn client_latency(&mut self) -> Duration {
        between(&mut self.random, (Duration::from_micros(20), Duration::from_micros(200)))
    }
}
