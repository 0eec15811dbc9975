//! One process of a made-up world: the machines of production, wired as `actors` wires them.
//!
//! A node is its machines and the mail between them. [`Mail`] names who can be told what; its routes say, machine by
//! machine, to whom each effect goes, either to another machine here or out of the process ([`Out`]). Mail is delivered in the
//! order in which it was written, at one instant; a machine may be made to stall, and its mail then waits, as that of an actor
//! does whose thread is busy.

mod routes;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::network::FRAMES;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::sites::{self, Luck};
use keyval_machines::coordinator::{self, Coordinator};
use keyval_machines::election::{Election, Published};
use keyval_machines::heartbeat::{Adoption, Heartbeat};
use keyval_machines::history::History;
use keyval_machines::joining::Joining;
use keyval_machines::ownership::Ownership;
use keyval_machines::store::{Limits, Store};
use keyval_machines::{Machine, door, election, heartbeat, joining, ownership, store};
use keyval_messages::archive::Record;
use keyval_messages::chain::Change;
use keyval_messages::client::{RelayMessage, Reply, Request};
use keyval_messages::election::{Recovered, Save};
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::ownership::{Candidate, Chain, Command, MeshSettings};
use keyval_messages::peer::{Lane, PeerMessage};
use keyval_messages::pubsub::Announcement;
use keyval_messages::status::Verification;
use keyval_types::{FeatureLevel, Incarnation, Instant, MeshId, NodeId, Now, RangeId};

/// A write of a made-up client takes no more than this, and the last write may exceed a bound.
const ONE_WRITE: usize = 3 << 10;

/// What made-up clients store, with what is kept beside it and what is still to be freed, takes no more than this.
const MEMORY: usize = 4 << 20;

/// A message on its way to a machine of this process.
#[derive(Clone, Debug)]
pub enum Mail {
    /// To the machine that looks for a mesh.
    Joining(joining::Input),
    /// To the consensus.
    Election(election::Input),
    /// To the one that says who lives.
    Heartbeat(heartbeat::Input),
    /// To the one that plans.
    Ownership(ownership::Input),
    /// To the store of a worker.
    Store(usize, store::Input),
    /// To the door.
    Door(door::Input),
}

/// What leaves the machines of a process.
#[derive(Debug)]
pub enum Out {
    /// To another node, by the lane it belongs to.
    Send(NodeId, PeerMessage),
    /// To another node, by the connection on which it asked.
    SendBack(u64, PeerMessage),
    /// To the disk.
    Persist(Save),
    /// To the archive, from the store of a worker.
    Archive(usize, u64, Vec<Record>),
    /// To the archive: these are to be read, for the store of a worker.
    Recall(usize, Vec<RangeId>),
    /// To the archive that all share: what has it of these ranges? From the store of a worker.
    Salvage(usize, Vec<store::Lookup>),
    /// To whoever listens at an address: may I join?
    Ask(String),
    /// A mesh is to be founded.
    Found,
    /// This node belongs to this mesh now.
    Joined(MeshId, MeshSettings),
    /// To one that asked to join, in this connection.
    JoinAnswer(u64, JoinAnswer),
    /// To a client: batch, place, answer.
    Answer(u64, u32, Reply),
    /// To an operator.
    Ordered(u64, Result<Vec<String>, String>),
    /// To an operator who asked how copies compare.
    Verified(u64, Result<Verification, String>),
    /// This is agreed now, as far as this node knows.
    Published(Arc<Published>),
    /// As commander, this node asks for this change.
    Proposed(Command),
    /// A coordinator here sends this request to the head at a node, which may be this one.
    Requested(NodeId, Request),
    /// A store here is given this request of the coordinator at a node.
    Received(NodeId, Request),
    /// A command of this range was carried out here, by a store that goes by this chain; the answer leaves now.
    Executed(RangeId, Arc<Chain>),
    /// The same of a command that only reads, where another node heads the range.
    Read(RangeId, Arc<Chain>),
    /// A store that goes by this chain releases these announcements of a range.
    Announced(RangeId, Arc<Chain>, Vec<Announcement>),
    /// Something to remember for people.
    Note(Event),
    /// The event history as this node has applied it.
    History(Arc<History>),
    /// Something for the operator of a node that is not in a mesh yet.
    Say(String),
    /// This process ends, and why.
    End(String),
    /// This process ends and another begins with the same disk, and why.
    BeginAgain(String),
}

/// How a node begins.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Whether its observations never reach the commander, so that recording them causes no messages or disk writes.
    pub loses_observations: bool,
    /// As it presents itself.
    pub candidate: Candidate,
    /// What it would found a mesh with, and what it goes by until it knows one.
    pub settings: MeshSettings,
    /// Where to ask for a mesh.
    pub join: Vec<String>,
    /// `mesh.found`.
    pub found: bool,
    /// How many stores.
    pub workers: usize,
    /// How long commands are held.
    pub park: Duration,
    /// What its stores keep at most.
    pub limits: Limits,
    /// Where its luck comes from.
    pub seed: u64,
    /// Which fault sites are on in it.
    pub luck: Luck,
}

/// Who waits for the outcomes of a batch that a store was given.
#[derive(Clone, Copy, Debug)]
enum Asker {
    Door { ticket: u64 },
    Peer { node: NodeId, connection: u64, id: u64 },
}

/// A batch at a store: who asked, and what.
#[derive(Debug)]
struct Asked {
    asker: Asker,
    commands: Vec<Part>,
    left: usize,
}

/// One command of it.
#[derive(Clone, Copy, Debug)]
struct Part {
    /// Where it stands in the asker's batch.
    place: u32,
    range: RangeId,
    write: bool,
}

/// One process.
pub struct Node {
    /// The highest feature level that this process supports.
    pub(crate) feature_level: FeatureLevel,
    /// How it began.
    pub setup: Setup,
    /// The newest that it published.
    pub published: Option<Arc<Published>>,
    /// What its stores go by.
    pub adopted: Option<Arc<Adoption>>,
    mesh: Option<MeshId>,
    joining: Option<Joining>,
    election: Option<Election>,
    heartbeat: Heartbeat,
    ownership: Ownership,
    stores: Vec<Store>,
    door: Coordinator,
    asked: BTreeMap<u64, Asked>,
    tickets: u64,
    mail: VecDeque<Mail>,
    spare: Spare,
    stalled: BTreeMap<Room, VecDeque<Mail>>,
    /// When each machine wants to be told that time has passed, in the order of rooms; looked up anew when it has heard
    /// something.
    deadlines: Vec<Option<Instant>>,
    heard: u32,
}

/// Room for the effects of machines, used again and again.
#[derive(Default)]
struct Spare {
    election: Vec<election::Effect>,
    heartbeat: Vec<heartbeat::Effect>,
    ownership: Vec<ownership::Effect>,
    store: Vec<store::Effect>,
    door: Vec<door::Effect>,
}

/// A machine, as somebody whose mail may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// That of the joining machine.
    Joining,
    /// That of the election machine.
    Election,
    /// That of the heartbeat machine.
    Heartbeat,
    /// That of the ownership machine.
    Ownership,
    /// That of a store.
    Store(usize),
    /// That of the door.
    Door,
}

impl Mail {
    fn room(&self) -> Room {
        match self {
            Self::Joining(_) => Room::Joining,
            Self::Election(_) => Room::Election,
            Self::Heartbeat(_) => Room::Heartbeat,
            Self::Ownership(_) => Room::Ownership,
            Self::Store(worker, _) => Room::Store(*worker),
            Self::Door(_) => Room::Door,
        }
    }
}

/// How many machines a node has beside its stores.
const OTHERS: usize = 5;

impl Room {
    /// Where it stands among all.
    fn place(self) -> usize {
        match self {
            Self::Joining => 0,
            Self::Election => 1,
            Self::Heartbeat => 2,
            Self::Ownership => 3,
            Self::Door => 4,
            Self::Store(worker) => OTHERS + worker,
        }
    }

    fn at(place: usize) -> Self {
        match place {
            0 => Self::Joining,
            1 => Self::Election,
            2 => Self::Heartbeat,
            3 => Self::Ownership,
            4 => Self::Door,
            _ => Self::Store(place - OTHERS),
        }
    }
}

impl Node {
    /// A process that begins: as a member of a mesh if its disk knows one, else as one that looks for one.
    pub fn start(
        setup: Setup,
        known: Option<(MeshId, MeshSettings, Recovered)>,
        archived: &[RangeId],
        now: Now,
        out: &mut Vec<Out>,
    ) -> Self {
        Self::start_at(FeatureLevel::HIGHEST, setup, known, archived, now, out)
    }

    /// The same for a build that supports no higher feature level.
    pub(crate) fn start_at(
        feature_level: FeatureLevel,
        setup: Setup,
        known: Option<(MeshId, MeshSettings, Recovered)>,
        archived: &[RangeId],
        now: Now,
        out: &mut Vec<Out>,
    ) -> Self {
        let Candidate { id: me, incarnation, .. } = setup.candidate;
        let store = |worker| {
            let config = store::Config { me, incarnation, worker, workers: setup.workers, park: setup.park };
            Store::with_limits(config, setup.limits)
        };
        let mut node = Self {
            published: None,
            adopted: None,
            mesh: None,
            joining: None,
            election: None,
            heartbeat: Heartbeat::new(me, incarnation, setup.seed ^ 1),
            ownership: Ownership::new(setup.candidate.clone(), setup.seed ^ 2),
            stores: (0..setup.workers).map(store).collect(),
            door: Coordinator::new(coordinator::Config {
                router: door::Config { me, incarnation, park: setup.park },
                worker: 0,
                clock: None,
                confinement: Arc::default(),
            }),
            asked: BTreeMap::new(),
            tickets: 0,
            mail: VecDeque::new(),
            spare: Spare::default(),
            stalled: BTreeMap::new(),
            deadlines: vec![None; OTHERS + setup.workers],
            heard: u32::MAX,
            feature_level,
            setup,
        };
        node.stores.iter_mut().for_each(|store| store.expect(archived.iter().copied()));
        match known {
            Some((mesh, settings, recovered)) => node.enter(mesh, &settings, recovered, now),
            None => {
                let Setup { join, found, candidate, .. } = node.setup.clone();
                node.joining = Some(Joining::new(join, found, candidate, now));
            }
        }
        node.on_timer(now, out);
        node
    }

    /// The mesh is known: the consensus begins with what the disk holds.
    pub fn enter(&mut self, mesh: MeshId, settings: &MeshSettings, recovered: Recovered, now: Now) {
        let Candidate { id: me, role, .. } = self.setup.candidate;
        let config =
            election::Config { me, role, timing: settings.timing, voters: settings.voters, seed: self.setup.seed ^ 3 };
        self.mesh = Some(mesh);
        self.joining = None;
        self.ownership = Ownership::new(self.setup.candidate.clone(), self.setup.seed ^ 2).of_mesh(mesh);
        let election = Election::new(config, recovered, now).with_incarnation(self.me().1);
        self.election = Some(election.with_feature_level(self.feature_level));
        self.heard = u32::MAX;
    }

    /// The mesh this node belongs to, once it knows it.
    pub fn mesh(&self) -> Option<MeshId> {
        self.mesh
    }

    /// What sessions go by: what was adopted, which may hold news of a commander that the log has not brought yet.
    pub fn known(&self) -> Option<&Arc<Published>> {
        self.adopted.as_ref().map(|adoption| &adoption.published).or(self.published.as_ref())
    }

    /// Who this is.
    pub fn me(&self) -> (NodeId, Incarnation) {
        (self.setup.candidate.id, self.setup.candidate.incarnation)
    }

    /// Brings mail, and whatever mail follows from it.
    pub fn hear(&mut self, mail: Mail, now: Now, out: &mut Vec<Out>) {
        self.mail.push_back(mail);
        self.deliver(now, out);
    }

    /// Tells each machine whose deadline has come. It must then wait for something else, or for a later instant.
    pub fn on_timer(&mut self, now: Now, out: &mut Vec<Out>) {
        self.look_up_deadlines();
        for place in 0..self.deadlines.len() {
            let due = |deadline: &Instant| *deadline <= now.instant;
            let Some(deadline) = self.deadlines[place].filter(due) else { continue };
            let room = Room::at(place);
            if room == Room::Heartbeat {
                let streamed = self.stores.iter().map(|store| store.transfers().bytes_streamed).sum();
                self.mail.push_back(Mail::Heartbeat(heartbeat::Input::Streamed(streamed)));
            }
            self.hear(self.timer_of(room), now, out);
            if let Some(next) = self.deadlines[place].filter(due) {
                assert!(next > deadline, "{room:?} was told that its deadline {deadline} has come, and wants {next}");
            }
        }
    }

    fn timer_of(&self, room: Room) -> Mail {
        match room {
            Room::Joining => Mail::Joining(joining::Input::Timer),
            Room::Election => Mail::Election(election::Input::Timer),
            Room::Heartbeat => Mail::Heartbeat(heartbeat::Input::Timer),
            Room::Ownership => Mail::Ownership(ownership::Input::Timer),
            Room::Store(worker) => Mail::Store(worker, store::Input::Timer),
            Room::Door => Mail::Door(door::Input::Timer),
        }
    }

    fn deadline_of(&self, room: Room) -> Option<Instant> {
        if !self.stalled.is_empty() && self.stalled.contains_key(&room) {
            return None;
        }
        match room {
            Room::Joining => self.joining.as_ref().and_then(Machine::deadline),
            Room::Election => self.election.as_ref().and_then(Machine::deadline),
            Room::Heartbeat => self.heartbeat.deadline(),
            Room::Ownership => self.ownership.deadline(),
            Room::Store(worker) => self.stores[worker].deadline(),
            Room::Door => self.door.deadline(),
        }
    }

    /// When a machine wants to be told that time has passed.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.iter().flatten().min().copied()
    }

    fn look_up_deadlines(&mut self) {
        let heard = std::mem::take(&mut self.heard);
        for place in (0..self.deadlines.len()).filter(|place| heard & (1 << place) != 0) {
            self.deadlines[place] = self.deadline_of(Room::at(place));
        }
    }

    /// The event history, once this node belongs to a mesh.
    pub fn history(&self) -> Option<&Arc<History>> {
        self.election.as_ref().map(Election::history)
    }

    /// How wall clocks compare with the commander's, as this node knows it.
    pub fn clocks(&self, now: Now) -> heartbeat::Clocks {
        self.heartbeat.clocks(now.instant)
    }

    /// Another node says something.
    pub fn on_peer(
        &mut self,
        from: (NodeId, Incarnation),
        connection: u64,
        message: PeerMessage,
        now: Now,
        out: &mut Vec<Out>,
    ) {
        let (peer, incarnation) = from;
        let mail = match message {
            PeerMessage::Election(message) => Mail::Election(election::Input::Peer { from: peer, message }),
            PeerMessage::Heartbeat(message) => {
                Mail::Heartbeat(heartbeat::Input::Peer { from: peer, incarnation, message })
            }
            PeerMessage::Ownership(message) => {
                Mail::Ownership(ownership::Input::Peer { from: peer, incarnation, message })
            }
            PeerMessage::Chain(frame) => {
                let worker = self.worker(frame.range);
                Mail::Store(worker, store::Input::Peer { from: peer, incarnation, frame })
            }
            PeerMessage::Monitoring(MonitoringMessage::Observed(observations)) => {
                Mail::Election(election::Input::Observed { from: peer, observations })
            }
            PeerMessage::Monitoring(_) => unreachable!("simulated nodes ask for no reports"),
            PeerMessage::Batch(_) => unreachable!("simulated nodes forward through their routers"),
            PeerMessage::PubSub(_) => unreachable!("simulated nodes have no broker"),
            PeerMessage::Relay(RelayMessage::Carry { id, requests }) => {
                self.ask_stores(Asker::Peer { node: peer, connection, id }, requests, out);
                return self.deliver(now, out);
            }
            PeerMessage::Relay(RelayMessage::Carried { id, from, outcomes }) => {
                Mail::Door(door::Input::Carried { peer, id, from, outcomes })
            }
        };
        self.hear(mail, now, out);
    }

    /// A link of this node is there, or broke.
    pub fn on_link(&mut self, peer: NodeId, lane: Lane, up: bool, now: Now, out: &mut Vec<Out>) {
        if lane == Lane::Control {
            return;
        }
        if lane == Lane::Data {
            let input = if up { door::Input::LinkUp(peer) } else { door::Input::LinkDown(peer) };
            self.hear(Mail::Door(input), now, out);
        }
        for worker in 0..self.stores.len() {
            let input = if up { store::Input::LinkUp(peer) } else { store::Input::LinkDown(peer) };
            self.hear(Mail::Store(worker, input), now, out);
        }
    }

    /// A peer has called by the data lane, or its call has ended: what it said to our stores may be lost.
    pub fn on_call(&mut self, peer: NodeId, up: bool, now: Now, out: &mut Vec<Out>) {
        for worker in 0..self.stores.len() {
            let input = if up { store::Input::LinkUp(peer) } else { store::Input::LinkDown(peer) };
            self.hear(Mail::Store(worker, input), now, out);
        }
    }

    /// A machine's mail waits from now on.
    pub fn stall(&mut self, room: Room) {
        self.stalled.entry(room).or_default();
        self.heard |= 1 << room.place();
        self.look_up_deadlines();
    }

    /// A machine hears what has waited for it.
    pub fn unstall(&mut self, room: Room, now: Now, out: &mut Vec<Out>) {
        self.mail.extend(self.stalled.remove(&room).unwrap_or_default());
        self.heard |= 1 << room.place();
        self.deliver(now, out);
    }

    /// What its ownership machine is doing about what is not as it should be, and which machines are stalled.
    pub fn doing(&self) -> String {
        let stalled: Vec<&Room> = self.stalled.keys().collect();
        format!("{:?}, stalled {stalled:?}", self.ownership.doing())
    }

    /// The store machines, for checkers.
    pub fn stores(&self) -> &[Store] {
        &self.stores
    }

    /// Changes a copy behind everybody's back.
    pub fn tamper(&mut self, range: RangeId, change: &Change) {
        let worker = self.worker(range);
        self.stores[worker].tamper(range, change);
    }

    /// The store that owns a range.
    pub fn store_of(&self, range: RangeId) -> &Store {
        &self.stores[self.worker(range)]
    }

    /// The name, size and limit of everything that must stay bounded. `max_workers` is the most that any node of the mesh has.
    pub fn queues(&self, max_workers: usize) -> Vec<(&'static str, usize, usize)> {
        let stalled = self.stalled.values().map(VecDeque::len).max().unwrap_or(0);
        let held = self.stores.iter().map(Store::waiting).sum();
        let sharded_ranges = self.published.as_ref().map_or(usize::MAX, |it| it.dictionary.sharded_ranges());
        let largest = |is_pinned: bool, bytes: fn(&Keyspace) -> usize| {
            let of_kind = self.keyspaces().filter(|(range, _)| (usize::from(range.0) >= sharded_ranges) == is_pinned);
            of_kind.map(|(_, keyspace)| bytes(keyspace)).max().unwrap_or(0)
        };
        let without_elements = |it: &Keyspace| it.bytes() - it.element_bytes();
        let full = self.setup.limits.memory.saturating_add(ONE_WRITE);
        // A pinned range may use the memory of all workers of its head.
        let pinned_full = self.setup.limits.memory.saturating_mul(max_workers).saturating_add(ONE_WRITE);
        let Limits { backlog_bytes, dirty_bytes, streaming_bytes, chunk_bytes, .. } = self.setup.limits;
        let most = backlog_bytes + dirty_bytes.max(streaming_bytes) + chunk_bytes + ONE_WRITE;
        vec![
            ("batches asked of stores", self.asked.len(), FRAMES),
            ("letters to one machine", stalled, FRAMES),
            ("commands and answers waiting in stores", held, FRAMES),
            (
                "bytes of recent writes of a range",
                self.stores.iter().map(Store::largest_backlog).max().unwrap_or(0),
                most,
            ),
            ("bytes of all it stores", self.stores.iter().map(Store::memory).sum(), MEMORY),
            // Members have the same of it, so none can hold more than its head took; of all ranges together a node may, for it
            // takes over what others held.
            ("bytes of keys and values of a range", largest(false, without_elements), full),
            ("bytes of keys and values of a pinned range", largest(true, without_elements), pinned_full),
            // One COPY can double the elements, and a full node still accepts HEXPIRE, which adds the field to an index.
            ("bytes of a range with its elements", largest(false, Keyspace::bytes), full.saturating_mul(2)),
            (
                "bytes of a pinned range with its elements",
                largest(true, Keyspace::bytes),
                pinned_full.saturating_mul(2),
            ),
        ]
    }

    /// The data of each range of which this node has a replica.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = (RangeId, &Keyspace)> {
        self.stores.iter().flat_map(|store| store.ranges().filter_map(|range| Some((range, store.keyspace(range)?))))
    }

    fn worker(&self, range: RangeId) -> usize {
        usize::from(range.0) % self.stores.len()
    }

    fn deliver(&mut self, now: Now, out: &mut Vec<Out>) {
        let mut luck = self.setup.luck;
        sites::with(&mut luck, || self.deliver_all(now, out));
        self.setup.luck = luck;
        self.look_up_deadlines();
    }

    fn deliver_all(&mut self, now: Now, out: &mut Vec<Out>) {
        while let Some(mail) = self.mail.pop_front() {
            let room = mail.room();
            if let Some(waiting) = self.stalled.get_mut(&room) {
                waiting.push_back(mail);
                continue;
            }
            self.heard |= 1 << room.place();
            self.step(mail, now, out);
        }
    }

    fn step(&mut self, mail: Mail, now: Now, out: &mut Vec<Out>) {
        match mail {
            Mail::Joining(input) => {
                let Some(machine) = &mut self.joining else { return };
                let mut effects = Vec::new();
                machine.step(now, input, &mut effects);
                effects.into_iter().for_each(|effect| self.route_joining(effect, out));
            }
            Mail::Election(input) => {
                // Before this node belongs to a mesh nobody listens here; it is said again.
                let Some(machine) = &mut self.election else { return };
                let mut effects = std::mem::take(&mut self.spare.election);
                machine.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_election(effect, out));
                self.spare.election = effects;
            }
            Mail::Heartbeat(input) => {
                let mut effects = std::mem::take(&mut self.spare.heartbeat);
                self.heartbeat.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_heartbeat(effect, out));
                self.spare.heartbeat = effects;
            }
            Mail::Ownership(input) => {
                let mut effects = std::mem::take(&mut self.spare.ownership);
                self.ownership.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_ownership(effect, out));
                self.spare.ownership = effects;
            }
            Mail::Store(worker, input) => {
                if let store::Input::Adopt(adoption) = &input {
                    self.adopted = Some(adoption.clone());
                }
                let mut effects = std::mem::take(&mut self.spare.store);
                self.stores[worker].step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_store(worker, effect, out));
                self.spare.store = effects;
            }
            Mail::Door(input) => {
                let mut effects = std::mem::take(&mut self.spare.door);
                self.door.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_door(effect, out));
                self.spare.door = effects;
            }
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("setup", &self.setup).field("published", &self.published).finish_non_exhaustive()
    }
}
