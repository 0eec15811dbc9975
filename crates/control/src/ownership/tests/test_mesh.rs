//! A simulated mesh for the `Ownership` state machine, with a Raft log that commits at once, fake stores and a fake failure
//! detector.
//! After each change it checks that every serving replica has the data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::election::Proposed;
use crate::ownership::fitness::Fitness;
use crate::ownership::{Effect, Input, Ownership};
use keyval_dictionary::Adoption;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::groups::{NodeLoad, PackedLoad, RangeLoad};
use keyval_dictionary::log_entry;
use keyval_dictionary::spread::Spread;
use keyval_messages::election::Membership;
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::{Forecast, HealthProblem, LogEntry, MeshOrder, Proposal, Regroup};
use keyval_messages::ownership::{
    Addresses, Applied, Chain, Command, MeshSettings, NodeDescriptor, Replica, ReplicaState, Role,
};
use keyval_types::Machine;
use keyval_types::{
    Epoch, Generation, Incarnation, Instant, MeshId, NodeId, Now, RangeId, Sequence, ShardId, Stamp, Term, Version,
};

pub const RANGES: u16 = 64;

/// The failure detector suspects a node after this much silence.
const SUSPECT_AFTER: Duration = Duration::from_millis(600);

pub fn candidate(id: u64, incarnation: u64) -> NodeDescriptor {
    NodeDescriptor {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
        name: format!("n{id}"),
        addresses: Addresses {
            peer: format!("10.0.0.{id}:16234"),
            cluster: format!("10.0.0.{id}:7234"),
            ..Addresses::default()
        },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}

/// Short enough for [`TestMesh::settle`] to wait out.
const MAX_PROBATION_TIMEOUTS: u32 = 30;

/// One node: its `Ownership` state machine and the state of its fake stores.
pub struct FakeNode {
    machine: Ownership,
    pub incarnation: Incarnation,
    pub up: bool,
    /// The ranges of which the node has a complete copy, with their generations.
    data: BTreeMap<RangeId, Generation>,
    parked: BTreeMap<RangeId, Epoch>,
    sealed: BTreeMap<ShardId, Epoch>,
    silent_since: Instant,
    pub must_restart: bool,
    killed: bool,
}

impl FakeNode {
    /// Whether the process still has its data, because it was not killed.
    pub fn has_memory(&self) -> bool {
        !self.killed
    }
}

pub struct TestMesh {
    pub now: Instant,
    pub dictionary: Arc<Dictionary>,
    pub term: Term,
    pub commander: NodeId,
    elected_at: Instant,
    reported: BTreeSet<(NodeId, Incarnation, &'static str)>,
    pub nodes: BTreeMap<NodeId, FakeNode>,
    queue: VecDeque<(NodeId, Input)>,
    pub events: Vec<Event>,
    pub notes: Vec<String>,
    pub answers: BTreeMap<u64, JoinAnswer>,
    pub ordered: BTreeMap<u64, Result<Vec<String>, String>>,
    pub stepped_down: Vec<(NodeId, Option<NodeId>)>,
    /// The number of commands that changed the dictionary.
    pub applied: usize,
    /// The total encoded size of the commands that changed the dictionary.
    pub bytes: usize,
    /// Each `Effect::Moves` so far, as (done, left).
    pub moves: Vec<(u32, u32)>,
    /// The number of upcoming proposals whose outcome is reported as unknown. Every second one is still applied.
    pub unknown: usize,
    pub mute_stores: bool,
    pub never_park: bool,
    /// The most ranges that are copied per heartbeat.
    pub copies_per_beat: usize,
    /// The size that stores report for every range.
    pub range_bytes: u64,
    /// How often a command changed chains but left out the hand-over of a head that had already paused for it.
    pub passed_over: usize,
    /// Pairs of nodes that cannot reach each other, lower id first.
    pub cut: BTreeSet<(u64, u64)>,
    /// The workers of the nodes that start from now on. With None, they do not regroup.
    pub workers: Option<usize>,
    /// The shards whose heads stop accepting writes when they are asked to seal, but never report that.
    pub slow_seals: BTreeSet<RangeId>,
    /// The splits and merges that were applied.
    pub regroups: Vec<Regroup>,
    /// Interrupts the mesh after this many further inputs, until it is None again.
    pub inputs_left: Option<usize>,
    /// Whether the nodes that start from now on expect [`TestMesh::report_loads`] as the commander.
    expects_loads: bool,
    /// The commander's last forecast.
    pub forecast: Forecast,
    orders: u64,
}

impl TestMesh {
    pub fn found(factor: u8) -> Self {
        let settings = MeshSettings { ranges: RANGES, factor, ..MeshSettings::default() };
        Self::of(Dictionary::bootstrap(MeshId(7), settings, candidate(1, 1)))
    }

    /// A mesh whose nodes are all up and hold the ranges that the dictionary lists. The lowest id is the commander.
    pub fn of(dictionary: Dictionary) -> Self {
        Self::with_workers(dictionary, None)
    }

    /// A settled mesh whose commander regroups.
    pub fn with_shards(spread: Spread, nodes: u64, factor: u8, workers: usize) -> Self {
        let settings = MeshSettings { ranges: RANGES, factor, ..MeshSettings::default() };
        let dictionary = Dictionary::bootstrap(MeshId(7), settings, candidate(1, 1)).founded_with(spread);
        let mut mesh = Self::with_workers(dictionary, Some(workers));
        (2..=nodes).for_each(|id| mesh.join(id));
        mesh.settle();
        mesh
    }

    /// Like [`TestMesh::with_shards`] with one worker, for nodes that have a memory limit and report their loads.
    pub fn with_load_reports(spread: Spread, nodes: u64, factor: u8) -> Self {
        let mut mesh = Self::with_shards(spread, nodes, factor, 1);
        mesh.expects_loads = true;
        for (node, mut fake) in std::mem::take(&mut mesh.nodes) {
            fake.machine = fake.machine.with_load_reports(true);
            mesh.nodes.insert(node, fake);
        }
        mesh.elect(1);
        mesh
    }

    /// Sends the commander the load of each node that is up. Each replica of a range takes `bytes`, and
    /// `overhead` times that on its node.
    pub fn report_loads(&mut self, limit: impl Fn(u64) -> u64, bytes: impl Fn(RangeId) -> u64, overhead: u64) {
        for (node, fake) in self.nodes.iter().filter(|(_, fake)| fake.up) {
            let is_own = |replica: &Replica| replica.node == *node && replica.incarnation == fake.incarnation;
            let held = self.dictionary.ranges().filter(|(_, chain)| chain.serving().any(is_own));
            let memory_used = held.map(|(range, _)| bytes(range) * overhead).sum();
            let headed = self.dictionary.ranges().filter(|(_, chain)| chain.head().is_some_and(is_own));
            let range_load = |(range, _)| RangeLoad { range, keys: 1, bytes: bytes(range), commands: 0, multi_key: 0 };
            let ranges: Vec<RangeLoad> = headed.map(range_load).collect();
            let packed = PackedLoad::of(&ranges, 0).filter(|_| self.dictionary.is_packed());
            let mut load =
                NodeLoad { at: self.now, memory_limit: limit(node.0), memory_used, packed, ..NodeLoad::default() };
            load.set_ranges(ranges, self.dictionary.sharded_ranges());
            self.queue.push_back((self.commander, Input::Load(*node, Box::new(load))));
        }
        self.drain();
    }

    /// Like [`TestMesh::of`]. With a number of workers, the commander regroups.
    pub fn with_workers(dictionary: Dictionary, workers: Option<usize>) -> Self {
        let first = *dictionary.roster.keys().next().expect("a mesh has a node");
        let mut mesh = Self {
            now: Instant(0),
            dictionary: Arc::new(dictionary),
            term: Term(1),
            commander: first,
            elected_at: Instant(0),
            reported: BTreeSet::new(),
            nodes: BTreeMap::new(),
            queue: VecDeque::new(),
            events: Vec::new(),
            notes: Vec::new(),
            answers: BTreeMap::new(),
            ordered: BTreeMap::new(),
            stepped_down: Vec::new(),
            applied: 0,
            bytes: 0,
            moves: Vec::new(),
            unknown: 0,
            mute_stores: false,
            never_park: false,
            copies_per_beat: usize::MAX,
            range_bytes: 8 << 10,
            passed_over: 0,
            cut: BTreeSet::new(),
            workers,
            slow_seals: BTreeSet::new(),
            regroups: Vec::new(),
            inputs_left: None,
            expects_loads: false,
            forecast: Forecast::default(),
            orders: 0,
        };
        let dictionary = Arc::clone(&mesh.dictionary);
        dictionary.roster.values().for_each(|member| mesh.start_as(member.node.clone()));
        for (range, chain) in dictionary.ranges() {
            for replica in chain.serving() {
                let fake = mesh.nodes.get_mut(&replica.node).expect("a replica is on the roster");
                fake.data.insert(range, chain.generation);
            }
        }
        mesh.adopt_all();
        mesh
    }

    /// A balanced mesh of `nodes` nodes.
    pub fn grown(nodes: u64, factor: u8) -> Self {
        let mut mesh = Self::found(factor);
        (2..=nodes).for_each(|id| mesh.join(id));
        mesh.settle();
        mesh
    }

    fn fake(&mut self, id: u64) -> &mut FakeNode {
        self.nodes.get_mut(&NodeId(id)).expect("a node")
    }

    /// Sets a node's `placement.budget`. It takes effect when the node is next elected.
    pub fn set_budget(&mut self, id: u64, budget: Option<u64>) {
        let mut fake = self.nodes.remove(&NodeId(id)).expect("a node");
        fake.machine = fake.machine.with_move_budget(budget);
        self.nodes.insert(NodeId(id), fake);
    }

    /// Starts a node's process with this incarnation and empty memory.
    pub fn start(&mut self, id: u64, incarnation: u64) {
        self.start_as(candidate(id, incarnation));
    }

    pub fn start_as(&mut self, candidate: NodeDescriptor) {
        let (id, incarnation) = (candidate.id, candidate.incarnation);
        let mut machine =
            Ownership::new(candidate, id.0).with_mesh(MeshId(7)).with_max_probation(MAX_PROBATION_TIMEOUTS);
        if let Some(workers) = self.workers {
            machine = machine.with_regrouping(workers);
        }
        if self.expects_loads {
            machine = machine.with_load_reports(true);
        }
        let fake = FakeNode {
            machine,
            incarnation,
            up: true,
            data: BTreeMap::new(),
            parked: BTreeMap::new(),
            sealed: BTreeMap::new(),
            silent_since: self.now,
            must_restart: false,
            killed: false,
        };
        self.nodes.insert(id, fake);
    }

    /// Starts a new node and has it ask the commander for admission. It receives the dictionary once it is admitted.
    pub fn join(&mut self, id: u64) {
        self.start(id, 1);
        let (connection, candidate) = (id, candidate(id, 1));
        self.queue.push_back((self.commander, Input::Joining { connection, candidate }));
        self.drain();
    }

    pub fn kill(&mut self, id: u64) {
        let now = self.now;
        let fake = self.fake(id);
        fake.up = false;
        fake.silent_since = now;
        fake.data.clear();
        fake.killed = true;
    }

    /// Makes a node unreachable without losing its memory.
    pub fn pause(&mut self, id: u64) {
        let now = self.now;
        let fake = self.fake(id);
        fake.up = false;
        fake.silent_since = now;
    }

    pub fn resume(&mut self, id: u64) {
        self.fake(id).up = true;
        self.reported.retain(|(node, ..)| *node != NodeId(id));
        self.adopt(NodeId(id));
        self.drain();
    }

    /// Tells the commander that node `id` is alive and reports these health problems.
    pub fn report(&mut self, id: u64, problems: &[HealthProblem]) {
        let (node, incarnation) = (NodeId(id), self.fake(id).incarnation);
        let ailing = problems.to_vec();
        self.queue.push_back((self.commander, Input::Alive { node, incarnation, ailing }));
        self.drain();
    }

    /// Tells the commander up to which dictionary version all nodes have indexed their replicas.
    pub fn report_indexed(&mut self, version: Version) {
        let versions = self.nodes.keys().map(|node| (*node, version)).collect();
        self.queue.push_back((self.commander, Input::Indexed(versions)));
        self.drain();
    }

    pub fn restart(&mut self, id: u64) {
        let incarnation = self.nodes[&NodeId(id)].incarnation.next();
        let archives = self.dictionary.member(NodeId(id)).is_some_and(|member| member.node.archives);
        self.start_as(NodeDescriptor { archives, ..candidate(id, incarnation.0) });
        self.adopt(NodeId(id));
        self.drain();
    }

    /// Makes node `id` the commander, in a new term.
    pub fn elect(&mut self, id: u64) {
        self.term = self.term.next();
        self.commander = NodeId(id);
        self.elected_at = self.now;
        self.reported.clear();
        self.forecast = Forecast::default();
        self.adopt_all();
        self.drain();
    }

    pub fn order(&mut self, at: u64, order: impl Into<MeshOrder>) -> u64 {
        self.orders += 1;
        let id = self.orders;
        self.queue.push_back((NodeId(at), Input::Order { id, order: order.into() }));
        self.drain();
        id
    }

    /// Has a node want this many workers for shards, as its load would.
    pub fn want_workers(&mut self, id: u64, count: u16) {
        self.queue.push_back((NodeId(id), Input::WantWorkers(count)));
        self.drain();
    }

    /// Asks the commander for the range of a pinned database, as a router does.
    pub fn create_range(&mut self, range: RangeId) {
        self.queue.push_back((self.commander, Input::CreateRange(range)));
        self.drain();
    }

    pub fn ask_to_join(&mut self, at: u64, connection: u64, candidate: NodeDescriptor) {
        self.queue.push_back((NodeId(at), Input::Joining { connection, candidate }));
        self.drain();
    }

    /// Runs until nothing has changed for three seconds and no paused node is still expected back. Panics after a minute.
    pub fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..600 {
            let before = self.applied;
            self.beat();
            let repair_after = self.dictionary.settings.repair_after;
            let since = |fake: &FakeNode| self.now.since(fake.silent_since.max(self.elected_at));
            let waits =
                self.nodes.values().any(|it| !it.up && it.has_memory() && since(it) < repair_after + SUSPECT_AFTER);
            quiet = if self.applied == before && !waits && !self.has_waiting_node() { quiet + 1 } else { 0 };
            if quiet >= 30 {
                return;
            }
        }
        panic!("the mesh does not settle: {:?}", self.events.iter().rev().take(5).collect::<Vec<_>>());
    }

    /// Whether a node that has failed still waits to head ranges.
    pub fn has_waiting_node(&self) -> bool {
        let leader = self.nodes[&self.commander].machine.leader.as_ref();
        leader.is_some_and(|leader| leader.liveness.fitness.nodes().any(|(_, node)| node.head == Fitness::OnProbation))
    }

    pub fn run(&mut self, span: Duration) {
        let until = self.now + span;
        while self.now < until {
            self.beat();
        }
    }

    /// Runs one heartbeat interval of 100 ms: the failure detector, the stores and the timers.
    pub fn beat(&mut self) {
        let end = self.now + Duration::from_millis(100);
        self.detect_failures();
        self.report_cuts();
        if !self.mute_stores {
            self.report_from_stores();
        }
        self.drain();
        while let Some((at, node)) = self.next_timer().filter(|(at, _)| *at <= end && self.inputs_left != Some(0)) {
            self.now = self.now.max(at);
            self.queue.push_back((node, Input::Timer));
            self.drain();
        }
        self.now = end;
    }

    fn next_timer(&self) -> Option<(Instant, NodeId)> {
        let up = self.nodes.iter().filter(|(_, fake)| fake.up);
        up.filter_map(|(node, fake)| Some((fake.machine.deadline()?, *node))).min()
    }

    /// Delivers the failure detector's reports to the commander.
    fn detect_failures(&mut self) {
        let settings = self.dictionary.settings.clone();
        for member in self.dictionary.clone().roster.values() {
            let node = member.node.id;
            let Some(fake) = self.nodes.get(&node) else { continue };
            let (incarnation, listed) = (fake.incarnation, member.node.incarnation);
            if fake.up {
                if self.reported.insert((node, incarnation, "alive")) {
                    self.queue.push_back((self.commander, Input::Alive { node, incarnation, ailing: Vec::new() }));
                }
                continue;
            }
            let silent = self.now.since(fake.silent_since.max(self.elected_at));
            if silent >= SUSPECT_AFTER && self.reported.insert((node, listed, "suspect")) {
                let evidence = "no heartbeat; probe unanswered".into();
                let gone = fake.killed;
                self.queue.push_back((
                    self.commander,
                    Input::Suspect { node, incarnation: listed, evidence, gone, heard: false },
                ));
            }
            let give_up = settings.give_up_after().map(|span| settings.timing.for_grantor(span));
            if give_up.is_some_and(|span| silent >= span) && self.reported.insert((node, listed, "expired")) {
                let expired = Input::Expired { node, incarnation: listed, silent_for: silent };
                self.queue.push_back((self.commander, expired));
            }
        }
    }

    /// Reports the partitions between nodes that share a chain.
    fn report_cuts(&mut self) {
        for (one, other) in self.cut.clone() {
            let (by, about) = (NodeId(one), NodeId(other));
            let both = |chain: &Chain| [by, about].iter().all(|node| chain.holders.iter().any(|h| h.node == *node));
            let up = self.nodes[&by].up && self.nodes[&about].up;
            if up && self.dictionary.chains.iter().any(|chain| both(chain)) {
                self.queue.push_back((self.commander, Input::Apart { by, about, lasting: true }));
            }
        }
    }

    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.cut.contains(&(one.0.min(other.0), one.0.max(other.0)))
    }

    /// Delivers the reports that stores repeat every heartbeat.
    fn report_from_stores(&mut self) {
        for (node, fake) in self.nodes.iter().filter(|(_, fake)| fake.up) {
            let parked = fake.parked.iter().filter(|(range, epoch)| self.dictionary.chain(**range).epoch == **epoch);
            self.queue.extend(parked.map(|(range, epoch)| (*node, Input::Parked { range: *range, epoch: *epoch })));
        }
        self.sealed().into_iter().for_each(|(node, shard)| self.report_seal(node, shard));
        let mut copies = self.copies_per_beat;
        for (range, chain) in self.dictionary.clone().shard_chains() {
            self.catch_up(range.first_range(), chain, &mut copies);
        }
    }

    /// Copies the range from the last serving replica to the joiner, and reports the joiner as caught up. Each new copy decrements
    /// `copies`, the budget for this heartbeat.
    fn catch_up(&mut self, range: RangeId, chain: &Chain, copies: &mut usize) {
        let Some(joiner) = chain.holders.last().filter(|replica| replica.state == ReplicaState::Loading) else {
            return;
        };
        let Some(source) = chain.serving().last() else { return };
        let node = source.node;
        let Some(fake) = self.nodes.get(&node).filter(|fake| fake.up) else { return };
        let is_source = fake.incarnation == source.incarnation;
        let there = |fake: &&FakeNode| fake.up && fake.incarnation == joiner.incarnation;
        if !is_source || self.is_cut(node, joiner.node) || self.nodes.get(&joiner.node).filter(there).is_none() {
            return;
        }
        assert_eq!(fake.data.get(&range), Some(&chain.generation), "a source without data");
        let data = &mut self.nodes.get_mut(&joiner.node).expect("just seen").data;
        if self.dictionary.shard_with(range).ranges().iter().any(|range| data.get(range) != Some(&chain.generation)) {
            let Some(left) = copies.checked_sub(1) else { return };
            *copies = left;
            data.extend(self.dictionary.shard_with(range).ranges().iter().map(|range| (*range, chain.generation)));
        }
        let epoch = chain.epoch;
        let (joiner, incarnation) = (joiner.node, joiner.incarnation);
        self.queue.push_back((node, Input::CaughtUp { range, epoch, joiner, incarnation, bytes: self.range_bytes }));
    }

    fn drain(&mut self) {
        while self.inputs_left != Some(0)
            && let Some((node, input)) = self.queue.pop_front()
        {
            self.inputs_left = self.inputs_left.map(|left| left - 1);
            let now = Now { instant: self.now, wall_ms: 0 };
            let Some(fake) = self.nodes.get_mut(&node).filter(|fake| fake.up) else { continue };
            let mut effects = Vec::new();
            fake.machine.step(now, input, &mut effects);
            effects.into_iter().for_each(|effect| self.perform(node, effect));
        }
    }

    fn perform(&mut self, node: NodeId, effect: Effect) {
        let incarnation = self.nodes[&node].incarnation;
        match effect {
            Effect::Send { to, message } => {
                self.queue.push_back((to, Input::Peer { from: node, incarnation, message }));
            }
            Effect::SendToCommander { to, message } => {
                self.queue.push_back((to, Input::ForCommander { from: node, incarnation, message }));
            }
            Effect::Propose { request, proposal } => {
                let outcome = if node != self.commander {
                    Proposed::NotCommander
                } else if self.unknown > 0 {
                    self.unknown -= 1;
                    if self.unknown.is_multiple_of(2) {
                        self.commit(&proposal);
                    }
                    Proposed::Unknown
                } else {
                    Proposed::Applied(self.commit(&proposal))
                };
                self.queue.push_back((node, Input::Proposed { request, outcome }));
            }
            Effect::TakeOver(_) => {}
            Effect::StepDown { to } => self.stepped_down.push((node, to)),
            Effect::Answer { connection, answer } => {
                if matches!(answer, JoinAnswer::Admitted { .. }) && self.nodes.contains_key(&NodeId(connection)) {
                    self.adopt(NodeId(connection));
                }
                self.answers.insert(connection, answer);
            }
            Effect::Ordered { id, result } => {
                self.ordered.insert(id, result.map_err(|why| why.to_string()));
            }
            Effect::Park { range, epoch } => self.park(node, range, epoch),
            Effect::Seal { shard, epoch } => self.seal(node, shard, epoch),
            Effect::SendShards { to, message } => {
                self.queue.push_back((to, Input::Shards { from: node, incarnation, message }));
            }
            Effect::Vouch { id, ranges } => self.vouch(node, id, &ranges),
            Effect::Note(event) => self.notes.push(event.text),
            // These tests compare no replicas, and no node offers a copy.
            Effect::Count { .. } | Effect::Verified { .. } => {}
            Effect::Recollect { id, ranges } => {
                let copies = ranges.into_iter().map(|(range, _)| (range, None)).collect();
                self.queue.push_back((node, Input::Recollected { id, copies, health: Default::default() }));
            }
            Effect::Moves { done, left } => self.moves.push((done, left)),
            Effect::Forecast(forecast) => self.forecast = forecast.as_deref().cloned().unwrap_or_default(),
            Effect::BeginAgain(_) => self.nodes.get_mut(&node).expect("the node exists").must_restart = true,
        }
    }

    pub fn park(&mut self, node: NodeId, range: RangeId, epoch: Epoch) {
        let chain = self.dictionary.chain(range).clone();
        let incarnation = self.nodes[&node].incarnation;
        let heads = chain.head().is_some_and(|head| head.node == node && head.incarnation == incarnation);
        if heads && chain.epoch == epoch && !self.never_park {
            self.nodes.get_mut(&node).expect("the node exists").parked.insert(range, epoch);
            self.queue.push_back((node, Input::Parked { range, epoch }));
        }
    }

    pub fn seal(&mut self, node: NodeId, shard: ShardId, epoch: Epoch) {
        let chain = self.dictionary.chain_of(shard);
        let fake = self.nodes.get_mut(&node).expect("the node exists");
        let heads = chain.head().is_some_and(|head| head.node == node && head.incarnation == fake.incarnation);
        if heads && chain.epoch == epoch {
            assert!(self.dictionary.has_shard(shard), "a seal names a shard by its id");
            fake.sealed.insert(shard, epoch);
            self.report_seal(node, shard);
        }
    }

    fn report_seal(&mut self, node: NodeId, shard: ShardId) {
        let chain = self.dictionary.chain_of(shard);
        let is_up = |replica: &Replica| {
            self.nodes.get(&replica.node).is_some_and(|fake| fake.up && fake.incarnation == replica.incarnation)
        };
        if chain.holders.iter().all(is_up) && !self.slow_seals.contains(&shard.first_range()) {
            let seal = Stamp { epoch: chain.epoch, sequence: Sequence(7) };
            self.queue.push_back((node, Input::Sealed { shard, seal }));
        }
    }

    /// The shards that take no writes because of a seal, each with its head.
    pub fn sealed(&self) -> Vec<(NodeId, ShardId)> {
        let up = self.nodes.iter().filter(|(_, fake)| fake.up);
        let seals = up.flat_map(|(node, fake)| fake.sealed.iter().map(|(shard, epoch)| (*node, *shard, *epoch)));
        let current = seals.filter(|(_, shard, epoch)| self.dictionary.chain_of(*shard).epoch == *epoch);
        current.map(|(node, shard, _)| (node, shard)).collect()
    }

    fn vouch(&mut self, node: NodeId, id: u64, ranges: &[(RangeId, Epoch)]) {
        if self.mute_stores {
            return;
        }
        let incarnation = self.nodes[&node].incarnation;
        let serves = |(range, epoch): &(RangeId, Epoch)| {
            let chain = self.dictionary.chain(*range);
            let serves = chain.replica(node, incarnation).is_some_and(|replica| replica.state.serves());
            (chain.epoch == *epoch && serves).then_some(*range)
        };
        // Reply as two stores would, each for half of the ranges.
        let (even, odd): (Vec<RangeId>, Vec<RangeId>) =
            ranges.iter().filter_map(serves).partition(|range| range.0 % 2 == 0);
        self.queue.push_back((node, Input::Vouched { id, ranges: even }));
        self.queue.push_back((node, Input::Vouched { id, ranges: odd }));
    }

    pub fn apply(&mut self, command: &Command) -> Applied {
        self.commit(&command.clone().into())
    }

    fn commit(&mut self, proposal: &Proposal) -> Applied {
        let mut dictionary = (*self.dictionary).clone();
        let before = Arc::clone(&self.dictionary);
        let (applied, events) = dictionary.apply_proposal(proposal);
        if matches!(applied, Applied::Changed(_)) {
            self.applied += 1;
            let entry = LogEntry { wall_ms: None, observations: Vec::new(), proposal: Some(proposal.clone()) };
            self.bytes += log_entry::encode(entry).len();
            self.events.extend(events);
            self.dictionary = Arc::new(dictionary);
            match proposal {
                Proposal::Regroup(regroup) => self.on_regroup(regroup, &before),
                _ => self.begin_generations(&before),
            }
            self.check();
            if matches!(proposal.command(), Some(Command::SetChains(_))) {
                let waits = |(range, epoch): &(&RangeId, &Epoch)| {
                    before.chain(**range).epoch == **epoch && self.dictionary.chain(**range).epoch == **epoch
                };
                let up = self.nodes.values().filter(|fake| fake.up);
                self.passed_over += up.flat_map(|fake| &fake.parked).filter(waits).count();
            }
            self.adopt_all();
        }
        applied
    }

    /// Checks that the parents were sealed, and gives their copies the generation of the children.
    fn on_regroup(&mut self, regroup: &Regroup, before: &Dictionary) {
        for (shard, seal) in &regroup.parents {
            let head = &self.nodes[&before.chain_of(*shard).holders[0].node];
            let has_restarted = head.incarnation != before.chain_of(*shard).holders[0].incarnation;
            assert!(has_restarted || head.sealed.get(shard) == Some(&seal.epoch), "shard {shard} is not sealed");
        }
        for range in regroup.children.concat() {
            let copies = self.nodes.values_mut().filter_map(|fake| fake.data.get_mut(&range));
            for generation in copies.filter(|generation| **generation == before.chain(range).generation) {
                *generation = self.dictionary.chain(range).generation;
            }
        }
        self.regroups.push(regroup.clone());
    }

    /// Gives the first replica of each recreated range its data: the copy that it kept, or an empty one. All replicas of a new range are empty.
    fn begin_generations(&mut self, before: &Dictionary) {
        for (range, chain) in self.dictionary.clone().ranges() {
            let old = before.chains.get(usize::from(range.0)).map(|chain| chain.generation);
            if Some(chain.generation) == old {
                continue;
            }
            for (node, fake) in &mut self.nodes {
                let kept = fake.data.remove(&range);
                if *node == chain.holders[0].node || old.is_none() && chain.serving().any(|it| it.node == *node) {
                    assert!(chain.revived.is_none() || kept == old, "revived from a copy that is not there");
                    fake.data.insert(range, chain.generation);
                }
            }
        }
    }

    /// Asserts that every live serving replica has the data.
    fn check(&self) {
        for (range, chain) in self.dictionary.ranges() {
            for replica in chain.serving() {
                let fake =
                    self.nodes.get(&replica.node).filter(|fake| fake.up && fake.incarnation == replica.incarnation);
                let has = fake.is_none_or(|fake| fake.data.get(&range) == Some(&chain.generation));
                assert!(has, "range {range}: {replica:?} serves without data: {chain:?}");
            }
        }
    }

    fn adopt_all(&mut self) {
        let on_roster = |node: &&NodeId| self.dictionary.roster.contains_key(node);
        let nodes: Vec<NodeId> = self.nodes.keys().filter(on_roster).copied().collect();
        nodes.into_iter().for_each(|node| self.adopt(node));
    }

    fn adopt(&mut self, node: NodeId) {
        let seats =
            Membership { voters: self.dictionary.roster.keys().copied().take(5).collect(), ..Membership::default() };
        let published = Arc::new(Published {
            dictionary: Arc::clone(&self.dictionary),
            term: self.term,
            commander: Some(self.commander),
            commanding: node == self.commander,
            seats,
        });
        let adoption = Adoption { published, promises: BTreeMap::new() };
        self.queue.push_back((node, Input::Adopt(Arc::new(adoption))));
    }

    // Accessors and assertions that the tests use.

    pub fn headed(&self, id: u64) -> usize {
        self.dictionary.replica_counts(NodeId(id)).headed
    }

    pub fn held(&self, id: u64) -> usize {
        self.dictionary.replica_counts(NodeId(id)).held
    }

    /// The number of ranges that were recreated at least once.
    pub fn lost(&self) -> usize {
        self.dictionary.chains.iter().filter(|chain| chain.generation > Generation(1)).count()
    }

    /// Asserts that every range is fully replicated and served, that no move is in progress, and that each node has its share.
    pub fn assert_balanced(&self, ids: &[u64]) {
        self.assert_replicas_balanced(ids);
        let share = usize::from(RANGES) / ids.len();
        for id in ids {
            let headed = self.headed(*id);
            assert!(headed.abs_diff(share) <= 1, "n{id} heads {headed} of {share}");
        }
    }

    /// The same, whichever replicas are the heads.
    pub fn assert_replicas_balanced(&self, ids: &[u64]) {
        let factor = usize::from(self.dictionary.settings.factor).min(ids.len());
        for (range, chain) in self.dictionary.ranges() {
            assert_eq!(chain.holders.len(), factor, "range {range}: {chain:?}");
            assert!(chain.holders.iter().all(|replica| replica.state == ReplicaState::Serving), "{chain:?}");
        }
        assert_eq!(self.dictionary.unserved_count(), 0);
        let share = usize::from(RANGES) / ids.len();
        for id in ids {
            let held = self.held(*id);
            assert!(held.abs_diff(share * factor) <= factor, "n{id} holds {held} of {}", share * factor);
        }
    }
}
