//! One simulated process: the production state machines, wired together as `actors` wires them.
//!
//! `NodeInput` is an input for one of the state machines. `control` and `routes` turn each effect into an input for another one, or into
//! an `Output` that leaves the process. Inputs are delivered in order and take no simulated time. A state machine can be stalled,
//! and its inputs then queue up as they do for an actor on a busy thread.

mod control;
mod inspection;
mod interface;
mod pubsub;
mod routes;
mod session;
pub(crate) mod upkeep;
mod worker;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use keyval_control::election::Election;
use keyval_control::heartbeat::Heartbeat;
use keyval_control::joining::Joining;
use keyval_control::ownership::Ownership;
use keyval_control::{election, heartbeat, joining, ownership};
use keyval_dictionary::Adoption;
use keyval_dictionary::Published;
use keyval_dictionary::history::History;
use keyval_engine::commands::cross_range::Confinement;
use keyval_faults::sites;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::batch::BatchMessage;
use keyval_messages::batch::BatchReplies;
use keyval_messages::cross_range::Overdue as Leftover;
use keyval_messages::election::Recovered;
use keyval_messages::node::Forecast;
use keyval_messages::node::NodeMessage;
use keyval_messages::ownership::{MeshSettings, NodeDescriptor};
use keyval_messages::peer::Lane;
use keyval_messages::request::RelayMessage;
use keyval_store::coordinator::{self, Coordinator};
use keyval_store::router::raw::RawInput;
use keyval_store::search::with_tiny_cells;
use keyval_store::store::{Limits, Store};
use keyval_store::{Machine, router, store};
use keyval_types::{FeatureLevel, Incarnation, Instant, MeshId, NodeId, Now, RangeId};

pub(crate) use control::Proposal;
pub use interface::{MachineId, Setup};
pub(crate) use interface::{NodeInput, Output};
pub(crate) use session::{Connection, MUST_BLOCK};
use upkeep::Upkeep;
use worker::{Worker, WorkerInput};

/// The longest wait of a node that keeps failing, in failure timeouts. It is shorter than in
/// production, so that every run need not idle for ten minutes before it is balanced.
const MAX_PROBATION_TIMEOUTS: u32 = 90;

/// An input that waits to be delivered within a process.
#[derive(Debug)]
enum Delivery {
    Machine(NodeInput),
    /// For the sessions and bundles of the worker with this index, which share a thread with its store.
    Worker(usize, Box<WorkerInput>),
}

/// How often each route of the command pipeline was taken.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RouteCounts {
    /// Commands that ran from their raw bytes, on any worker.
    pub direct: u64,
    /// Messages of raw commands for other workers, and for other nodes.
    pub bundled: u64,
    pub forwarded: u64,
    /// Batches of requests from sessions to routers.
    pub routed: u64,
}

impl RouteCounts {
    /// Adds the counts to those of a run's report.
    pub fn add_to(self, counts: &mut BTreeMap<&'static str, u64>) {
        let names = [
            "pipeline_calls_from_raw_bytes",
            "pipeline_bundles_to_workers",
            "pipeline_bundles_to_nodes",
            "pipeline_batches_to_routers",
        ];
        for (name, count) in names.into_iter().zip([self.direct, self.bundled, self.forwarded, self.routed]) {
            *counts.entry(name).or_default() += count;
        }
    }
}

/// Who submitted a batch of commands to a store, and so gets the outcomes: the local router or a peer.
#[derive(Clone, Copy, Debug)]
enum BatchSource {
    Router { ticket: u64 },
    Peer { node: NodeId, connection: u64, id: u64 },
}

/// A batch of commands that a store has not answered completely.
#[derive(Debug)]
struct PendingBatch {
    source: BatchSource,
    commands: Vec<BatchCommand>,
    /// The number of commands without an outcome.
    left: usize,
}

/// One command of a pending batch.
#[derive(Clone, Copy, Debug)]
struct BatchCommand {
    /// The command's index in the original batch, before that was split among the stores.
    index: u32,
    range: RangeId,
    write: bool,
}

/// One simulated process.
pub struct Node {
    /// The highest feature level that this process supports.
    pub(crate) feature_level: FeatureLevel,
    /// Whether the node splits and merges shards while it is the commander.
    regroups: bool,
    /// Whether the simulation reports the nodes' loads to it while it is the commander.
    expects_loads: bool,
    /// The configuration with which the process started.
    pub setup: Setup,
    /// The committed state that the process last published.
    pub published: Option<Arc<Published>>,
    /// The state that the stores last adopted.
    pub adopted: Option<Arc<Adoption>>,
    /// The commander's forecast, as far as this node knows it.
    pub(crate) forecast: Option<Arc<Forecast>>,
    /// The node's mesh. None until it has joined or founded one.
    mesh: Option<MeshId>,
    /// Looks for a mesh. None once the node has one.
    joining: Option<Joining>,
    /// Runs Raft. None until the node has a mesh.
    election: Option<Election>,
    /// Detects failures and manages leases.
    heartbeat: Heartbeat,
    /// For each peer whose data connection has flowed, the checks since its last keepalive.
    checks_without_data: BTreeMap<NodeId, u32>,
    /// The state machine that plans changes to the dictionary, such as moves of ranges.
    ownership: Ownership,
    /// One store for each worker. A range belongs to the store at its id modulo their number.
    stores: Vec<Store>,
    /// One for each store. Empty in a scenario.
    pub(crate) upkeep: Vec<Upkeep>,
    /// Each worker's router of client commands, wrapped in its coordinator of cross-range transactions.
    routers: Vec<Coordinator>,
    /// Each worker's sessions and bundles.
    workers: Vec<Worker>,
    /// Which scripts have stayed within their range.
    confinement: Arc<Confinement>,
    pub(crate) routes: RouteCounts,
    pub(crate) pubsub: pubsub::PubSub,
    /// The batches of commands that the stores have not answered completely, by their id (ticket).
    batches: BTreeMap<u64, PendingBatch>,
    /// The last id (ticket) given to a batch of commands for a store.
    tickets: u64,
    /// The inputs that the process's state machines have sent to each other and that are not delivered yet.
    mail: VecDeque<Delivery>,
    buffers: EffectBuffers,
    /// The queued inputs of each state machine that a fault has stalled.
    stalled: BTreeMap<MachineId, VecDeque<Delivery>>,
    /// Each state machine's next timer deadline, by `MachineId::index`. Refreshed after it has handled an input.
    deadlines: Vec<Option<Instant>>,
    /// One bit for each entry of `deadlines` that must be refreshed.
    stale_deadlines: u32,
    /// How many workers this node has last wanted for shards.
    wanted_workers: usize,
}

/// What a node does as the commander. See the fields of [`Node`].
#[derive(Clone, Copy, Default)]
pub(crate) struct CommanderDuties {
    pub regroups: bool,
    pub expects_loads: bool,
}

/// Reusable buffers for the effects of the state machines.
#[derive(Default)]
struct EffectBuffers {
    election: Vec<election::Effect>,
    heartbeat: Vec<heartbeat::Effect>,
    ownership: Vec<ownership::Effect>,
    store: Vec<store::Effect>,
    router: Vec<router::Effect>,
}

impl NodeInput {
    fn recipient(&self) -> MachineId {
        match self {
            Self::Joining(_) => MachineId::Joining,
            Self::Election(_) => MachineId::Election,
            Self::Heartbeat(_) => MachineId::Heartbeat,
            Self::Ownership(_) => MachineId::Ownership,
            Self::Store(worker, _) => MachineId::Store(*worker),
            Self::Router(_) => MachineId::Door,
        }
    }
}

impl Delivery {
    fn recipient(&self) -> MachineId {
        match self {
            Self::Machine(input) => input.recipient(),
            Self::Worker(worker, _) => MachineId::Store(*worker),
        }
    }
}

/// The number of state machines in a node besides its per-worker stores.
const NON_STORE_MACHINES: usize = 5;

impl MachineId {
    /// The state machine's index in `Node::deadlines`.
    fn index(self) -> usize {
        match self {
            Self::Joining => 0,
            Self::Election => 1,
            Self::Heartbeat => 2,
            Self::Ownership => 3,
            Self::Door => 4,
            Self::Store(worker) => NON_STORE_MACHINES + worker,
        }
    }

    fn from_index(index: usize) -> Self {
        match index {
            0 => Self::Joining,
            1 => Self::Election,
            2 => Self::Heartbeat,
            3 => Self::Ownership,
            4 => Self::Door,
            _ => Self::Store(index - NON_STORE_MACHINES),
        }
    }
}

impl Node {
    /// Starts a process whose highest feature level is `feature_level`. It resumes as a member if its disk has a mesh (`known`), and
    /// otherwise looks for one.
    pub(crate) fn start_at(
        feature_level: FeatureLevel,
        CommanderDuties { regroups, expects_loads }: CommanderDuties,
        setup: Setup,
        known: Option<(MeshId, MeshSettings, Recovered)>,
        archived: &[RangeId],
        now: Now,
        out: &mut Vec<Output>,
    ) -> Self {
        let NodeDescriptor { id: me, incarnation, .. } = setup.candidate;
        let config = |worker| store::Config { me, incarnation, worker, workers: setup.workers, park: setup.park };
        let confinement = Arc::<Confinement>::default();
        let router = |worker| {
            Coordinator::new(coordinator::Config {
                script_limits: Default::default(),
                router: router::Config { me, incarnation, park: setup.park },
                worker,
                clock: None,
                confinement: confinement.clone(),
            })
        };
        let mut node = Self {
            published: None,
            adopted: None,
            forecast: None,
            mesh: None,
            joining: None,
            election: None,
            heartbeat: Heartbeat::new(me, incarnation, setup.seed ^ 1).with_link_checks(),
            checks_without_data: BTreeMap::new(),
            ownership: Ownership::new(setup.candidate.clone(), setup.seed ^ 2),
            upkeep: Vec::new(),
            stores: (0..setup.workers)
                .map(|worker| with_tiny_cells(Store::with_limits(config(worker), setup.limits)))
                .collect(),
            routers: (0..setup.workers).map(router).map(deferring).collect(),
            workers: (0..setup.workers).map(config).map(Worker::new).collect(),
            confinement,
            routes: RouteCounts::default(),
            pubsub: pubsub::PubSub::new(me, incarnation),
            batches: BTreeMap::new(),
            tickets: 0,
            mail: VecDeque::new(),
            buffers: EffectBuffers::default(),
            stalled: BTreeMap::new(),
            deadlines: vec![None; NON_STORE_MACHINES + setup.workers],
            stale_deadlines: u32::MAX,
            wanted_workers: setup.workers,
            feature_level,
            regroups,
            expects_loads,
            setup,
        };
        node.stores.iter_mut().for_each(|store| store.expect_archived(archived.iter().copied()));
        match known {
            Some((mesh, settings, recovered)) => node.enter(mesh, &settings, recovered, now),
            None => {
                let Setup { join, found, candidate, .. } = node.setup.clone();
                node.joining = Some(Joining::new(join, found, candidate, now));
            }
        }
        node.fire_timers(now, out);
        node
    }

    /// Gives the stores of this process the queue lengths of `limits`.
    pub(crate) fn set_queue_limits(&mut self, limits: &Limits) {
        self.stores.iter_mut().for_each(|store| store::set_queue_limits(store, limits));
    }

    /// Tells the stores the metadata of the archived ranges.
    pub(crate) fn describe_archive(&mut self, copies: &BTreeMap<RangeId, ArchivedCopy>, intact_since: Incarnation) {
        self.stores.iter_mut().for_each(|store| store.describe_archive(copies.clone(), intact_since));
    }

    /// Enters a mesh, and starts Raft from the state on the disk.
    pub fn enter(&mut self, mesh: MeshId, settings: &MeshSettings, recovered: Recovered, now: Now) {
        let NodeDescriptor { id: me, incarnation, role, .. } = self.setup.candidate;
        let config = election::Config {
            me,
            incarnation,
            role,
            timing: settings.timing,
            voters: settings.voters,
            seed: self.setup.seed ^ 3,
        };
        self.mesh = Some(mesh);
        self.joining = None;
        let ownership = Ownership::new(self.setup.candidate.clone(), self.setup.seed ^ 2).with_mesh(mesh);
        let ownership = ownership.with_max_probation(MAX_PROBATION_TIMEOUTS);
        let has_memory_limit = self.setup.limits.memory < usize::MAX;
        let ownership = if self.expects_loads { ownership.with_load_reports(has_memory_limit) } else { ownership };
        self.ownership = if self.regroups { ownership.with_regrouping(self.setup.workers) } else { ownership };
        let election = Election::new(config, recovered, now).with_incarnation(self.me().1);
        self.election = Some(election.with_feature_level(self.feature_level));
        self.stale_deadlines = u32::MAX;
    }

    /// The mesh this node belongs to, once it knows it.
    pub fn mesh(&self) -> Option<MeshId> {
        self.mesh
    }

    /// The dictionary and commander as client connections see them. This prefers the stores' view, which may name a commander that Raft
    /// has not reported yet.
    pub fn known(&self) -> Option<&Arc<Published>> {
        self.adopted.as_ref().map(|adoption| &adoption.published).or(self.published.as_ref())
    }

    /// The node's id and incarnation.
    pub fn me(&self) -> (NodeId, Incarnation) {
        (self.setup.candidate.id, self.setup.candidate.incarnation)
    }

    /// Delivers an input to a state machine, and then all inputs that the process's state machines send each other as a result.
    pub(crate) fn take_input(&mut self, mail: NodeInput, now: Now, out: &mut Vec<Output>) {
        self.post(mail);
        self.deliver(now, out);
    }

    fn post(&mut self, input: NodeInput) {
        self.mail.push_back(Delivery::Machine(input));
    }

    fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Fires the timer of each state machine that is due, and asserts that it then moves its deadline forward.
    pub(crate) fn fire_timers(&mut self, now: Now, out: &mut Vec<Output>) {
        self.refresh_deadlines();
        for index in 0..self.deadlines.len() {
            let due = |deadline: &Instant| *deadline <= now.instant;
            let Some(deadline) = self.deadlines[index].filter(due) else { continue };
            let machine_id = MachineId::from_index(index);
            if machine_id == MachineId::Heartbeat {
                let streamed = self.stores.iter().map(|store| store.transfers().bytes_streamed).sum();
                self.post(NodeInput::Heartbeat(heartbeat::Input::Streamed(streamed)));
                self.vary_wanted_workers(now);
            }
            self.take_input(self.timer_of(machine_id), now, out);
            if let Some(next) = self.deadlines[index].filter(due) {
                assert!(
                    next > deadline,
                    "{machine_id:?} handled its deadline {deadline} but did not advance it: {next}"
                );
            }
        }
    }

    /// Imitates a load that comes and goes on all nodes at once, for as long as fault sites are on.
    fn vary_wanted_workers(&mut self, now: Now) {
        const PHASE_MS: u64 = 25_000;
        let is_calm = now.wall_ms / PHASE_MS % 2 == 1;
        let wanted = if is_calm { 1 } else { self.setup.workers };
        if self.setup.luck.is_any_enabled() && std::mem::replace(&mut self.wanted_workers, wanted) != wanted {
            self.post(NodeInput::Ownership(ownership::Input::WantWorkers(wanted as u16)));
        }
    }

    fn timer_of(&self, machine_id: MachineId) -> NodeInput {
        match machine_id {
            MachineId::Joining => NodeInput::Joining(joining::Input::Timer),
            MachineId::Election => NodeInput::Election(election::Input::Timer),
            MachineId::Heartbeat => NodeInput::Heartbeat(heartbeat::Input::Timer),
            MachineId::Ownership => NodeInput::Ownership(ownership::Input::Timer),
            MachineId::Store(worker) => NodeInput::Store(worker, store::Input::Timer),
            MachineId::Door => NodeInput::Router(router::Input::Timer),
        }
    }

    fn deadline_of(&self, machine_id: MachineId) -> Option<Instant> {
        if !self.stalled.is_empty() && self.stalled.contains_key(&machine_id) {
            return None;
        }
        match machine_id {
            MachineId::Joining => self.joining.as_ref().and_then(Machine::deadline),
            MachineId::Election => self.election.as_ref().and_then(Machine::deadline),
            MachineId::Heartbeat => self.heartbeat.deadline(),
            MachineId::Ownership => self.ownership.deadline(),
            MachineId::Store(worker) => {
                self.stores[worker].deadline().into_iter().chain(self.workers[worker].check_at).min()
            }
            MachineId::Door => self.routers.iter().filter_map(Machine::deadline).min(),
        }
    }

    /// The earliest timer deadline of any state machine in the process.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.iter().flatten().min().copied()
    }

    fn refresh_deadlines(&mut self) {
        let stale = std::mem::take(&mut self.stale_deadlines);
        for index in (0..self.deadlines.len()).filter(|index| stale & (1 << index) != 0) {
            self.deadlines[index] = self.deadline_of(MachineId::from_index(index));
        }
    }

    /// The event history, once this node belongs to a mesh.
    pub fn history(&self) -> Option<&Arc<History>> {
        self.election.as_ref().map(Election::history)
    }

    /// How far the wall clocks of nodes differ from the commander's, as far as this node knows.
    pub fn clocks(&self, now: Now) -> heartbeat::Clocks {
        self.heartbeat.clocks(now.instant)
    }

    /// Delivers a message from a peer.
    pub(crate) fn take_message(
        &mut self,
        from: (NodeId, Incarnation),
        connection: u64,
        message: NodeMessage,
        now: Now,
        out: &mut Vec<Output>,
    ) {
        let (peer, incarnation) = from;
        let mail = match message {
            NodeMessage::Control(message) => control::input_of(from, message),
            NodeMessage::Chain(frame) => {
                let worker = self.worker(frame.range);
                NodeInput::Store(worker, store::Input::Peer { from: peer, incarnation, frame })
            }
            NodeMessage::Watches(handover) => {
                let worker = self.worker(handover.shard);
                NodeInput::Store(worker, store::Input::Watches { from: peer, incarnation, handover })
            }
            NodeMessage::Rewind(frame) => {
                let worker = self.worker(frame.shard);
                NodeInput::Store(worker, store::Input::Rewind { from: peer, incarnation, frame })
            }
            NodeMessage::Service(_) => unreachable!("simulated nodes have no services"),
            NodeMessage::Batch(BatchMessage::Commands(batch)) => {
                self.on_commands(peer, connection, batch);
                return self.deliver(now, out);
            }
            NodeMessage::Batch(BatchMessage::Replies(replies)) => {
                NodeInput::Router(router::Input::Raw(RawInput::Replies(Some(peer), replies)))
            }
            NodeMessage::Batch(BatchMessage::Memory(message)) => {
                self.post_memory_message(peer, &message);
                return self.deliver(now, out);
            }
            NodeMessage::KeepAlive(_) => return self.on_keepalive(peer),
            NodeMessage::Broker(message) => return self.pubsub.on_peer((from, connection), message, now, out),
            NodeMessage::Relay(RelayMessage::Carry { id, requests }) => {
                self.submit_to_stores(BatchSource::Peer { node: peer, connection, id }, requests, out);
                return self.deliver(now, out);
            }
            NodeMessage::Relay(RelayMessage::Carried { id, from, outcomes }) => {
                NodeInput::Router(router::Input::Carried { peer, id, from, outcomes })
            }
        };
        self.take_input(mail, now, out);
    }

    /// Tells the router and the stores that an outgoing connection to a peer was established or lost.
    pub(crate) fn link_changed(&mut self, peer: NodeId, lane: Lane, up: bool, now: Now, out: &mut Vec<Output>) {
        if lane == Lane::Control {
            return;
        }
        if lane == Lane::Data {
            let input = if up { router::Input::LinkUp(peer) } else { router::Input::LinkDown(peer) };
            self.pubsub.with(out, |broker, effects| match up {
                true => broker.link_up(now.instant, peer, effects),
                false => broker.link_down(peer, effects),
            });
            self.take_input(NodeInput::Router(input), now, out);
        }
        for worker in 0..self.stores.len() {
            let input = if up { store::Input::LinkUp(peer) } else { store::Input::LinkDown(peer) };
            self.take_input(NodeInput::Store(worker, input), now, out);
        }
    }

    /// Reports that an incoming data connection has opened or closed. Either way, frames from the peer may have been lost.
    pub(crate) fn inbound_changed(&mut self, peer: NodeId, up: bool, now: Now, out: &mut Vec<Output>) {
        if !up {
            self.pubsub.on_inbound_closed(peer, now, out);
        }
        for worker in 0..self.stores.len() {
            let input = if up { store::Input::LinkUp(peer) } else { store::Input::LinkDown(peer) };
            self.take_input(NodeInput::Store(worker, input), now, out);
        }
    }

    /// Queues a state machine's inputs from now on instead of delivering them, as if its thread were busy.
    pub fn stall(&mut self, machine_id: MachineId) {
        self.stalled.entry(machine_id).or_default();
        self.stale_deadlines |= 1 << machine_id.index();
        self.refresh_deadlines();
    }

    /// Lets a stalled state machine run again, and delivers its queued inputs.
    pub(crate) fn resume(&mut self, machine_id: MachineId, now: Now, out: &mut Vec<Output>) {
        self.mail.extend(self.stalled.remove(&machine_id).unwrap_or_default());
        self.stale_deadlines |= 1 << machine_id.index();
        self.deliver(now, out);
    }

    fn worker(&self, range: impl Into<RangeId>) -> usize {
        let range = range.into();
        let workers = self.stores.len();
        self.adopted.as_ref().map_or(range.worker(workers), |it| it.published.dictionary.worker_for(range, workers))
    }

    fn deliver(&mut self, now: Now, out: &mut Vec<Output>) {
        let mut luck = self.setup.luck;
        sites::with(&mut luck, || self.deliver_all(now, out));
        self.setup.luck = luck;
        self.refresh_deadlines();
    }

    fn deliver_all(&mut self, now: Now, out: &mut Vec<Output>) {
        while let Some(mail) = self.mail.pop_front() {
            let machine_id = mail.recipient();
            if let Some(waiting) = self.stalled.get_mut(&machine_id) {
                waiting.push_back(mail);
                continue;
            }
            self.stale_deadlines |= 1 << machine_id.index();
            match mail {
                Delivery::Machine(input) => self.step(input, now, out),
                Delivery::Worker(worker, input) => self.step_worker(worker, *input, now, out),
            }
        }
    }

    fn step(&mut self, mail: NodeInput, now: Now, out: &mut Vec<Output>) {
        match mail {
            NodeInput::Joining(input) => {
                let Some(machine) = &mut self.joining else { return };
                let mut effects = Vec::new();
                machine.step(now, input, &mut effects);
                effects.into_iter().for_each(|effect| self.route_joining(effect, out));
            }
            NodeInput::Election(input) => {
                // Drop Raft inputs until the node has joined a mesh. Their senders retry.
                let Some(machine) = &mut self.election else { return };
                let mut effects = std::mem::take(&mut self.buffers.election);
                machine.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_election(effect, out));
                self.buffers.election = effects;
            }
            NodeInput::Heartbeat(input) => {
                let mut effects = std::mem::take(&mut self.buffers.heartbeat);
                self.heartbeat.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_heartbeat(effect, out));
                self.buffers.heartbeat = effects;
            }
            NodeInput::Ownership(input) => {
                let mut effects = std::mem::take(&mut self.buffers.ownership);
                self.ownership.step(now, input, &mut effects);
                effects.drain(..).for_each(|effect| self.route_ownership(effect, out));
                self.buffers.ownership = effects;
            }
            NodeInput::Store(worker, input) => {
                if let store::Input::Adopt(adoption) = &input {
                    self.adopted = Some(adoption.clone());
                    self.pubsub.adopt(&adoption.published.dictionary, now, out);
                }
                if let store::Input::Batch { requests, .. } = &input {
                    out.extend(
                        routes::of_coordinators(requests).map(|request| Output::Coordinating(Box::new(request))),
                    );
                }
                let mut effects = std::mem::take(&mut self.buffers.store);
                if let Some(upkeep) = self.upkeep.get_mut(worker) {
                    upkeep.before_step(&mut self.stores[worker], now);
                }
                self.step_store(worker, input, now, &mut effects, out);
                if let Some(upkeep) = self.upkeep.get(worker) {
                    upkeep.after_step(&self.stores[worker]);
                }
                effects.drain(..).for_each(|effect| self.route_store(worker, effect, out));
                self.buffers.store = effects;
                if self.stores[worker].has_ring_writes() && self.write_ring(worker, now, out) {
                    self.post(NodeInput::Store(worker, store::Input::Timer));
                }
                self.route_memory_messages(worker, out);
                while let Some((to, handoff)) = self.stores[worker].take_handoff() {
                    self.post(NodeInput::Store(to, store::Input::Handoff(Box::new(handoff))));
                }
                self.check_sessions(worker, now, out);
            }
            NodeInput::Router(input) => self.step_routers(input, now, out),
        }
    }

    /// Frames that have queued up for a store share one step, like those of one read in production.
    fn step_store(
        &mut self,
        worker: usize,
        input: store::Input,
        now: Now,
        effects: &mut Vec<store::Effect>,
        out: &mut Vec<Output>,
    ) {
        let store::Input::Peer { from, incarnation, frame } = input else {
            if self.stores[worker].awaits_ring() {
                self.write_ring(worker, now, out);
            }
            return self.stores[worker].step(now, input, effects);
        };
        self.stores[worker].take_frame(now, (from, incarnation), frame, effects);
        let has_more = matches!(
            self.mail.front(),
            Some(Delivery::Machine(NodeInput::Store(next, store::Input::Peer { .. }))) if *next == worker
        );
        if !has_more {
            self.step_store(worker, store::Input::Timer, now, effects, out);
        }
    }

    /// Returns whether the store needs a step.
    fn write_ring(&mut self, worker: usize, now: Now, out: &mut Vec<Output>) -> bool {
        self.stores[worker].write_ring(now, crate::ring::SALT, |offset, frame| {
            let is_written = !sites::fires(sites::Site::RingRefused);
            out.extend(is_written.then(|| Output::Ring(worker, offset, frame.to_vec())));
            is_written
        })
    }

    /// Gives an input to the router that it is for, or to all. A router's ids carry its worker's index, as on the wire.
    fn step_routers(&mut self, mut input: router::Input, now: Now, out: &mut Vec<Output>) {
        use router::Input::{Carried, NotSent, Outcomes, Overdue, Raw, Submit, Withdraw};
        let count = self.routers.len();
        let only = match &mut input {
            Submit { session, .. } | Withdraw(session) => Some(self.worker_of_session(*session)),
            Raw(RawInput::Submit(lists)) => Some(self.worker_of_session(lists[0].session)),
            Outcomes { ticket: id, .. }
            | Carried { id, .. }
            | NotSent { id, .. }
            | Raw(RawInput::Replies(_, BatchReplies { id, .. })) => {
                let worker = *id % count as u64;
                *id /= count as u64;
                Some(worker as usize)
            }
            Overdue(Leftover::Intent { range, .. } | Leftover::Decision { range, .. }) => Some(self.worker(*range)),
            _ => None,
        };
        let workers = only.map_or(0..count, |worker| worker..worker + 1);
        for (worker, input) in workers.clone().zip(std::iter::repeat_n(input, workers.len())) {
            let mut effects = std::mem::take(&mut self.buffers.router);
            self.routers[worker].step(now, input, &mut effects);
            effects.drain(..).for_each(|effect| self.route_router(worker, effect, out));
            self.buffers.router = effects;
            if self.routers[worker].has_unsent_batches() {
                self.post(NodeInput::Router(router::Input::Timer));
            }
            _ = self.routers[worker].take_evidence();
            self.order_group_changes(worker);
        }
    }
}

/// Has a coordinator gather the batches of all inputs that are in the mail together, as in production.
fn deferring(mut coordinator: Coordinator) -> Coordinator {
    coordinator.defer_batches();
    coordinator
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("setup", &self.setup).field("published", &self.published).finish_non_exhaustive()
    }
}
