//! A job queue of two lists: one producer, and consumers that each run the production state machine of a blocking command.
//! Like a session, a consumer may first offer its command to the pipeline, which pops directly if it can.

use std::time::Duration;

use super::requests::response_of;
use bytes::Bytes;
use keyval_dispatch::blocking::{BlockingCommand, Config, Effect, Input, Interruption, WaiterId};
use keyval_dispatch::view::PortKind;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_resp as resp;
use keyval_store::Machine;
use keyval_types::{Address, FeatureLevel, Generation};
use rand::Rng;

use super::patience::Sending;
use super::requests::Payload;
use super::{Event, RequestOutcome, Requester, World};
use crate::checker::{CallOutcome, Fact, QueueEvent};
use crate::client::outcome_of;
use crate::clock::Time;
use crate::network::{Host, between};
use crate::node::MUST_BLOCK;

/// The keys of the queue's two lists: `KEYS` if they are in one range, `SPANNING_KEYS` if they are in two.
const KEYS: [&str; 2] = ["{queue}a", "{queue}b"];
const SPANNING_KEYS: [&str; 2] = ["{b}queue", "{d}queue"];

/// Keys without a hash tag, which key groups can bring together and separate.
const GROUPABLE_KEYS: [&str; 2] = ["queue:a", "queue:b"];

/// The errors of a pop that has taken nothing.
const NOT_APPLIED: [&str; 2] = ["TRYAGAIN", "CLUSTERDOWN"];

const PUSH_TIMEOUT: Duration = Duration::from_secs(4);
const THINK: (Duration, Duration) = (Duration::ZERO, Duration::from_millis(400));

/// Practically no timeout: a consumer models a server-side connection, which waits for its node's router however long that takes.
const SESSION_TIMEOUT: Duration = Duration::from_secs(86_400);

/// The producer and the consumers of a job queue, which test blocking pops.
#[derive(Debug, Default)]
pub struct JobQueue {
    /// Whether the producer keeps pushing. Once it has stopped, the consumers block without a timeout.
    pub produces: bool,
    /// How many elements the consumers have received.
    pub delivered: u64,
    /// Whether the queue's two lists are in different ranges, so that each pop is a cross-range transaction.
    pub spans: bool,
    /// Whether the lists have keys that groups can move. They span ranges at least some of the time.
    pub(crate) is_groupable: bool,
    consumes: bool,
    consumers: Vec<Consumer>,
    /// The element that is being pushed, and the generation of the queue's ranges (which rises on data loss) when the push was sent.
    push: Option<(u64, Generation)>,
}

#[derive(Debug, Default)]
struct Consumer {
    connection: Option<Connection>,
    pop: Option<Pop>,
    /// When the consumer acts next. Events for other times are stale.
    due: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    host: Host,
    process: u64,
    next_command: WaiterId,
}

#[derive(Debug)]
struct Pop {
    command: BlockingCommand,
    start: Generation,
    sending: Option<Sending>,
    /// The id of the request in flight.
    request: Option<u64>,
    /// The id of the command while the pipeline has it. The state machine starts only afterwards.
    direct: Option<u64>,
}

impl JobQueue {
    /// The keys of the queue's two lists.
    pub fn keys(&self) -> [&'static str; 2] {
        match (self.is_groupable, self.spans) {
            (true, _) => GROUPABLE_KEYS,
            (false, true) => SPANNING_KEYS,
            (false, false) => KEYS,
        }
    }

    /// Whether the queue has any consumers.
    pub fn is_used(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// Whether a push is running.
    pub fn is_pushing(&self) -> bool {
        self.push.is_some()
    }

    /// Whether a pop is running.
    pub fn is_popping(&self) -> bool {
        self.consumers.iter().any(|consumer| consumer.pop.is_some())
    }
}

impl World {
    /// Starts the producer and this many consumers.
    pub fn start_job_queue(&mut self, consumers: usize) {
        let queue = &mut self.job_queue;
        (queue.produces, queue.consumes) = (true, true);
        queue.consumers.resize_with(consumers, Consumer::default);
        self.used_ranges.extend(self.queue_address().range());
        self.later(Duration::ZERO, Event::Producer);
        (0..consumers).for_each(|index| self.think(index));
    }

    /// Closes the connections of the consumers.
    pub fn stop_consumers(&mut self) {
        self.job_queue.consumes = false;
        (0..self.job_queue.consumers.len())
            .for_each(|index| self.step_pop(index, Input::Interrupt(Interruption::Close)));
    }

    /// Shows the checkers an event of the queue. `event` builds it from the queue's current generation, which rises on data loss.
    pub fn report_queue_event(&mut self, event: impl FnOnce(Generation) -> QueueEvent) {
        let event = event(self.groups.at_end(self.queue_generation()));
        self.checkers.observe(self.queue.now(), &Fact::Queue(event));
    }

    fn queue_generation(&self) -> Generation {
        self.generation_of(&self.job_queue.keys())
    }

    /// Where pops are sent: to the range of the lists, or to the coordinator if they are in two.
    fn queue_address(&self) -> Address {
        if self.job_queue.spans {
            Address::Coordinator(self.database)
        } else {
            self.key_map().range_of(KEYS[0].as_bytes()).into()
        }
    }

    /// Like [`World::queue_address`], by the key groups that the node on this host knows.
    fn queue_address_at(&self, host: Host) -> Address {
        if !self.groups.are_used() && !self.job_queue.is_groupable {
            return self.queue_address();
        }
        let [first, second] = self.job_queue.keys().map(|key| self.range_known_at(host, key.as_bytes()));
        if first == second { first.into() } else { Address::Coordinator(self.database) }
    }

    pub(super) fn on_producer(&mut self) {
        if !self.job_queue.produces {
            return;
        }
        let (element, host) = (self.next_id(), Host(self.random.gen_range(0..self.places.len())));
        let line = format!("RPUSH {} {element}", self.job_queue.keys()[self.random.gen_range(0..2)]);
        self.job_queue.push = Some((element, self.queue_generation()));
        self.send_command(host, arguments(&line), Requester::Producer, PUSH_TIMEOUT);
    }

    pub(super) fn on_producer_outcome(&mut self, outcome: &RequestOutcome) {
        let (element, start) = self.job_queue.push.take().expect("a push is running");
        match outcome_of(outcome) {
            CallOutcome::Answer(_) => self.report_queue_event(|_| QueueEvent::Pushed(element, start)),
            CallOutcome::Refused => self.report_queue_event(|_| QueueEvent::Refused(element)),
            CallOutcome::Unknown => {}
        }
        // Half of the pushes follow without a pause, so that the queue often holds several elements.
        let pause = if self.random.gen_ratio(1, 2) { Duration::ZERO } else { between(&mut self.random, THINK) };
        self.later(pause, Event::Producer);
    }

    pub(super) fn on_consumer(&mut self, index: usize) {
        let now = self.now();
        let consumer = &mut self.job_queue.consumers[index];
        if consumer.due.take_if(|due| *due == now).is_none() {
            return;
        }
        if consumer.pop.is_none() && self.job_queue.consumes {
            self.start_pop(index);
        }
        self.step_pop(index, Input::Timer);
    }

    fn start_pop(&mut self, index: usize) {
        let kept = self.job_queue.consumers[index].connection.filter(|it| self.is_open(*it));
        let Some(connection) = kept.filter(|_| self.random.gen_ratio(9, 10)).or_else(|| self.connect()) else {
            return self.think(index);
        };
        let ([a, b], seconds) =
            (self.job_queue.keys(), if self.job_queue.produces { self.random.gen_range(0..3) } else { 0 });
        let line = match self.random.gen_ratio(1, 2) {
            true => format!("BLPOP {a} {b} {seconds}"),
            false => format!("BRPOP {b} {a} {seconds}"),
        };
        let range = self.queue_address_at(connection.host);
        let now = self.clock(connection.host).instant;
        let config = Config {
            id: connection.next_command,
            request: RangeRequest::command(range, arguments(&line).into(), true),
            database: self.database,
            level: self.dictionary(connection.host).map_or(FeatureLevel::OLDEST_LIVE, |it| it.feature_level()),
            timeout: Duration::from_secs(seconds),
            park: self.places[connection.host.0].spec.park,
        };
        let is_at_head = range.range().and_then(|it| self.head_known_at(connection.host, it)) == Some(connection.host);
        let is_cluster_client = is_at_head && self.job_queue.keys() == KEYS && index.is_multiple_of(2);
        let port = if is_cluster_client { PortKind::Cluster } else { PortKind::Plain };
        let direct = self.random.gen_ratio(2, 3).then(|| {
            let payload = Payload::Commands(vec![arguments(&line)], port);
            self.submit(connection.host, payload, Requester::Consumer(index), SESSION_TIMEOUT)
        });
        let command = BlockingCommand::new(config, now);
        let may_move = self.groups.are_used() || self.job_queue.is_groupable;
        let ranges = (!may_move).then(|| [a, b].map(|key| self.key_map().range_of(key.as_bytes())).to_vec());
        let pop = Pop {
            command,
            start: self.queue_generation(),
            sending: self.sending(connection.host, ranges),
            request: None,
            direct,
        };
        self.job_queue.consumers[index] = Consumer { connection: Some(connection), pop: Some(pop), due: None };
    }

    fn connect(&mut self) -> Option<Connection> {
        // A node's clients that are blocked on keys in several ranges share its coordinator, so most of them use the first two nodes.
        let hosts = if self.job_queue.spans && self.random.gen_ratio(3, 4) { 2 } else { usize::MAX };
        let host = Host(self.random.gen_range(0..self.places.len().min(hosts)));
        let (_, incarnation) = self.places[host.0].node.as_ref()?.me();
        let next_command = WaiterId { incarnation, client: self.next_id(), first_attempt: 0 };
        Some(Connection { host, process: self.places[host.0].process, next_command })
    }

    fn is_open(&self, Connection { host, process, .. }: Connection) -> bool {
        self.places[host.0].process == process && self.places[host.0].node.is_some()
    }

    pub(super) fn on_consumer_outcome(&mut self, index: usize, name: u64, outcome: RequestOutcome) {
        let Some(pop) = &mut self.job_queue.consumers[index].pop else { return };
        if pop.direct == Some(name) {
            return self.on_direct_outcome(index, outcome);
        }
        if pop.request.take_if(|request| *request == name).is_none() {
            return;
        }
        let RequestOutcome::Reply(reply) = outcome else { return self.lose_pop(index) };
        self.step_pop(index, Input::Reply(response_of(reply)));
    }

    fn on_direct_outcome(&mut self, index: usize, outcome: RequestOutcome) {
        let RequestOutcome::Reply(reply) = outcome else { return self.lose_pop(index) };
        self.pop(index).direct = None;
        if reply != Reply::error(MUST_BLOCK) {
            return self.finish_pop(index, Some(reply));
        }
        let input = if self.job_queue.consumes { Input::Timer } else { Input::Interrupt(Interruption::Close) };
        self.step_pop(index, input);
    }

    fn step_pop(&mut self, index: usize, input: Input) {
        let Consumer { connection: Some(connection), pop: Some(Pop { direct: None, .. }), .. } =
            self.job_queue.consumers[index]
        else {
            return;
        };
        if !self.is_open(connection) {
            return self.lose_pop(index);
        }
        let (host, now, mut effects) = (connection.host, self.clock(connection.host), Vec::new());
        let command = &mut self.pop(index).command;
        command.step(now, input, &mut effects);
        let (deadline, first_attempt) = (command.deadline(), command.next_attempt());
        let next_command = WaiterId { first_attempt, ..connection.next_command };
        self.job_queue.consumers[index].connection = Some(Connection { next_command, ..connection });
        if let Some(deadline) = deadline {
            self.wake_consumer(index, self.places[host.0].clock.when(deadline, self.now()).since(self.now()));
        }
        for effect in effects {
            match effect {
                Effect::Send(request) => {
                    let name =
                        self.submit(host, Payload::InSession(request), Requester::Consumer(index), SESSION_TIMEOUT);
                    self.pop(index).request = Some(name);
                }
                Effect::Notify(request) => {
                    _ = self.submit(host, Payload::InSession(request), Requester::Consumer(index), SESSION_TIMEOUT)
                }
                Effect::Withdraw => {
                    self.later(Duration::ZERO, Event::Withdraw(host, connection.process, next_command.client))
                }
                Effect::Finish(reply) => self.finish_pop(index, reply),
            }
        }
    }

    fn finish_pop(&mut self, index: usize, reply: Option<Reply>) {
        let Pop { start, sending, .. } = self.job_queue.consumers[index].pop.take().expect("a pop is running");
        self.think(index);
        if let Some(reply) = &reply {
            self.check_patience(sending.as_ref(), "a pop", &RequestOutcome::Reply(reply.clone()));
        }
        match reply {
            Some(Reply::Array(items)) => {
                let [_, Reply::Bulk(element)] = &items[..] else { panic!("a pop returned {items:?}") };
                let element = resp::integer(element).expect("an element is a number").unsigned_abs();
                self.job_queue.delivered += 1;
                self.report_queue_event(|end| QueueEvent::Popped(element, start, end));
            }
            Some(Reply::Error(text)) if text.starts_with("UNCERTAIN") => self.report_queue_event(QueueEvent::Unknown),
            Some(Reply::Error(text)) if NOT_APPLIED.iter().any(|code| text.starts_with(code)) => {}
            Some(Reply::NullArray) | None => {}
            Some(other) => self.checkers.violate(self.queue.now(), "pops", format!("a pop returned {other:?}")),
        }
    }

    /// Abandons a consumer's pop because its node has stopped, and reports it as unknown if it may have taken an element.
    fn lose_pop(&mut self, index: usize) {
        if self.job_queue.consumers[index]
            .pop
            .take()
            .is_some_and(|pop| pop.direct.is_some() || pop.command.is_in_doubt())
        {
            self.report_queue_event(QueueEvent::Unknown);
        }
        self.think(index);
    }

    fn pop(&mut self, index: usize) -> &mut Pop {
        self.job_queue.consumers[index].pop.as_mut().expect("a pop is running")
    }

    fn think(&mut self, index: usize) {
        let pause = between(&mut self.random, THINK);
        self.wake_consumer(index, pause);
    }

    fn wake_consumer(&mut self, index: usize, pause: Duration) {
        self.job_queue.consumers[index].due = Some(self.now() + pause);
        self.later(pause, Event::Consumer(index));
    }
}

fn arguments(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_that_was_popped_just_before_the_head_died_reaches_its_consumer() {
        let mut world = World::of_three_nodes();
        world.advance(Duration::from_secs(20));
        let range = world.queue_address().range().expect("the lists share a range");
        let chain = world.newest_chain(range).expect("a chain").clone();
        let [head, tail] = [0, 1].map(|place| world.host(&world.name(chain.holders[place].node)).expect("a host"));
        let bytes = |world: &World| {
            let store = world.places[tail.0].node.as_ref().expect("it runs").store_of(range);
            store.keyspace(range).expect("a replica").data_bytes()
        };
        world.start_job_queue(1);
        // Wait for an attempt that has taken an element at the tail, and is not acknowledged yet.
        loop {
            let before = bytes(&world);
            assert!(world.until_event(Duration::from_secs(600), |world| bytes(world) != before));
            let Consumer { connection, pop, .. } = &world.job_queue.consumers[0];
            let is_in_doubt = pop.as_ref().is_some_and(|pop| pop.direct.is_none() && pop.command.is_in_doubt());
            if bytes(&world) < before && is_in_doubt && connection.is_some_and(|it| it.host != head) {
                break;
            }
        }
        world.job_queue.produces = false;
        let delivered = world.job_queue.delivered;
        world.kill(head, false);
        assert!(world.until_event(Duration::from_secs(5), |world| !world.job_queue.is_popping()));
        assert_eq!((world.job_queue.delivered, world.checkers.violation()), (delivered + 1, None));
    }
}
