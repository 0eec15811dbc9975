//! A mesh of `Election` state machines on simulated disks and links. Safety invariants are asserted at every step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::election::{Config, Effect, Election, Input, Proposed, founding_save};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_messages::election::{ElectionMessage, JournalWrite, MessageKind, Recovered};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{Addresses, Applied, Cause, Command, MemberState, MeshSettings, NodeDescriptor, Role};
use keyval_types::Machine;
use keyval_types::{Incarnation, Instant, MeshId, NodeId, Now, Timing, Version};

pub const MS: u64 = 1_000_000;

/// One simulated node, with its `Election` state machine, disk and clock.
pub struct Node {
    pub machine: Option<Election>,
    pub disk: Recovered,
    /// The writes that are requested but not durable yet.
    queue: VecDeque<JournalWrite>,
    pub role: Role,
    pub incarnation: u64,
    /// The longest time that a disk sync takes, in milliseconds.
    pub disk_ms: u64,
    /// Whether every sync takes that long, and waits for the one before it.
    pub is_disk_steady: bool,
    /// When the last sync of a steady disk starts.
    sync_start: u64,
    /// By how many parts per million the clock runs too fast.
    pub drift: i64,
    offset: u64,
    paused: bool,
    backlog: VecDeque<Input>,
    pub published: Option<Arc<Published>>,
    pub ended: Option<String>,
    pub notes: Vec<Event>,
    /// How many vote requests the node has sent, not counting pre-votes.
    pub vote_requests: u64,
}

enum SimEvent {
    Wake(NodeId, u64),
    Message { from: NodeId, to: NodeId, incarnation: u64, message: ElectionMessage },
    Synced(NodeId, u64, u64),
}

struct Scheduled(u64, u64, SimEvent);

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.0, self.1).cmp(&(other.0, other.1))
    }
}

type Filter = Box<dyn FnMut(NodeId, NodeId, &ElectionMessage) -> bool>;

/// The simulated mesh: its nodes, its network, its event queue and the records of its checkers.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    pub now: u64,
    pub rng: ChaCha8Rng,
    queue: BinaryHeap<Reverse<Scheduled>>,
    count: u64,
    /// The directed links that drop all messages.
    pub cuts: BTreeSet<(NodeId, NodeId)>,
    /// How many of every thousand messages are lost.
    pub loss: u32,
    pub latency_us: u64,
    /// The results of proposals, by node and request id. `confirmed` and `again` hold the leadership checks that succeeded and
    /// failed.
    pub outcomes: BTreeMap<(NodeId, u64), Proposed>,
    pub confirmed: BTreeMap<(NodeId, u64), Version>,
    pub again: BTreeSet<(NodeId, u64)>,
    /// For each request to confirm leadership: the newest dictionary version, and the newest term with a commander, that any node
    /// had when the request was made.
    requested: BTreeMap<(NodeId, u64), (Version, u64)>,
    next_request: u64,
    /// The commander of each term.
    pub commanders: BTreeMap<u64, NodeId>,
    agreed: BTreeMap<Version, Arc<Dictionary>>,
    terms: BTreeMap<NodeId, u64>,
    /// Sees each message before it is delivered, and drops it by returning false.
    pub filter: Filter,
    pub sent: u64,
    seed: u64,
    pub wakes: u64,
    pub settings: MeshSettings,
    /// Turns off the checks of published state and confirmations, for tests that inject forged messages.
    pub has_forged_messages: bool,
}

pub fn id(node: u64) -> NodeId {
    NodeId(node)
}

pub fn candidate(node: u64, incarnation: u64, role: Role) -> NodeDescriptor {
    NodeDescriptor {
        id: id(node),
        incarnation: Incarnation(incarnation),
        name: format!("n{node}"),
        addresses: Addresses { peer: format!("n{node}:16234"), ..Addresses::default() },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role,
        archives: false,
        shares: false,
    }
}

impl Cluster {
    /// A mesh that has only its founder, node 1.
    pub fn new(seed: u64) -> Self {
        Self::with_settings(seed, MeshSettings { ranges: 16, ..MeshSettings::default() })
    }

    pub fn with_settings(seed: u64, settings: MeshSettings) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            now: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            queue: BinaryHeap::new(),
            count: 0,
            cuts: BTreeSet::new(),
            loss: 0,
            latency_us: 1_000,
            outcomes: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            again: BTreeSet::new(),
            requested: BTreeMap::new(),
            next_request: 0,
            commanders: BTreeMap::new(),
            agreed: BTreeMap::new(),
            terms: BTreeMap::new(),
            filter: Box::new(|_, _, _| true),
            sent: 0,
            seed,
            wakes: 0,
            settings: settings.clone(),
            has_forged_messages: false,
        };
        let dictionary = Dictionary::bootstrap(MeshId(1), settings, candidate(1, 1, Role::Drone));
        cluster.add(1, Role::Drone);
        let mut disk = Recovered::default();
        disk.apply(&founding_save(&dictionary));
        cluster.node(1).disk = disk;
        cluster.boot(1);
        cluster
    }

    /// A mesh of `nodes` admitted drones, of which up to five vote.
    pub fn of(seed: u64, nodes: u64) -> Self {
        Self::new(seed).grown(nodes)
    }

    /// A mesh of `voters` drones that all vote. The number must be odd.
    pub fn of_voters(seed: u64, voters: u8) -> Self {
        Self::with_settings(seed, MeshSettings { ranges: 16, voters, ..MeshSettings::default() }).grown(voters.into())
    }

    fn grown(self, nodes: u64) -> Self {
        let mut cluster = self;
        for node in 2..=nodes {
            cluster.join(node, Role::Drone);
        }
        let most = nodes.min(cluster.settings.voters.into());
        let voters = if nodes == 2 { 2 } else { most - (most + 1) % 2 };
        cluster.wait("all voters vote", |cluster| {
            cluster.commander().is_some_and(|commander| {
                let seats = &cluster.published(commander).seats;
                seats.voters.len() == voters as usize
                    && seats.outgoing.is_empty()
                    && seats.learners.len() == (nodes - voters) as usize
            })
        });
        cluster.run(500);
        cluster
    }

    pub fn node(&mut self, node: u64) -> &mut Node {
        self.nodes.get_mut(&id(node)).expect("a node of this cluster")
    }

    pub fn add(&mut self, node: u64, role: Role) {
        let offset = self.rng.gen_range(1..1_000_000) * MS;
        self.nodes.insert(
            id(node),
            Node {
                machine: None,
                disk: Recovered::default(),
                queue: VecDeque::new(),
                role,
                incarnation: 0,
                disk_ms: 1,
                is_disk_steady: false,
                sync_start: 0,
                drift: 0,
                offset,
                paused: false,
                backlog: VecDeque::new(),
                published: None,
                ended: None,
                notes: Vec::new(),
                vote_requests: 0,
            },
        );
    }

    /// Starts a node's process from the contents of its disk.
    pub fn boot(&mut self, node: u64) {
        let seed = self.seed * 1_000 + node * 10;
        let now = self.local(id(node));
        let (timing, voters) = (Timing::default(), self.settings.voters);
        let state = self.node(node);
        assert!(state.machine.is_none());
        state.incarnation += 1;
        let config = Config {
            me: id(node),
            incarnation: Incarnation(state.incarnation),
            role: state.role,
            timing,
            voters,
            seed: seed + state.incarnation,
        };
        state.machine = Some(Election::new(config, state.disk.clone(), now));
        // The node's dictionary version may go back across a restart. That is safe, since the new incarnation holds no leases and
        // serves nothing yet.
        (state.ended, state.published) = (None, None);
        self.step(id(node), Input::Timer);
    }

    /// Kills a node's process. A random prefix of its unsynced writes survives, and the rest is lost.
    pub fn crash(&mut self, node: u64) {
        let surviving = self.rng.gen_range(0..4);
        let state = self.node(node);
        state.machine = None;
        state.paused = false;
        state.backlog.clear();
        for _ in 0..surviving {
            let Some(save) = state.queue.pop_front() else { break };
            state.disk.apply(&save);
        }
        state.queue.clear();
    }

    pub fn pause(&mut self, node: u64) {
        self.node(node).paused = true;
    }

    pub fn resume(&mut self, node: u64) {
        self.node(node).paused = false;
        let backlog = std::mem::take(&mut self.node(node).backlog);
        for input in backlog {
            self.step(id(node), input);
        }
        self.step(id(node), Input::Timer);
    }

    pub fn cut(&mut self, a: u64, b: u64) {
        self.cuts.insert((id(a), id(b)));
        self.cuts.insert((id(b), id(a)));
    }

    /// Drops all messages between the nodes in `side` and the other nodes.
    pub fn partition(&mut self, side: &[u64]) {
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|node| !side.contains(&node.0)).collect();
        for inside in side {
            for outside in &others {
                self.cut(*inside, outside.0);
            }
        }
    }

    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    pub fn set_reachable(&mut self, node: u64, reachable: &[u64]) {
        self.step(id(node), Input::Hears(reachable.iter().map(|node| id(*node)).collect()));
    }

    pub fn timing(&self) -> Timing {
        self.settings.timing
    }

    pub fn local(&self, node: NodeId) -> Now {
        let state = &self.nodes[&node];
        let passed = i128::from(self.now) * (1_000_000 + i128::from(state.drift)) / 1_000_000;
        Now { instant: Instant(state.offset + passed as u64), wall_ms: 0 }
    }

    fn global(&self, node: NodeId, instant: Instant) -> u64 {
        let state = &self.nodes[&node];
        let passed = i128::from(instant.0.saturating_sub(state.offset)) * 1_000_000;
        (passed / (1_000_000 + i128::from(state.drift))) as u64 + 1
    }

    fn schedule(&mut self, at: u64, what: SimEvent) {
        self.count += 1;
        self.queue.push(Reverse(Scheduled(at.max(self.now), self.count, what)));
    }

    /// Passes an input to a node's state machine, and performs the effects.
    pub fn step(&mut self, node: NodeId, input: Input) {
        let now = self.local(node);
        let state = self.nodes.get_mut(&node).expect("a node of this cluster");
        let Some(machine) = &mut state.machine else { return };
        if state.paused {
            state.backlog.push_back(input);
            return;
        }
        let mut effects = Vec::new();
        let applied_before = machine.storage().applied().index;
        machine.step(now, input, &mut effects);
        let applied = machine.storage().applied().index;
        let has_applied_entry = applied > applied_before && !machine.writes.is_saving_snapshot();
        let (deadline, incarnation) = (machine.deadline(), state.incarnation);
        if has_applied_entry && !self.has_forged_messages {
            // A committed entry need not be durable here. `publish` checks that it is never lost.
            let last_durable = |state: &Node| {
                let snapshot = state.disk.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
                state.disk.entries.last().map_or(snapshot, |entry| entry.index)
            };
            let is_durable = self.nodes.values().any(|state| last_durable(state) >= applied);
            assert!(is_durable, "{node:?} applied {applied}, which is on no disk");
        }
        if let Some(deadline) = deadline {
            let at = self.global(node, deadline);
            self.schedule(at, SimEvent::Wake(node, incarnation));
        }
        for effect in effects {
            self.perform(node, effect);
        }
    }

    fn perform(&mut self, node: NodeId, effect: Effect) {
        match effect {
            Effect::Persist(save) => self.persist(node, save),
            Effect::Send { to, message } => self.send(node, to, message),
            Effect::Publish(published) => self.publish(node, published),
            Effect::Proposed { request, outcome } => {
                let before = self.outcomes.insert((node, request), outcome);
                assert!(before.is_none(), "answered twice: {before:?}");
            }
            Effect::Confirmed { ask, version, term } => {
                let commander = self.commanders.get(&term.0);
                assert!(
                    self.has_forged_messages || commander == Some(&node),
                    "confirmed by a node that is not the commander"
                );
                let (known, commanded) = self.requested[&(node, ask)];
                assert!(
                    self.has_forged_messages || version >= known && term.0 >= commanded,
                    "confirmed by a round that started before the request"
                );
                self.confirmed.insert((node, ask), version);
            }
            Effect::Again { ask } => {
                self.again.insert((node, ask));
            }
            Effect::Note(event) => self.nodes.get_mut(&node).unwrap().notes.push(event),
            Effect::SendObservations { .. } | Effect::History { .. } => {}
            Effect::End(reason) | Effect::Removed(reason) => {
                self.crash(node.0);
                self.node(node.0).ended = Some(reason);
            }
        }
    }

    fn persist(&mut self, node: NodeId, save: JournalWrite) {
        let longest = self.nodes[&node].disk_ms * 1_000;
        let mut end = self.now + self.rng.gen_range(longest / 4..=longest) * 1_000;
        let state = self.nodes.get_mut(&node).unwrap();
        if state.is_disk_steady {
            if state.sync_start < self.now {
                state.sync_start = self.now.max(state.sync_start + state.disk_ms * MS);
            }
            end = state.sync_start + state.disk_ms * MS;
        }
        let (number, incarnation) = (save.number, state.incarnation);
        state.queue.push_back(save);
        self.schedule(end, SimEvent::Synced(node, incarnation, number));
    }

    /// Asserts that a message depends only on durable state, then schedules its delivery unless it is lost.
    fn send(&mut self, node: NodeId, to: NodeId, message: ElectionMessage) {
        let disk = &self.nodes[&node].disk;
        let preliminary = matches!(message.kind, MessageKind::RequestPreVote | MessageKind::RequestPreVoteResponse);
        assert!(preliminary || message.term <= disk.hard.term, "sent a term that is not durable: {message:?}");
        if message.kind == MessageKind::RequestVoteResponse && !message.reject {
            assert!(disk.hard.term > message.term || disk.hard.vote == Some(to), "sent a vote that is not durable");
        }
        if message.kind == MessageKind::AppendResponse && !message.reject && message.term == disk.hard.term {
            let snapshot = disk.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
            let last = disk.entries.last().map_or(snapshot, |entry| entry.index);
            assert!(message.index <= last, "acknowledged entries that are not durable");
        }
        if message.kind == MessageKind::RequestVote {
            self.node(node.0).vote_requests += 1;
        }
        self.sent += 1;
        let lost = self.cuts.contains(&(node, to)) || self.rng.gen_range(0..1_000) < self.loss;
        if lost || !self.nodes.contains_key(&to) || !(self.filter)(node, to, &message) {
            return;
        }
        let took = self.rng.gen_range(self.latency_us / 4..=self.latency_us) * 1_000;
        let incarnation = self.nodes[&to].incarnation;
        self.schedule(self.now + took, SimEvent::Message { from: node, to, incarnation, message });
    }

    fn publish(&mut self, node: NodeId, published: Arc<Published>) {
        let state = self.nodes.get_mut(&node).unwrap();
        if self.has_forged_messages {
            state.published = Some(published);
            return;
        }
        let durable = state.disk.hard.term;
        assert!(published.term <= durable, "published a term that is not durable");
        let newest = self.terms.entry(node).or_default();
        assert!(published.term.0 >= *newest, "{node:?}: the term fell from {newest} to {}", published.term);
        *newest = published.term.0;
        if let Some(before) = &state.published {
            assert!(published.dictionary.version >= before.dictionary.version, "{node:?}: the version fell");
        }
        if published.commanding {
            assert_eq!(published.commander, Some(node));
            let other = self.commanders.insert(published.term.0, node);
            assert!(other.is_none_or(|other| other == node), "two commanders in term {}", published.term);
        }
        let version = published.dictionary.version;
        let agreed = self.agreed.entry(version).or_insert_with(|| Arc::clone(&published.dictionary));
        assert_eq!(**agreed, *published.dictionary, "two dictionaries of version {version}");
        state.published = Some(published);
    }

    fn dispatch(&mut self, what: SimEvent) {
        match what {
            SimEvent::Wake(node, incarnation) => {
                let due = self.nodes[&node].machine.as_ref().and_then(Machine::deadline);
                let now = self.local(node).instant;
                if self.nodes[&node].incarnation == incarnation && due.is_some_and(|due| due <= now) {
                    self.wakes += 1;
                    self.step(node, Input::Timer);
                }
            }
            SimEvent::Message { from, to, incarnation, message } => {
                if self.nodes[&to].incarnation == incarnation && !self.cuts.contains(&(from, to)) {
                    self.step(to, Input::Peer { from, message });
                }
            }
            SimEvent::Synced(node, incarnation, number) => {
                let state = self.nodes.get_mut(&node).unwrap();
                if state.incarnation != incarnation || state.machine.is_none() {
                    return;
                }
                while state.queue.front().is_some_and(|save| save.number <= number) {
                    let save = state.queue.pop_front().unwrap();
                    state.disk.apply(&save);
                }
                self.step(node, Input::Persisted(number));
            }
        }
    }

    /// Advances the simulation by `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        let end = self.now + ms * MS;
        while let Some(Reverse(Scheduled(at, ..))) = self.queue.peek() {
            if *at > end {
                break;
            }
            self.tick();
        }
        self.now = end;
    }

    fn tick(&mut self) {
        if let Some(Reverse(Scheduled(at, _, what))) = self.queue.pop() {
            self.now = at;
            self.dispatch(what);
        }
    }

    /// Runs until the condition holds, and returns how many milliseconds that took. Panics after `ms`.
    pub fn wait_for(&mut self, ms: u64, what: &str, holds: impl Fn(&Self) -> bool) -> u64 {
        let begun = self.now;
        while !holds(self) {
            assert!(
                self.now - begun <= ms * MS && !self.queue.is_empty(),
                "timed out waiting for: {what}\n{}",
                self.describe()
            );
            self.tick();
        }
        (self.now - begun) / MS
    }

    pub fn wait(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> u64 {
        self.wait_for(60_000, what, holds)
    }

    pub fn describe(&self) -> String {
        let line = |(node, state): (&NodeId, &Node)| {
            let published = state.published.as_ref().map(|p| {
                let members = p.dictionary.roster.keys().collect::<Vec<_>>();
                format!(
                    "term {} commander {:?} commanding {} version {} roster {members:?} {:?}",
                    p.term, p.commander, p.commanding, p.dictionary.version, p.seats
                )
            });
            format!("{node:?} up {} paused {} {published:?} {:?}", state.machine.is_some(), state.paused, state.ended)
        };
        self.nodes.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    pub fn published(&self, node: u64) -> &Published {
        self.nodes[&id(node)].published.as_ref().expect("something published")
    }

    /// The running node that is the commander of the newest term.
    pub fn commander(&self) -> Option<u64> {
        let commands = |(node, state): (&NodeId, &Node)| {
            let running = state.machine.is_some() && !state.paused;
            let published = state.published.as_ref().filter(|published| running && published.commanding)?;
            Some((published.term, node.0))
        };
        self.nodes.iter().filter_map(commands).max().map(|(_, node)| node)
    }

    pub fn wait_commander(&mut self) -> u64 {
        self.wait("a commander", |cluster| cluster.commander().is_some());
        self.commander().unwrap()
    }

    pub fn term(&self) -> u64 {
        self.nodes.values().filter_map(|state| state.published.as_ref()).map(|p| p.term.0).max().unwrap_or(0)
    }

    /// Proposes a command at a node, and returns the request id.
    pub fn propose(&mut self, node: u64, command: Command) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.step(id(node), Input::Propose { request, proposal: command.into() });
        request
    }

    pub fn confirm(&mut self, node: u64) -> u64 {
        self.next_request += 1;
        let ask = self.next_request;
        let known = self.agreed.keys().next_back().copied().unwrap_or(Version(0));
        let commanded = self.commanders.keys().next_back().copied().unwrap_or(0);
        self.requested.insert((id(node), ask), (known, commanded));
        self.step(id(node), Input::Confirm { ask });
        ask
    }

    pub fn outcome(&self, node: u64, request: u64) -> Option<&Proposed> {
        self.outcomes.get(&(id(node), request))
    }

    /// Proposes a command at the current commander, retrying until it is applied.
    pub fn commit(&mut self, command: &Command) -> Version {
        for _ in 0..20 {
            let commander = self.wait_commander();
            let request = self.propose(commander, command.clone());
            let started = self.now;
            self.wait("an outcome", |cluster| {
                cluster.outcome(commander, request).is_some()
                    || cluster.nodes[&id(commander)].machine.is_none()
                    || cluster.now > started + 5_000 * MS
            });
            match self.outcome(commander, request) {
                Some(Proposed::Applied(Applied::Changed(version))) => return *version,
                Some(Proposed::Applied(Applied::Nothing(_))) => return self.published(commander).dictionary.version,
                _ => self.run(50),
            }
        }
        panic!("never committed: {command:?}\n{}", self.describe());
    }

    /// Commits a dictionary change that differs on every call, and returns the new version.
    pub fn change(&mut self) -> Version {
        let command = self.some_command();
        self.commit(&command)
    }

    pub fn some_command(&mut self) -> Command {
        self.next_request += 1;
        let mut candidate = candidate(1, 1, Role::Drone);
        candidate.zone = format!("z{}", self.next_request);
        Command::Admit(candidate)
    }

    pub fn join(&mut self, node: u64, role: Role) {
        self.add(node, role);
        self.boot(node);
        self.commit(&Command::Admit(candidate(node, 1, role)));
        self.commit(&Command::Stand {
            node: id(node),
            incarnation: Incarnation(1),
            standing: MemberState::Up,
            evidence: "heard".into(),
        });
    }

    /// Commits the commands that result when an operator drops a node.
    pub fn drop(&mut self, node: u64) {
        let incarnation = Incarnation(1);
        self.commit(&Command::Bury { node: id(node), incarnation, cause: Cause::Dropped(id(node)) });
        self.commit(&Command::Remove { node: id(node), cause: Cause::Dropped(id(node)) });
    }

    pub fn has_logged(&self, node: u64, kind: EventKind, text: &str) -> bool {
        self.nodes[&id(node)].notes.iter().any(|event| event.kind == kind && event.text.contains(text))
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, state)| state.machine.is_some()).map(|(node, _)| node.0).collect()
    }

    /// The failure timeout in milliseconds.
    pub fn failure_timeout_ms(&self) -> u64 {
        self.timing().failure_timeout.as_millis() as u64
    }
}
