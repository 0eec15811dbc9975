//! The state of a simulation run: the hosts, the network, the clients and the event queue.
//!
//! A scenario or a random run drives the [`World`]: it starts processes, injects faults, sends requests and advances time
//! ([`World::advance`]). Everything else follows from the seed. `hosts` manages processes and disks, `peers` carries messages
//! between nodes, `requests` carries client commands, `inspect` reads the global state, and `watch` stops the run at a chosen
//! event.

mod announcements;
mod groups;
mod hosts;
mod inspect;
mod job_queue;
mod peers;
mod pipelines;
mod requests;
mod rounds;
mod tellers;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub(crate) use groups::{add_group, parse_pattern, remove_group};
pub use hosts::{HostState, NodeSpec};
pub use inspect::CommanderInfo;
pub use job_queue::JobQueue;
pub use requests::{RequestOutcome, Requester};
pub use tellers::Teller;
pub use watch::{Watch, WatchAction, WatchHit};

use super::archive::Archive;
use super::checker::{Checkers, Fact};
use super::client::pipelines::Pipeline;
use super::client::{Client, KeyRotation};
use super::clock::Time;
use super::network::{self, Host, Network, between};
use super::node::{MachineId, MachineInput, Node, Out};
use super::queue::Queue;
use super::trace::Trace;
use keyval_engine::commands::KeyMap;
use keyval_machines::dictionary::Dictionary;
use keyval_machines::election::Published;
use keyval_machines::history::History;
use keyval_machines::store::{Archiving, Lookup};
use keyval_machines::{election, joining, router};
use keyval_messages::client::Reply;
use keyval_messages::events;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Cause, Chain, MeshSettings};
use keyval_types::{Database, Generation, NodeId, Now, RangeId};
use requests::PendingRequest;

pub use crate::deprecated::world::*;

/// How often the checkers get a snapshot of all nodes.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Every nth snapshot also checks archives and queue lengths, which change slowly.
const QUEUE_SAMPLE_PERIOD: u64 = 4;

/// Every nth snapshot also includes the digest of each replica, which reads all keys.
const DIGEST_SAMPLE_PERIOD: u64 = 40;

/// The most by which a simulated timer fires late.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(1);

/// A scheduled event. A `u64` after a `Host` is the id of the process that the event is meant for.
#[derive(Clone, Debug)]
enum Event {
    /// An event of the network.
    Network(network::Event),
    /// The timer that a process set for this time fires.
    Wake(Host, u64, Time),
    /// A sync of the Raft journal completes.
    Synced(Host, u64),
    /// A sync of the archive completes.
    Archived(Host, u64),
    /// A range has been loaded from the archive for a worker.
    Loaded(Host, u64, usize, RangeId),
    /// A worker's lookups in the shared archive complete.
    SharedLoaded(Host, u64, usize, Vec<Lookup>),
    /// A process's join request reaches the host at this address.
    JoinRequested(Host, u64, String, Host),
    /// A process receives the answer to its join request.
    JoinAnswered(Host, u64, String, Result<JoinAnswer, String>),
    /// The join request on this connection times out.
    JoinUnanswered(u64),
    /// The client or operator request with this id reaches a process.
    Submitted(Host, u64, u64),
    /// The outcome of the request with this id reaches its sender.
    Outcome(u64, RequestOutcome),
    /// The request with this id times out.
    TimedOut(u64),
    /// A background client sends its next request.
    Client(usize),
    /// The transfer client with this index sends its next command.
    Teller(usize),
    /// The producer of the job queue pushes an element.
    Producer,
    /// A consumer of the job queue starts a blocking pop, or the timer of its running pop fires.
    Consumer(usize),
    /// The next background round of pipelines starts.
    NextRound,
    /// One more round of pipelines starts.
    ExtraRound,
    /// The round with this id sends a pipeline.
    Pipeline(u64, Box<Pipeline>),
    /// The running backup performs its next action.
    Backup,
    /// A client lists the untouched keys.
    ListKeys,
    /// A blocked client cancels the requests that still wait in its node's router. The last field is the client's id.
    Withdraw(Host, u64, u64),
    /// The checkers get a snapshot of all nodes.
    Sample,
    /// A process that exited in order to restart starts again.
    Restart(Host, u64),
    /// A process without a commander asks its join addresses whether it is still a member. The duration is the current backoff.
    CheckMembership(Host, u64, Duration),
    /// A stalled state machine resumes.
    Unstall(Host, u64, MachineId),
}

/// A process that waits for the answer to its join request.
#[derive(Debug)]
struct Joiner {
    host: Host,
    process: u64,
    address: String,
    contact: (Host, u64),
}

/// The whole state of a simulation run.
#[derive(Debug)]
pub struct World {
    /// The settings with which a node founds a mesh.
    pub settings: MeshSettings,
    /// The database that all connections select.
    pub database: Database,
    /// Whether nodes drop the events that they report for the mesh's history. See [`crate::node::Setup::loses_observations`].
    pub loses_observations: bool,
    /// The network between the hosts.
    pub network: Network,
    /// The invariants, and the first violation.
    pub checkers: Checkers,
    /// The digest and log of the run.
    pub trace: Trace,
    /// The seeded generator for delays, event order and client choices.
    pub random: ChaCha8Rng,
    /// The hosts, indexed by [`Host`].
    pub places: Vec<HostState>,
    /// The clients that send random commands throughout the run and record their histories.
    pub clients: Vec<Client>,
    /// The clients that make transfers between accounts.
    pub tellers: Vec<Teller>,
    /// The clients that use blocking pops.
    pub job_queue: JobQueue,
    /// Whether newly started processes enable the fault injection points inside their state machines.
    pub sites: bool,
    /// The current round of cross-range transactions: a batch of them that works on its own fresh keys.
    round: rounds::Round,
    /// The workloads that check exactly-once and the order within pipelines.
    pipelines: pipelines::Pipelines,
    /// The operator of key groups, and the checks of their moves.
    groups: groups::Groups,
    /// The string and collection keys that the clients currently use. They rotate, so that each history stays short.
    eras: KeyRotation,
    /// The scheduled events, and the current simulation time.
    queue: Queue<Event>,
    /// The name of every node that has ever started.
    names: BTreeMap<NodeId, String>,
    /// The unanswered join requests, by connection id.
    joiners: BTreeMap<u64, Joiner>,
    /// The pending requests, by the id of their first command.
    requests: BTreeMap<u64, PendingRequest>,
    /// The ranges that clients have used.
    used_ranges: BTreeSet<RangeId>,
    /// The outcomes that a scenario has not collected yet, by request id.
    told: BTreeMap<u64, (Time, RequestOutcome)>,
    /// The newest state that any node has published.
    newest: Option<Arc<Published>>,
    /// For each range, how often it was recovered from an archive without losing an acknowledged write. The checkers ignore those
    /// restarts.
    seamless: BTreeMap<RangeId, u64>,
    /// The parts of the shared archive that were written by nodes that have since lost their data directory.
    orphaned_archives: Vec<Archive>,
    /// How often each fault injection point triggered in processes that have exited.
    fired: BTreeMap<&'static str, u64>,
    /// The breakpoint that stops the run at a chosen message or proposal, if one is set.
    watched: Option<Watch>,
    /// A reusable buffer for the effects that leave a process.
    out_buffer: Vec<Out>,
    /// A reusable buffer for the events that the network schedules.
    later: Vec<(Time, network::Event)>,
    /// A reusable buffer for the network's notifications.
    news: Vec<network::Notification>,
    /// The last id given to a process, request or connection.
    counter: u64,
    /// The number of periodic snapshots so far.
    samples: u64,
    /// How many messages nodes have sent to each other.
    messages_sent: u64,
}

impl World {
    /// Creates a simulation without hosts.
    pub fn new(seed: u64, settings: MeshSettings) -> Self {
        let mut world = Self {
            settings,
            database: Database::ZERO,
            loses_observations: false,
            network: Network::default(),
            checkers: Checkers::default(),
            trace: Trace::default(),
            random: ChaCha8Rng::seed_from_u64(seed),
            places: Vec::new(),
            clients: Vec::new(),
            tellers: Vec::new(),
            job_queue: JobQueue::default(),
            sites: false,
            round: rounds::Round::default(),
            pipelines: pipelines::Pipelines::default(),
            groups: groups::Groups::default(),
            eras: KeyRotation::default(),
            queue: Queue::default(),
            names: BTreeMap::new(),
            joiners: BTreeMap::new(),
            requests: BTreeMap::new(),
            used_ranges: BTreeSet::new(),
            told: BTreeMap::new(),
            newest: None,
            seamless: BTreeMap::new(),
            orphaned_archives: Vec::new(),
            fired: BTreeMap::new(),
            watched: None,
            out_buffer: Vec::new(),
            later: Vec::new(),
            news: Vec::new(),
            counter: 0,
            samples: 0,
            messages_sent: 0,
        };
        world.later(SAMPLE_INTERVAL, Event::Sample);
        world
    }

    /// A simulation of three nodes that have just started, with two replicas of each range.
    #[cfg(test)]
    pub(crate) fn of_three_nodes() -> Self {
        let mut world = Self::new(7, MeshSettings { ranges: 16, factor: 2, ..MeshSettings::default() });
        for index in 0..3 {
            let join = if index == 0 { vec![] } else { vec!["n1:16234".to_string()] };
            let host = world.add_host(NodeSpec { join, ..NodeSpec::default() });
            world.start(host);
        }
        world
    }

    /// The current simulation time, free of any node's clock drift.
    pub fn now(&self) -> Time {
        self.queue.now()
    }

    /// Advances the time by `span`, and runs all events until then.
    pub fn advance(&mut self, span: Duration) {
        let until = self.now() + span;
        while self.queue.next_at().is_some_and(|at| at <= until) {
            self.step();
        }
        self.queue.advance_to(until);
    }

    /// Advances the time until `holds` is true, for at most `within`. Returns whether it became true.
    pub fn until(&mut self, within: Duration, holds: impl FnMut(&mut Self) -> bool) -> bool {
        self.until_each(Duration::from_millis(1), within, holds)
    }

    /// Like [`World::until`], but evaluates the condition only once per `span`, for expensive conditions.
    pub fn until_each(&mut self, span: Duration, within: Duration, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let until = self.now() + within;
        loop {
            if holds(self) {
                return true;
            }
            let next = (self.now() + span).min(until);
            if self.now() >= until {
                return false;
            }
            self.advance(next.since(self.now()));
        }
    }

    /// Like [`World::until`], but evaluates the condition after every event and stops right there.
    pub fn until_event(&mut self, within: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let until = self.now() + within;
        while !holds(self) {
            if self.queue.next_at().is_none_or(|at| at > until) {
                self.queue.advance_to(until);
                return false;
            }
            self.step();
        }
        true
    }

    /// Runs the next event, or queues it if its process is paused.
    fn step(&mut self) {
        let Some(event) = self.queue.pop() else { return };
        let listener = event.listener();
        if let Some(place) = listener.map(|host| &mut self.places[host.0]).filter(|place| place.is_paused()) {
            place.stash(event);
            return;
        }
        // Delivering a frame already rearms the receiver's timer.
        let is_frame = matches!(event, Event::Network(network::Event::Arrive { .. }));
        self.perform(event);
        if let Some(host) = listener.filter(|_| !is_frame) {
            self.arm_timer(host);
        }
    }

    fn perform(&mut self, event: Event) {
        match event {
            Event::Network(event) => self.on_network(event),
            Event::Wake(host, process, at) => self.on_wake(host, process, at),
            Event::Synced(host, process) => self.on_synced(host, process),
            Event::Archived(host, process) => self.on_archived(host, process),
            Event::Loaded(host, process, worker, range) => self.on_loaded(host, process, worker, range),
            Event::SharedLoaded(host, process, worker, lookups) => {
                self.on_shared_loaded(host, process, worker, &lookups)
            }
            Event::JoinRequested(host, process, address, asked) => {
                self.on_join_requested(host, process, address, asked)
            }
            Event::JoinAnswered(host, process, address, answer) => {
                self.record(b'J', host, process);
                let input = joining::Input::Answered { address, answer };
                self.deliver_to(host, process, MachineInput::Joining(input));
            }
            Event::JoinUnanswered(connection) => self.on_join_unanswered(connection),
            Event::Submitted(host, process, ask) => self.on_submitted(host, process, ask),
            Event::Outcome(ask, told) => self.on_outcome(ask, told),
            Event::TimedOut(ask) => self.on_outcome(ask, RequestOutcome::Nothing),
            Event::Client(client) => self.on_client(client),
            Event::Teller(teller) => self.on_teller(teller),
            Event::NextRound => self.on_next_round(),
            Event::ExtraRound => self.on_extra_round(),
            Event::Pipeline(round, pipeline) => self.on_pipeline_due(round, *pipeline),
            Event::Backup => self.on_backup(),
            Event::ListKeys => self.on_list_keys(),
            Event::Producer => self.on_producer(),
            Event::Consumer(consumer) => self.on_consumer(consumer),
            Event::Withdraw(host, process, session) => {
                self.deliver_to(host, process, MachineInput::Door(router::Input::Withdraw(session)))
            }
            Event::Sample => self.on_sample(),
            Event::CheckMembership(host, process, pause) => self.on_check_membership(host, process, pause),
            Event::Restart(host, process) => {
                if self.places[host.0].process == process && self.places[host.0].node.is_none() {
                    self.start(host);
                }
            }
            Event::Unstall(host, process, room) => {
                let now = self.read(host);
                if let Some(node) = self.process(host, process) {
                    let mut out = Vec::new();
                    node.unstall(room, now, &mut out);
                    self.apply_effects(host, out);
                }
            }
        }
    }

    fn on_sample(&mut self) {
        self.later(SAMPLE_INTERVAL, Event::Sample);
        self.samples += 1;
        let views = match self.samples {
            count if count.is_multiple_of(DIGEST_SAMPLE_PERIOD) => self.views_with_digests(),
            count => self.views(count.is_multiple_of(QUEUE_SAMPLE_PERIOD)),
        };
        self.checkers.observe(self.queue.now(), &Fact::Sample(&views));
        if self.samples.is_multiple_of(DIGEST_SAMPLE_PERIOD) {
            self.show_replicas();
        }
        if self.samples.is_multiple_of(QUEUE_SAMPLE_PERIOD) {
            (0..self.places.len()).for_each(|place| self.show_archive(Host(place)));
            self.sample_groups();
        }
    }

    fn on_wake(&mut self, host: Host, process: u64, at: Time) {
        let place = &mut self.places[host.0];
        if place.process != process || place.wake != Some(at) {
            return;
        }
        place.wake = None;
        self.record(b'W', host, process);
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.out_buffer);
        if let Some(node) = &mut self.places[host.0].node {
            node.on_timer(now, &mut out);
        }
        self.apply_effects(host, out);
    }

    /// Schedules a process's timer for its next deadline.
    fn arm_timer(&mut self, host: Host) {
        let now = self.now();
        let place = &mut self.places[host.0];
        let Some(deadline) = place.node.as_ref().and_then(Node::deadline) else { return };
        let due = place.clock.when(deadline, now);
        // Keep the scheduled timer if it fires no later than a new one might.
        if place.wake.is_some_and(|at| at <= due + MAX_TIMER_DELAY) {
            return;
        }
        let at = due + between(&mut self.random, (Duration::ZERO, MAX_TIMER_DELAY));
        place.wake = Some(at);
        let process = place.process;
        self.queue.push(at, &mut self.random, Event::Wake(host, process, at));
    }

    /// Delivers an input to a state machine of the given process, unless that process has exited.
    fn deliver_to(&mut self, host: Host, process: u64, mail: MachineInput) {
        self.call_process(host, process, |node, now, out| node.handle(mail, now, out));
    }

    /// Calls the given process unless it has exited, and performs its effects.
    fn call_process(&mut self, host: Host, process: u64, call: impl FnOnce(&mut Node, Now, &mut Vec<Out>)) {
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.out_buffer);
        if let Some(node) = self.process(host, process) {
            call(node, now, &mut out);
        }
        self.apply_effects(host, out);
    }

    /// Delivers an input to a state machine of the host's current process.
    pub fn deliver(&mut self, host: Host, mail: MachineInput) {
        let process = self.places[host.0].process;
        self.deliver_to(host, process, mail);
        self.arm_timer(host);
    }

    /// Fires a node's election timeout now.
    pub fn time_out(&mut self, host: Host) {
        self.log(host, || "reaches its election timeout".into());
        self.deliver(host, MachineInput::Election(election::Input::TimeOut));
    }

    /// Stalls a state machine for `span`, like an actor on a busy thread.
    pub fn stall(&mut self, host: Host, room: MachineId, span: Duration) {
        let process = self.places[host.0].process;
        self.log(host, || format!("stalls {room:?} for {span:?}"));
        if let Some(node) = &mut self.places[host.0].node {
            node.stall(room);
            self.places[host.0].blocked_until = self.places[host.0].blocked_until.max(self.now() + span);
            self.later(span, Event::Unstall(host, process, room));
        }
    }

    fn process(&mut self, host: Host, process: u64) -> Option<&mut Node> {
        let place = &mut self.places[host.0];
        place.node.as_mut().filter(|_| place.process == process)
    }

    /// Applies the effects that left a process, in order.
    fn apply_effects(&mut self, host: Host, mut out: Vec<Out>) {
        for out in out.drain(..) {
            // An earlier effect has ended the process, so the rest are dropped.
            if self.places[host.0].node.is_none() {
                return;
            }
            match out {
                Out::Send(to, message) => self.send(host, to, message),
                Out::SendBack(connection, message) => self.send_back(connection, message),
                Out::Persist(save) => self.on_persist(host, save),
                Out::Archive(worker, number, records) => self.on_archive(host, worker, number, records),
                Out::Recall(worker, ranges) => self.on_load(host, worker, &ranges),
                Out::Salvage(worker, lookups) => self.on_shared_load(host, worker, lookups),
                Out::Ask(address) => self.on_ask_to_join(host, address),
                Out::Found => self.on_found(host),
                Out::Joined(mesh, settings) => self.on_joined(host, mesh, settings),
                Out::JoinAnswer(connection, answer) => self.on_join_answer(connection, answer),
                Out::Answer(ticket, place, reply) => self.on_answer(host, ticket, place, reply),
                Out::Ordered(id, result) => self.on_ordered(host, id, result),
                Out::Verified(id, result) => self.on_verified(host, id, result),
                Out::Published(published) => self.on_published(host, published),
                Out::Proposed(command) => self.on_proposed(host, &command),
                Out::Requested(to, request) => self.watch_request(WatchAction::Says, (host, to), &request),
                Out::Received(from, request) => self.watch_request(WatchAction::Hears, (host, from), &request),
                Out::Executed(range, chain) => self.on_executed(host, range, &chain),
                Out::Read(range, chain) => self.on_read(host, range, &chain),
                Out::Announced(range, chain, all) => self.on_announced(range, &chain, &all),
                Out::Note(event) => self.on_note(host, event),
                Out::History(history) => self.on_history(host, history),
                Out::Say(text) => {
                    self.log(host, || format!("logs: {text}"));
                }
                Out::End(reason) => self.on_end(host, reason),
                Out::BeginAgain(reason) => self.on_restart(host, reason),
            }
        }
        self.out_buffer = out;
    }

    fn on_published(&mut self, host: Host, published: Arc<Published>) {
        let Some((node, life)) = self.places[host.0].node.as_ref().map(Node::me) else { return };
        self.record(b'P', host, published.dictionary.version.0 << 20 ^ published.term.0);
        self.trace.log_detail(self.queue.now(), || {
            let Published { dictionary, term, commander, commanding, seats } = &*published;
            format!(
                "{node:?}/{life} publishes version {} term {term} commander {commander:?} commanding {commanding} seats {seats:?}",
                dictionary.version
            )
        });
        self.checkers.observe(self.queue.now(), &Fact::Published { node, life, published: &published });
        // At the same version and term, prefer the commander's state: voters can change without a new version, and it learns of
        // that first.
        let is_newer = |old: &Arc<Published>| {
            let (old, new) = ((old.dictionary.version, old.term), (published.dictionary.version, published.term));
            old < new || old == new && published.commanding
        };
        if self.newest.as_ref().is_none_or(is_newer) {
            let before = self.newest.replace(published.clone());
            self.on_agreed(before.as_deref(), &published.dictionary);
        }
        self.on_roster(host, &published.dictionary);
    }

    /// Shows the checkers each chain that has changed in a newly committed dictionary.
    fn on_agreed(&mut self, before: Option<&Published>, dictionary: &Dictionary) {
        self.on_group_table(dictionary);
        for (range, chain) in dictionary.ranges() {
            let known = before.and_then(|before| before.dictionary.chains.get(usize::from(range.0)));
            self.seamless(dictionary, range, known, chain);
            if known.is_none_or(|known| known.epoch < chain.epoch) {
                let copies = &self.replicas(range);
                self.checkers.observe(self.queue.now(), &Fact::Agreed { range, dictionary, copies });
            }
        }
    }

    fn on_executed(&mut self, host: Host, range: RangeId, chain: &Chain) {
        let place = &self.places[host.0];
        let Some(node) = &place.node else { return };
        let (id, life) = node.me();
        let others = self.active_heads(range).into_iter().filter(|other| *other != id).collect();
        let Some(newest) = self.newest_chain(range).cloned() else { return };
        let copies = &self.replicas(range);
        let fact = Fact::Answered { node: id, life, range, chain, newest: &newest, copies, others };
        self.checkers.observe(self.queue.now(), &fact);
    }

    fn on_read(&mut self, host: Host, range: RangeId, chain: &Chain) {
        let Some((node, life)) = self.places[host.0].node.as_ref().map(Node::me) else { return };
        self.checkers.observe(self.queue.now(), &Fact::Read { node, life, range, chain });
    }

    fn on_history(&mut self, host: Host, history: Arc<History>) {
        let Some(node) = &self.places[host.0].node else { return };
        let version = node.published.as_ref().map(|published| published.dictionary.version).unwrap_or_default();
        self.checkers.observe(self.queue.now(), &Fact::History { node: node.me().0, version, history: &history });
    }

    fn on_note(&mut self, host: Host, event: events::Event) {
        let now = self.now();
        let place = &mut self.places[host.0];
        let name = &place.name;
        self.trace.log(now, Some(name), || format!("notes {:?}: {}", event.kind, event.text));
        place.note(now, event);
    }

    /// Counts a restart of a range (a new generation) as lossless if it was recovered from an archive that has all acknowledged writes.
    fn seamless(&mut self, dictionary: &Dictionary, range: RangeId, known: Option<&Arc<Chain>>, chain: &Chain) {
        let is_next = known.is_some_and(|known| known.generation.next() == chain.generation);
        let writes_through = self.places.iter().all(|place| place.spec.limits.archiving == Archiving::Through);
        let is_shared = self.places.iter().all(|place| place.spec.limits.shared);
        // A shared archive is always complete. A local one is complete only if its node was among the last to serve.
        let has_all = is_shared || matches!(&chain.cause, Cause::Recalled { from, lost } if lost.contains(from));
        if is_next && writes_through && has_all {
            *self.seamless.entry(range).or_default() += 1;
        } else if known.is_some_and(|known| known.generation != chain.generation) {
            self.on_loss(dictionary, range, chain, is_next && has_all && chain.revived.is_some());
        }
    }

    /// A number that rises whenever a range may have lost acknowledged writes: its generation, minus its lossless recoveries from
    /// archives. With key groups it also counts the losses elsewhere that may concern the keys of the range's slots.
    pub fn generation(&self, range: RangeId) -> Generation {
        let seamless = self.seamless.get(&range).copied().unwrap_or_default();
        // The range of a pinned database is created on first use, in generation 1, so assume that value until it exists.
        let agreed = self.newest_chain(range).map_or(self.newest.is_some().into(), |chain| chain.generation.0);
        Generation(agreed.saturating_sub(seamless) + self.groups.losses)
    }

    /// The chain of a range in the newest dictionary, if the range exists.
    pub fn newest_chain(&self, range: RangeId) -> Option<&Arc<Chain>> {
        self.newest.as_ref()?.dictionary.chains.get(usize::from(range.0))
    }

    /// How the keys of [`World::database`] map to ranges, without key groups.
    pub fn key_map(&self) -> KeyMap {
        KeyMap::of_database(self.database, self.settings.ranges.into(), false)
    }

    /// The newest state that any node has published.
    pub fn newest(&self) -> Option<&Arc<Published>> {
        self.newest.as_ref()
    }

    /// A node's name: that of its host, plus a letter for each later node there, as in n2, n2b, n2c.
    pub fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| format!("{node:?}"))
    }

    /// Replaces the node ids in a text with their names.
    pub fn with_node_names(&self, text: &str) -> String {
        let ids = self.names.iter().map(|(id, name)| (format!("{id}"), name));
        ids.fold(text.to_string(), |text, (id, name)| text.replace(&id, name))
    }

    fn later(&mut self, span: Duration, event: Event) {
        let at = self.now() + span;
        self.queue.push(at, &mut self.random, event);
    }

    /// The current reading of a host's clock.
    pub fn clock(&self, host: Host) -> Now {
        self.read(host)
    }

    fn read(&self, host: Host) -> Now {
        self.places[host.0].clock.read(self.now())
    }

    /// Logs an event about a host in the trace.
    pub fn log(&mut self, host: Host, text: impl FnOnce() -> String) {
        self.trace.log(self.queue.now(), Some(&self.places[host.0].name), text);
    }

    fn record(&mut self, kind: u8, host: Host, what: u64) {
        self.trace.hash_event(self.queue.now(), kind, host.0 as u64, what);
    }

    fn next_id(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Draws a random number from the run's generator.
    pub fn draw(&mut self, bounds: std::ops::Range<u64>) -> u64 {
        self.random.gen_range(bounds)
    }
}

impl Event {
    fn listener(&self) -> Option<Host> {
        match self {
            Self::Network(event) => event.listener(),
            Self::Wake(host, ..)
            | Self::Synced(host, _)
            | Self::Archived(host, _)
            | Self::Loaded(host, ..)
            | Self::SharedLoaded(host, ..)
            | Self::JoinAnswered(host, ..)
            | Self::Submitted(host, ..)
            | Self::Withdraw(host, ..)
            | Self::CheckMembership(host, ..)
            | Self::Unstall(host, ..) => Some(*host),
            Self::JoinRequested(.., asked) => Some(*asked),
            Self::JoinUnanswered(_)
            | Self::Outcome(..)
            | Self::TimedOut(_)
            | Self::Client(_)
            | Self::Teller(_)
            | Self::NextRound
            | Self::ExtraRound
            | Self::Backup
            | Self::ListKeys
            | Self::Pipeline(..)
            | Self::Producer
            | Self::Consumer(_)
            | Self::Restart(..)
            | Self::Sample => None,
        }
    }
}

/// Formats a reply for a scenario's output.
pub fn format_reply(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.to_string(),
        Reply::Error(text) => format!("({text})"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null | Reply::NullArray => "nothing".into(),
        Reply::Array(all) | Reply::Set(all) => all.iter().map(format_reply).collect::<Vec<_>>().join(", "),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => pairs
            .iter()
            .map(|(key, value)| format!("{} {}", format_reply(key), format_reply(value)))
            .collect::<Vec<_>>()
            .join(", "),
        Reply::Double(number) => number.to_string(),
        Reply::Boolean(yes) => yes.to_string(),
        Reply::Verbatim(text) | Reply::Decimal(text) => text.clone(),
    }
}
