//! The made-up world: places where nodes run, what is between them, and the queue of all that is to come.
//!
//! Whoever drives a world (a story, a swarm) starts processes, harms them, asks them as clients do, and lets time pass
//! ([`World::advance`]). Everything else follows from the seed. `hosts` starts and ends processes, `wires` carries what they
//! say to each other, `asks` brings clients' commands, `sight` looks at all of it from outside, `watch` stops at an instant.

mod announcements;
mod asks;
mod hosts;
mod job_queue;
mod rounds;
mod sight;
mod tellers;
mod watch;
mod wires;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub use asks::{Asker, Told};
pub use hosts::{Place, Spec};
pub use job_queue::JobQueue;
pub use sight::Standing;
pub use tellers::Teller;
pub use watch::{Deed, Sighting, Watch};

use super::archive::Archive;
use super::checker::{Checkers, Fact};
use super::client::{Client, Eras};
use super::clock::Time;
use super::network::{self, Host, Network, between};
use super::node::{Mail, Node, Out, Room};
use super::queue::Queue;
use super::trace::Trace;
use asks::Ask;
use keyval_engine::commands::KeyMap;
use keyval_machines::dictionary::Dictionary;
use keyval_machines::election::Published;
use keyval_machines::history::History;
use keyval_machines::store::{Archiving, Lookup};
use keyval_machines::{door, election, joining};
use keyval_messages::client::Reply;
use keyval_messages::events;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Cause, Chain, MeshSettings};
use keyval_types::{Database, Generation, NodeId, Now, RangeId};

/// How often all nodes are looked at.
const SAMPLE: Duration = Duration::from_millis(50);

/// One look of so many counts what waits in queues, which grow slowly, and what archives have.
const COUNTED_SAMPLES: u64 = 4;

/// One look of so many goes through all keys.
const WHOLE_SAMPLES: u64 = 40;

/// A timer rings up to so much late.
const LATE: Duration = Duration::from_millis(1);

/// What is to come.
#[derive(Clone, Debug)]
enum Event {
    /// Something on the network.
    Network(network::Event),
    /// A timer of a process.
    Wake(Host, u64, Time),
    /// A sync of a process's journal is over.
    Synced(Host, u64),
    /// A sync of a process's archive is over.
    Archived(Host, u64),
    /// The archive of a process is read.
    Recalled(Host, u64, usize, RangeId),
    /// The archive that all share is read for a process.
    Salvaged(Host, u64, usize, Vec<Lookup>),
    /// A process that looks for a mesh is heard at an address.
    JoinAsked(Host, u64, String, Host),
    /// It is told.
    JoinTold(Host, u64, String, Result<JoinAnswer, String>),
    /// Nobody has answered it.
    JoinUnanswered(u64),
    /// A client's command reaches a process.
    Submitted(Host, u64, u64),
    /// A client is told.
    Told(u64, Told),
    /// A client stops waiting.
    GivenUp(u64),
    /// A client acts.
    Client(usize),
    /// A teller sends its next command.
    Teller(usize),
    /// The producer of the job queue pushes an element.
    Producer,
    /// A consumer of the job queue starts a pop, or its pop's deadline has come.
    Consumer(usize),
    /// A session withdraws its requests from the router of a process.
    Withdraw(Host, u64, u64),
    /// All nodes are looked at.
    Sample,
    /// A process that ended to begin again begins.
    Begin(Host, u64),
    /// A process that knows of no commander asks those it joined by whether it still belongs to them.
    Introduce(Host, u64, Duration),
    /// A machine hears again.
    Unstall(Host, u64, Room),
}

/// One that asked to join and waits for an answer.
#[derive(Debug)]
struct Joiner {
    host: Host,
    process: u64,
    address: String,
    asked: (Host, u64),
}

/// A made-up world.
#[derive(Debug)]
pub struct World {
    /// What all meshes here are founded with.
    pub settings: MeshSettings,
    /// The database that all connections select.
    pub database: Database,
    /// See [`crate::node::Setup::loses_observations`].
    pub loses_observations: bool,
    /// The network.
    pub network: Network,
    /// The rules.
    pub checkers: Checkers,
    /// The record.
    pub trace: Trace,
    /// Everybody's luck.
    pub random: ChaCha8Rng,
    /// The places, in order.
    pub places: Vec<Place>,
    /// Clients that work by themselves.
    pub clients: Vec<Client>,
    /// The clients that make transfers between accounts.
    pub tellers: Vec<Teller>,
    /// The clients that use blocking pops.
    pub job_queue: JobQueue,
    /// Whether fault sites are on in processes that start.
    pub sites: bool,
    round: rounds::Round,
    eras: Eras,
    queue: Queue<Event>,
    names: BTreeMap<NodeId, String>,
    joiners: BTreeMap<u64, Joiner>,
    asks: BTreeMap<u64, Ask>,
    /// The ranges that clients have asked for.
    asked: BTreeSet<RangeId>,
    told: BTreeMap<u64, (Time, Told)>,
    newest: Option<Arc<Published>>,
    /// How many generations of a range began with all that was acknowledged, so that clients must not notice.
    seamless: BTreeMap<RangeId, u64>,
    /// What nodes whose directories are lost had kept where all share an archive.
    relics: Vec<Archive>,
    fired: BTreeMap<&'static str, u64>,
    watched: Option<Watch>,
    /// Room for what leaves the machines of a process, used again and again.
    spare: Vec<Out>,
    /// The same for what the network has to say, later and now.
    later: Vec<(Time, network::Event)>,
    news: Vec<network::News>,
    counter: u64,
    samples: u64,
    /// How many messages nodes have sent to each other.
    said: u64,
}

impl World {
    /// A world of this seed, with no places yet.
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
            eras: Eras::default(),
            queue: Queue::default(),
            names: BTreeMap::new(),
            joiners: BTreeMap::new(),
            asks: BTreeMap::new(),
            asked: BTreeSet::new(),
            told: BTreeMap::new(),
            newest: None,
            seamless: BTreeMap::new(),
            relics: Vec::new(),
            fired: BTreeMap::new(),
            watched: None,
            spare: Vec::new(),
            later: Vec::new(),
            news: Vec::new(),
            counter: 0,
            samples: 0,
            said: 0,
        };
        world.later(SAMPLE, Event::Sample);
        world
    }

    /// Three nodes that have just started, with two replicas of each range.
    #[cfg(test)]
    pub(crate) fn of_three_nodes() -> Self {
        let mut world = Self::new(7, MeshSettings { ranges: 16, factor: 2, ..MeshSettings::default() });
        for index in 0..3 {
            let join = if index == 0 { vec![] } else { vec!["n1:16234".to_string()] };
            let host = world.add_place(Spec { join, ..Spec::default() });
            world.start(host);
        }
        world
    }

    /// The true time.
    pub fn now(&self) -> Time {
        self.queue.now()
    }

    /// Lets time pass.
    pub fn advance(&mut self, span: Duration) {
        let until = self.now() + span;
        while self.queue.next_at().is_some_and(|at| at <= until) {
            self.step();
        }
        self.queue.pass(until);
    }

    /// Lets time pass until something holds, for as long as that at most. Whether it came to hold.
    pub fn until(&mut self, within: Duration, holds: impl FnMut(&mut Self) -> bool) -> bool {
        self.until_each(Duration::from_millis(1), within, holds)
    }

    /// The same, for a condition that is dear to evaluate: it is looked at once in such a span.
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

    /// The same, and all stands still at the very event after which it holds.
    pub fn until_event(&mut self, within: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let until = self.now() + within;
        while !holds(self) {
            if self.queue.next_at().is_none_or(|at| at > until) {
                self.queue.pass(until);
                return false;
            }
            self.step();
        }
        true
    }

    /// The next thing happens.
    fn step(&mut self) {
        let Some(event) = self.queue.pop() else { return };
        let listener = event.listener();
        if let Some(place) = listener.map(|host| &mut self.places[host.0]).filter(|place| place.is_paused()) {
            place.stash(event);
            return;
        }
        // Whoever hears a frame is wound when it has.
        let is_frame = matches!(event, Event::Network(network::Event::Arrive { .. }));
        self.perform(event);
        if let Some(host) = listener.filter(|_| !is_frame) {
            self.wind(host);
        }
    }

    fn perform(&mut self, event: Event) {
        match event {
            Event::Network(event) => self.on_network(event),
            Event::Wake(host, process, at) => self.on_wake(host, process, at),
            Event::Synced(host, process) => self.on_synced(host, process),
            Event::Archived(host, process) => self.on_archived(host, process),
            Event::Recalled(host, process, worker, range) => self.on_recalled(host, process, worker, range),
            Event::Salvaged(host, process, worker, lookups) => self.on_salvaged(host, process, worker, &lookups),
            Event::JoinAsked(host, process, address, asked) => self.on_join_asked(host, process, address, asked),
            Event::JoinTold(host, process, address, answer) => {
                self.fold(b'J', host, process);
                let input = joining::Input::Answered { address, answer };
                self.tell_process(host, process, Mail::Joining(input));
            }
            Event::JoinUnanswered(connection) => self.on_join_unanswered(connection),
            Event::Submitted(host, process, ask) => self.on_submitted(host, process, ask),
            Event::Told(ask, told) => self.on_told(ask, told),
            Event::GivenUp(ask) => self.on_told(ask, Told::Nothing),
            Event::Client(client) => self.on_client(client),
            Event::Teller(teller) => self.on_teller(teller),
            Event::Producer => self.on_producer(),
            Event::Consumer(consumer) => self.on_consumer(consumer),
            Event::Withdraw(host, process, session) => {
                self.tell_process(host, process, Mail::Door(door::Input::Withdraw(session)))
            }
            Event::Sample => self.on_sample(),
            Event::Introduce(host, process, pause) => self.on_introduce(host, process, pause),
            Event::Begin(host, process) => {
                if self.places[host.0].process == process && self.places[host.0].node.is_none() {
                    self.start(host);
                }
            }
            Event::Unstall(host, process, room) => {
                let now = self.read(host);
                if let Some(node) = self.process(host, process) {
                    let mut out = Vec::new();
                    node.unstall(room, now, &mut out);
                    self.carry_out(host, out);
                }
            }
        }
    }

    fn on_sample(&mut self) {
        self.later(SAMPLE, Event::Sample);
        self.samples += 1;
        let views = match self.samples {
            count if count.is_multiple_of(WHOLE_SAMPLES) => self.whole_views(),
            count => self.views(count.is_multiple_of(COUNTED_SAMPLES)),
        };
        self.checkers.observe(self.queue.now(), &Fact::Sample(&views));
        if self.samples.is_multiple_of(WHOLE_SAMPLES) {
            self.show_replicas();
        }
        if self.samples.is_multiple_of(COUNTED_SAMPLES) {
            (0..self.places.len()).for_each(|place| self.show_archive(Host(place)));
        }
    }

    fn on_wake(&mut self, host: Host, process: u64, at: Time) {
        let place = &mut self.places[host.0];
        if place.process != process || place.wake != Some(at) {
            return;
        }
        place.wake = None;
        self.fold(b'W', host, process);
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.spare);
        if let Some(node) = &mut self.places[host.0].node {
            node.on_timer(now, &mut out);
        }
        self.carry_out(host, out);
    }

    /// Sets a process's alarm for its next deadline.
    fn wind(&mut self, host: Host) {
        let now = self.now();
        let place = &mut self.places[host.0];
        let Some(deadline) = place.node.as_ref().and_then(Node::deadline) else { return };
        let due = place.clock.when(deadline, now);
        // An alarm that rings about then does for both.
        if place.wake.is_some_and(|at| at <= due + LATE) {
            return;
        }
        let at = due + between(&mut self.random, (Duration::ZERO, LATE));
        place.wake = Some(at);
        let process = place.process;
        self.queue.push(at, &mut self.random, Event::Wake(host, process, at));
    }

    /// Tells a machine of a process something, if that process still runs.
    fn tell_process(&mut self, host: Host, process: u64, mail: Mail) {
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.spare);
        if let Some(node) = self.process(host, process) {
            node.hear(mail, now, &mut out);
        }
        self.carry_out(host, out);
    }

    /// Tells a machine of the process at this place something now.
    pub fn tell(&mut self, host: Host, mail: Mail) {
        let process = self.places[host.0].process;
        self.tell_process(host, process, mail);
        self.wind(host);
    }

    /// Ends a node's election timeout now.
    pub fn time_out(&mut self, host: Host) {
        self.tell_of(host, || "has waited long enough for a commander".into());
        self.tell(host, Mail::Election(election::Input::TimeOut));
    }

    /// A machine's mail waits for a while, as an actor's does whose thread is busy.
    pub fn stall(&mut self, host: Host, room: Room, span: Duration) {
        let process = self.places[host.0].process;
        self.tell_of(host, || format!("stalls: {room:?} hears nothing for {span:?}"));
        if let Some(node) = &mut self.places[host.0].node {
            node.stall(room);
            self.places[host.0].hindered = self.places[host.0].hindered.max(self.now() + span);
            self.later(span, Event::Unstall(host, process, room));
        }
    }

    fn process(&mut self, host: Host, process: u64) -> Option<&mut Node> {
        let place = &mut self.places[host.0];
        place.node.as_mut().filter(|_| place.process == process)
    }

    /// Carries out what left the machines of a process, in order.
    fn carry_out(&mut self, host: Host, mut out: Vec<Out>) {
        for out in out.drain(..) {
            // Something before it ended the process: what comes after it does not happen.
            if self.places[host.0].node.is_none() {
                return;
            }
            match out {
                Out::Send(to, message) => self.send(host, to, message),
                Out::SendBack(connection, message) => self.send_back(connection, message),
                Out::Persist(save) => self.on_persist(host, save),
                Out::Archive(worker, number, records) => self.on_archive(host, worker, number, records),
                Out::Recall(worker, ranges) => self.on_recall(host, worker, &ranges),
                Out::Salvage(worker, lookups) => self.on_salvage(host, worker, lookups),
                Out::Ask(address) => self.on_ask_to_join(host, address),
                Out::Found => self.on_found(host),
                Out::Joined(mesh, settings) => self.on_joined(host, mesh, settings),
                Out::JoinAnswer(connection, answer) => self.on_join_answer(connection, answer),
                Out::Answer(ticket, place, reply) => self.on_answer(host, ticket, place, reply),
                Out::Ordered(id, result) => self.on_ordered(host, id, result),
                Out::Verified(id, result) => self.on_verified(host, id, result),
                Out::Published(published) => self.on_published(host, published),
                Out::Proposed(command) => self.on_proposed(host, &command),
                Out::Requested(to, request) => self.watch_request(Deed::Says, (host, to), &request),
                Out::Received(from, request) => self.watch_request(Deed::Hears, (host, from), &request),
                Out::Executed(range, chain) => self.on_executed(host, range, &chain),
                Out::Read(range, chain) => self.on_read(host, range, &chain),
                Out::Announced(range, chain, all) => self.on_announced(range, &chain, &all),
                Out::Note(event) => self.on_note(host, event),
                Out::History(history) => self.on_history(host, history),
                Out::Say(text) => {
                    self.tell_of(host, || format!("says: {text}"));
                }
                Out::End(reason) => self.on_end(host, reason),
                Out::BeginAgain(reason) => self.on_begin_again(host, reason),
            }
        }
        self.spare = out;
    }

    fn on_published(&mut self, host: Host, published: Arc<Published>) {
        let Some((node, life)) = self.places[host.0].node.as_ref().map(Node::me) else { return };
        self.fold(b'P', host, published.dictionary.version.0 << 20 ^ published.term.0);
        self.trace.line(self.queue.now(), || {
            let Published { dictionary, term, commander, commanding, seats } = &*published;
            format!(
                "{node:?}/{life} publishes version {} term {term} commander {commander:?} commanding {commanding} seats {seats:?}",
                dictionary.version
            )
        });
        self.checkers.observe(self.queue.now(), &Fact::Published { node, life, published: &published });
        // Seats change without a new version; of those the commander knows first.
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

    /// A dictionary is agreed that nobody had published before: which chains are new in it.
    fn on_agreed(&mut self, before: Option<&Published>, dictionary: &Dictionary) {
        for (range, chain) in dictionary.ranges() {
            let known = before.and_then(|before| before.dictionary.chains.get(usize::from(range.0)));
            self.seamless(range, known, chain);
            if known.is_none_or(|known| known.epoch < chain.epoch) {
                let copies = &self.copies(range);
                self.checkers.observe(self.queue.now(), &Fact::Agreed { range, dictionary, copies });
            }
        }
    }

    fn on_executed(&mut self, host: Host, range: RangeId, chain: &Chain) {
        let place = &self.places[host.0];
        let Some(node) = &place.node else { return };
        let (id, life) = node.me();
        let others = self.answerers(range).into_iter().filter(|other| *other != id).collect();
        let Some(newest) = self.newest_chain(range).cloned() else { return };
        let copies = &self.copies(range);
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
        self.trace.tell(now, Some(name), || format!("notes {:?}: {}", event.kind, event.text));
        place.note(now, event);
    }

    /// Notes a generation that goes on with an archive which has all that was acknowledged.
    fn seamless(&mut self, range: RangeId, known: Option<&Arc<Chain>>, chain: &Chain) {
        let is_next = known.is_some_and(|known| known.generation.next() == chain.generation);
        let writes_through = self.places.iter().all(|place| place.spec.limits.archiving == Archiving::Through);
        let is_shared = self.places.iter().all(|place| place.spec.limits.shared);
        // What all can read is never lost. Elsewhere whoever served last has all in its archive; another's may be of long ago.
        let has_all = is_shared || matches!(&chain.cause, Cause::Recalled { from, lost } if lost.contains(from));
        if is_next && writes_through && has_all {
            *self.seamless.entry(range).or_default() += 1;
        }
    }

    /// The generation of a range, as known to be agreed by anybody, and as clients may notice it.
    pub fn generation(&self, range: RangeId) -> Generation {
        let seamless = self.seamless.get(&range).copied().unwrap_or_default();
        // A pinned range starts in generation 1.
        let agreed = self.newest_chain(range).map_or(self.newest.is_some().into(), |chain| chain.generation.0);
        Generation(agreed.saturating_sub(seamless))
    }

    /// The chain of a range in the newest dictionary, if the range exists.
    pub fn newest_chain(&self, range: RangeId) -> Option<&Arc<Chain>> {
        self.newest.as_ref()?.dictionary.chains.get(usize::from(range.0))
    }

    /// How the keys of [`World::database`] map to ranges.
    pub fn key_map(&self) -> KeyMap {
        KeyMap::of_database(self.database, self.settings.ranges.into(), false)
    }

    /// The newest that any node has published.
    pub fn newest(&self) -> Option<&Arc<Published>> {
        self.newest.as_ref()
    }

    /// What a node is called: by its place; with a letter from the second node there on.
    pub fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| format!("{node:?}"))
    }

    /// A text of a machine, with nodes' ids as their names.
    pub fn named(&self, text: &str) -> String {
        let ids = self.names.iter().map(|(id, name)| (format!("{id}"), name));
        ids.fold(text.to_string(), |text, (id, name)| text.replace(&id, name))
    }

    fn later(&mut self, span: Duration, event: Event) {
        let at = self.now() + span;
        self.queue.push(at, &mut self.random, event);
    }

    /// What the clock of a place shows.
    pub fn clock(&self, host: Host) -> Now {
        self.read(host)
    }

    fn read(&self, host: Host) -> Now {
        self.places[host.0].clock.read(self.now())
    }

    /// Tells something about a place to whoever reads what happened.
    pub fn tell_of(&mut self, host: Host, text: impl FnOnce() -> String) {
        self.trace.tell(self.queue.now(), Some(&self.places[host.0].name), text);
    }

    fn fold(&mut self, kind: u8, host: Host, what: u64) {
        self.trace.fold(self.queue.now(), kind, host.0 as u64, what);
    }

    fn next(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Draws a number.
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
            | Self::Recalled(host, ..)
            | Self::Salvaged(host, ..)
            | Self::JoinTold(host, ..)
            | Self::Submitted(host, ..)
            | Self::Withdraw(host, ..)
            | Self::Introduce(host, ..)
            | Self::Unstall(host, ..) => Some(*host),
            Self::JoinAsked(.., asked) => Some(*asked),
            Self::JoinUnanswered(_)
            | Self::Told(..)
            | Self::GivenUp(_)
            | Self::Client(_)
            | Self::Teller(_)
            | Self::Producer
            | Self::Consumer(_)
            | Self::Begin(..)
            | Self::Sample => None,
        }
    }
}

/// The text of an answer, as a story shows it.
pub fn words(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.to_string(),
        Reply::Error(text) => format!("({text})"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null | Reply::NullArray => "nothing".into(),
        Reply::Array(all) | Reply::Set(all) => all.iter().map(words).collect::<Vec<_>>().join(", "),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => {
            pairs.iter().map(|(key, value)| format!("{} {}", words(key), words(value))).collect::<Vec<_>>().join(", ")
        }
        Reply::Double(number) => number.to_string(),
        Reply::Boolean(yes) => yes.to_string(),
        Reply::Verbatim(text) | Reply::Decimal(text) => text.clone(),
    }
}
