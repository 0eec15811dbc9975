//! Heartbeats, leases and failure detection.
//!
//! Every T/5, where T is the failure timeout, a node sends one heartbeat to the commander and to each node that shares a chain with it.
//! The commander sends one to every node. A heartbeat also requests all leases between the two nodes, and one grant answers for
//! all their ranges. `lease_holder` and `grantor` implement the two sides; docs/internals/protocol.md has the rules (guards G12, G13, G24, sole
//! replicas).
//!
//! A node that stops receiving a neighbour's heartbeats reports that to the commander. The commander probes the node, and declares it
//! suspect if the probe goes unanswered (`failure_detector`). `ownership` decides what happens to its ranges, and `election`
//! decides who the commander is. All nodes also probe each other, to detect a link that is broken (`links`) or that carries no work
//! (`link_quality`). Each node also measures its own disk (`disk`).
//!
//! - Every committed dictionary is *adopted* here before the stores see it, together with the promises that this node has made. So no
//!   grant contradicts a dictionary that was adopted before it.
//! - A lease expires at its holder before the promise expires at its grantor, as long as clock drift stays within its bound.
//! - Silence is grounds for suspicion, not proof of death. A report alone changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use self::disk::DiskMonitor;
use self::grantor::{Grantor, LeaseRequest, promise_length};
use self::lease_holder::LeaseHolder;
use self::link_quality::LinkChecks;
use self::memory::MemoryState;
use self::peers::{CommanderHint, Peer};
use self::progress::Rebalancing;
use self::topology::Topology;
use keyval_dictionary::Published;
use keyval_faults::sites::{self, Site};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::heartbeat::{FailureReason, FullNodes, Grant, LeaseRequestId, Progress};
use keyval_messages::node::{Forecast, HealthProblem, HeartbeatBody, LivenessMessage};
use keyval_messages::ownership::MeshSettings;
use keyval_types::Machine;
use keyval_types::{Incarnation, Instant, NodeId, Now, Term, Timing, Version};

mod clocks;
mod contact;
mod disk;
mod failure_detector;
mod forecast;
mod grantor;
mod health;
mod indexing;
mod lease_holder;
mod link_quality;
mod link_watch;
mod links;
mod memory;
mod peers;
mod progress;
#[cfg(test)]
mod tests;
mod topology;

use keyval_dictionary::{Adoption, Lease, Leases};

pub use clocks::{Clocks, describe_skew};
pub use disk::slow_sync_time;
pub(crate) use failure_detector::reconnect_time;
pub use health::all_problems;

/// In a mesh of up to this many nodes, all nodes send heartbeats to each other while no commander is known, and each node announces
/// a new commander to all others once per term.
pub(crate) const SMALL_MESH: usize = 50;

/// The inputs of the `Heartbeat` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The instant that `Machine::deadline` returned has passed.
    Timer,
    /// A message from another node on the roster.
    Peer {
        /// The node that sent the message.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The heartbeat, lease grant, probe or failure report that was received.
        message: LivenessMessage,
    },
    /// New committed state (dictionary, term and commander), from the `election` state machine.
    Published(Arc<Published>),
    /// The control connection to a peer, which carries heartbeats, broke, and an immediate reconnect failed.
    LinkBroken(NodeId),
    /// A peer's host refused a connection, so its process has probably exited. Repeated with each attempt.
    PortClosed(NodeId),
    /// Client commands or replication messages cannot be delivered to a node.
    Unreachable(NodeId, FailureReason),
    /// From the `election` state machine: a quorum has confirmed that this node is commander, in a check that began after
    /// [`Effect::Confirm`].
    Confirmed {
        /// The request id from `Effect::Confirm`.
        ask: u64,
        /// The Raft term in which this node was confirmed as commander.
        term: Term,
        /// The dictionary version when this node's leadership was confirmed.
        version: Version,
    },
    /// From the `election` state machine: this node's leadership could not be confirmed. The request may be repeated.
    Again {
        /// The request id from `Effect::Confirm`.
        ask: u64,
    },
    /// The health problems of this process. Empty if it is healthy.
    Ailing(Vec<HealthProblem>),
    /// The total bytes that this process has streamed to joining replicas.
    Streamed(u64),
    /// This node's stores have indexed all replicas that they had at this dictionary version.
    Indexed(Version),
    /// The memory usage of one worker thread's store.
    Filled {
        /// The index of the worker thread that owns the store.
        worker: usize,
        /// The number of worker threads on this node.
        workers: usize,
        /// Memory in use, in thousandths of the store's limit.
        level: u16,
    },
    /// From the `ownership` state machine on the commander: the progress of rebalancing.
    Moves {
        /// Ranges moved since rebalancing began, or since this node became commander.
        done: u32,
        /// Ranges still to move. Zero ends the rebalancing.
        left: u32,
    },
    /// From the `ownership` state machine on the commander: its new forecast.
    Forecast(Option<Arc<Forecast>>),
    /// The answer to [`Effect::CheckData`].
    DataChecked {
        /// The peers with a data connection to this node that is missing, or has delivered nothing for two checks.
        silent: Vec<NodeId>,
        /// The peers for which commands or replies were queued since the last check.
        used: Vec<NodeId>,
        /// Whether a worker of this node is behind with its work.
        is_overloaded: bool,
    },
    /// A sync of the journal or the archive has taken, or is taking, longer than [`slow_sync_time`].
    SlowSync {
        /// Whether clients' writes wait for syncs on this node's disk.
        writes_wait: bool,
    },
    /// The answer to [`Effect::ProbeDisk`]: how long the sync has taken.
    DiskProbed(Duration),
}

/// What the `Heartbeat` state machine asks its actor to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a message to a node on the roster. It may be lost.
    Send {
        /// The node to send the message to.
        to: NodeId,
        /// The heartbeat, lease grant, probe or failure report to send.
        message: LivenessMessage,
    },
    /// Ask the `election` state machine to confirm with a quorum that this node is still commander.
    Confirm {
        /// Identifies the request in the reply.
        ask: u64,
    },
    /// Pass this committed state to all stores, routers and the `ownership` state machine. No lease that this node grants later
    /// contradicts it.
    Adopt(Arc<Adoption>),
    /// To all stores: the leases that this node now holds.
    Leases(Arc<Leases>),
    /// Tell the `election` state machine from which nodes a message arrived within the failure timeout. Sent when the set changes.
    Hears(BTreeSet<NodeId>),
    /// Tell the `ownership` state machine that the commander suspects a node, because the node has failed a liveness probe.
    Suspect {
        /// The suspected node.
        node: NodeId,
        /// The incarnation of the suspected node.
        incarnation: Incarnation,
        /// A description for operators: who reported what, and how long the probe went unanswered.
        evidence: String,
        /// Whether the process appears to have exited, rather than being paused or partitioned.
        gone: bool,
        /// Whether the node still sends heartbeats but cannot do its work. If it then falls silent, the effect is repeated with
        /// `false`.
        heard: bool,
    },
    /// Tell the `ownership` state machine that the commander is in contact with a node. Sent when contact begins or resumes, and
    /// when the node's incarnation or health changes.
    Alive {
        /// The node that the commander is in contact with.
        node: NodeId,
        /// The incarnation of the live node.
        incarnation: Incarnation,
        /// The health problems that the node reports. Empty if it is healthy.
        ailing: Vec<HealthProblem>,
    },
    /// Tell the `ownership` state machine that a live node's heartbeats have not reached another node for a failure timeout, so the
    /// two may be partitioned from each other. Sent for each report; only a repeated one is significant.
    Apart {
        /// The node that reported the silence.
        by: NodeId,
        /// The node whose heartbeats did not arrive.
        about: NodeId,
        /// Whether the commander has been in contact with both nodes for so long that they would have reconnected to each other if
        /// they could.
        lasting: bool,
    },
    /// Tell the `ownership` state machine that this incarnation has been out of contact with the commander for so long that it has
    /// stopped serving by its own clock, as have all earlier ones (guard G24). The time counts from this commander's election at the
    /// earliest. Sent once a term and never retracted in it, and only for a node that ranges wait for: a replica, or a former
    /// replica of a range whose serving replicas are all dead.
    Expired {
        /// The silent node.
        node: NodeId,
        /// The incarnation that may now be declared dead.
        incarnation: Incarnation,
        /// How long the node has been silent.
        silent_for: Duration,
    },
    /// The progress of rebalancing. None if no ranges are moving, or the commander has not reported yet.
    Progress(Option<Progress>),
    /// The commander's forecast has changed. None if it is empty or unknown.
    Forecast(Option<Arc<Forecast>>),
    /// To all stores: the nodes known to be at their memory limit, including this one. Sent when that changes.
    Full(Arc<FullNodes>),
    /// Send a keepalive on each data connection to these peers, and answer with [`Input::DataChecked`].
    CheckData(Vec<NodeId>),
    /// Tell the `ownership` state machine which links of a node are in doubt. Sent by the commander when that changes.
    Doubts(NodeId, Vec<NodeId>),
    /// Sync one block on the disk of the data directory, and answer with [`Input::DiskProbed`].
    ProbeDisk,
    /// To all stores: the peers whose links are slow or unusable. Sent when that changes.
    SlowPeers(Arc<BTreeSet<NodeId>>),
    /// Record an event for operators.
    Note(Event),
}

/// The state machine for heartbeats, leases and failure detection. Each node has one.
#[derive(Debug)]
pub struct Heartbeat {
    me: NodeId,
    incarnation: Incarnation,
    rng: ChaCha8Rng,
    /// The latest committed state from `election`. Until the first arrives, this node knows no peers and only answers probes.
    published: Option<Arc<Published>>,
    /// Which nodes share a chain with this one and which need leases from it, derived from the adopted dictionary.
    topology: Topology,
    /// All other nodes on the roster.
    peers: BTreeMap<NodeId, Peer>,
    /// The nodes that get a heartbeat in every interval.
    targets: BTreeSet<NodeId>,
    /// The nodes last reported in [`Effect::Hears`].
    connected: BTreeSet<NodeId>,
    /// The leases that this node has requested and received.
    lease_holder: LeaseHolder,
    /// The leases last reported in [`Effect::Leases`].
    held_leases: Arc<Leases>,
    /// The leases that this node grants.
    grantor: Grantor,
    /// A newer commander that peers have reported in heartbeats and that this node's Raft state does not know yet.
    commander_hint: Option<CommanderHint>,
    /// What is wrong with this process. Empty if it is healthy.
    health_problems: Vec<HealthProblem>,
    /// Present if this node measures its links.
    link_checks: Option<LinkChecks>,
    disk: DiskMonitor,
    /// On the commander: its own problems and doubts, as `ownership` has last been told them.
    announced: (Vec<HealthProblem>, Vec<NodeId>),
    /// Bytes that this node has streamed to joining replicas.
    streamed: u64,
    /// The last [`Input::Indexed`].
    indexed: Option<Version>,
    /// Bytes that all nodes have streamed, each counted from its first heartbeat to this node.
    mesh_streamed: u64,
    /// The memory usage of this node's stores, and the nodes that are out of memory.
    memory: MemoryState,
    /// The rebalancing in progress. Only the commander tracks it.
    rebalancing: Option<Rebalancing>,
    /// The progress last reported in [`Effect::Progress`].
    progress: Option<Progress>,
    /// The forecast last reported in [`Effect::Forecast`].
    forecast: Option<Arc<Forecast>>,
    /// When the next scheduled heartbeats are sent.
    next_heartbeat: Instant,
    /// The id of the last probe that this node sent.
    last_probe_id: u64,
    /// When this node became commander in the current term. None if it is not the commander.
    commander_since: Option<Instant>,
    /// Whether this node last reported that it has stopped serving, because no commander has renewed its lease in time (guard G24).
    is_fenced: bool,
    /// When `step` last ran. A long gap means that this process was paused.
    last_step: Instant,
    /// The wall-clock time of the current `step`, in milliseconds since the Unix epoch.
    wall_ms: u64,
    /// Whether the last event about this node's clock said that it is skewed.
    is_clock_skewed: bool,
}

impl Machine for Heartbeat {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.wall_ms = now.wall_ms;
        let now = now.instant;
        self.detect_own_pause(now);
        match input {
            Input::Timer => self.on_timer(now, effects),
            Input::Peer { from, incarnation, message } => self.on_peer(now, (from, incarnation), message, effects),
            Input::Published(published) => self.on_published(now, published, effects),
            Input::LinkBroken(node) => self.on_link_broken(now, node, effects),
            Input::PortClosed(node) => self.on_port_closed(node, effects),
            Input::Unreachable(node, why) => self.on_unreachable(now, node, why, effects),
            Input::Confirmed { ask, term, version } => self.on_confirmed(now, ask, term, version, effects),
            Input::Again { ask } => self.grantor.on_unconfirmed(ask),
            Input::Ailing(ailing) => self.on_health_problems(ailing, effects),
            Input::Streamed(bytes) => self.on_streamed(bytes),
            Input::Indexed(version) => self.indexed = Some(version),
            Input::Filled { worker, workers, level } => self.on_memory_level(now, (worker, workers), level, effects),
            Input::Moves { done, left } => self.on_moves(now, done, left, effects),
            Input::Forecast(forecast) => self.on_forecast(self.me, forecast, effects),
            Input::DataChecked { silent, used, is_overloaded } => {
                self.on_data_checked(now, &silent, &used, is_overloaded)
            }
            Input::SlowSync { writes_wait } => self.disk.on_slow_sync(writes_wait, effects),
            Input::DiskProbed(took) => self.disk.on_probed(now, took, &self.timing().unwrap_or_default()),
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let published = self.published.as_ref()?;
        let settings = &published.dictionary.settings;
        let stops = self
            .lease_holder
            .silent_after(&published.dictionary)
            .filter(|_| !self.is_fenced && self.lease_holder.commander_contact().is_some());
        [
            Some(self.next_heartbeat),
            self.grantor.deadline(&settings.timing),
            stops,
            self.failure_deadline(),
            self.connected_deadline(),
        ]
        .into_iter()
        .flatten()
        .chain(self.commander_hint.as_ref().map(|hint| hint.until))
        .min()
    }
}

impl Heartbeat {
    /// Creates the state machine for one incarnation. `seed` staggers the heartbeats of different nodes.
    pub fn new(me: NodeId, incarnation: Incarnation, seed: u64) -> Self {
        Self {
            me,
            incarnation,
            rng: ChaCha8Rng::seed_from_u64(seed),
            published: None,
            topology: Topology::default(),
            peers: BTreeMap::new(),
            targets: BTreeSet::new(),
            connected: BTreeSet::new(),
            lease_holder: LeaseHolder::new(incarnation),
            held_leases: Arc::default(),
            grantor: Grantor::default(),
            commander_hint: None,
            health_problems: Vec::new(),
            link_checks: None,
            disk: DiskMonitor::default(),
            announced: (Vec::new(), Vec::new()),
            streamed: 0,
            indexed: None,
            mesh_streamed: 0,
            memory: MemoryState::default(),
            rebalancing: None,
            progress: None,
            forecast: None,
            next_heartbeat: Instant(0),
            last_probe_id: 0,
            commander_since: None,
            is_fenced: false,
            last_step: Instant(0),
            wall_ms: 0,
            is_clock_skewed: false,
        }
    }

    fn on_timer(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(timing) = self.timing() else { return };
        if self.commander_hint.as_ref().is_some_and(|hint| hint.until <= now) {
            self.commander_hint = None;
            self.adopt(now, effects);
            self.update_targets(now, false, effects);
        }
        if self.next_heartbeat <= now {
            self.on_heartbeat_interval(now, &timing, effects);
        }
        self.grantor.on_timer(now, &timing, effects);
        self.detect_failures(now, effects);
        self.publish_connected(now, effects);
        self.report_fencing(now, effects);
    }

    fn on_heartbeat_interval(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        // Heartbeats that were missed while this process was paused are skipped, not sent in a burst.
        let pace = self.published.as_ref().map_or(*timing, |published| published.dictionary.holder_timing());
        let next = self.next_heartbeat + pace.heartbeat_interval();
        self.next_heartbeat = if next <= now { now + pace.heartbeat_interval() } else { next };
        self.update_progress(now, effects);
        self.review_watches(now, timing, effects);
        self.review_contact(now, timing);
        self.watch_links(now, &pace, effects);
        self.check_links(now, timing, effects);
        self.disk.on_timer(now, timing, effects);
        if !sites::fires(Site::NoBeacon) {
            let targets = self.targets.clone();
            self.send_heartbeats(now, &targets, effects);
        }
        if self.commander_since.is_some() {
            self.announce_own_links(effects);
            self.request_own_lease(now, timing);
            self.grantor.start_round(now, effects);
        }
    }

    /// Requests a lease for the commander itself, which holds ranges too. Like any other node's, it is granted only after a quorum
    /// has confirmed the leadership.
    fn request_own_lease(&mut self, now: Instant, timing: &Timing) {
        let ask = self.lease_holder.new_request(now, timing);
        self.grantor.on_request(self.me, LeaseRequest { incarnation: self.incarnation, id: ask });
    }

    /// Sends a heartbeat to each node in `to`. All carry the same lease request, which each receiver grants independently.
    fn send_heartbeats(&mut self, now: Instant, to: &BTreeSet<NodeId>, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.clone().filter(|_| !to.is_empty()) else { return };
        let heartbeat = HeartbeatBody {
            term: published.term,
            commander: published.commander,
            version: published.dictionary.version,
            ask: self.lease_holder.new_request(now, &published.dictionary.settings.timing),
            hears: u16::try_from(self.connected.len()).unwrap_or(u16::MAX),
            ailing: [self.health_problems.clone(), self.measured_problems(now)].concat(),
            streamed: self.streamed,
            progress: self.progress.filter(|_| self.commander_since.is_some()),
            filled: self.memory.level(),
            stores: self.memory.stores(),
            others_ailing: self.problems_to_relay(now),
            wall_ms: Some(self.wall_ms),
            skewed_clocks: self.skewed_clocks(now),
            forecast: self.forecast.clone().filter(|_| self.commander_since.is_some()),
            indexed: self.own_indexed_version(),
            all_indexed: self.commander_since.and_then(|_| self.lowest_indexed_version(now)),
            doubts: self.doubts().to_vec(),
        };
        effects.extend(to.iter().map(|to| send(*to, LivenessMessage::Beacon(heartbeat.clone()))));
    }

    fn on_peer(
        &mut self,
        now: Instant,
        from: (NodeId, Incarnation),
        message: LivenessMessage,
        effects: &mut Vec<Effect>,
    ) {
        // Probes are always answered: a node that still waits for its first dictionary is alive.
        if let LivenessMessage::Probe(id) = message {
            effects.push(send(from.0, LivenessMessage::Probed(id)));
        }
        if !self.record_contact(now, from) {
            return;
        }
        let impairment = self.detect_impairment(now, from, &message);
        self.measure_link(now, from.0, &message, effects);
        match message {
            LivenessMessage::Beacon(heartbeat) => self.on_heartbeat(now, from, heartbeat, effects),
            LivenessMessage::Grant(grant) => self.on_grant(now, from, &grant, effects),
            LivenessMessage::Probe(_) | LivenessMessage::Probed(_) => {}
            LivenessMessage::Transferring { .. } | LivenessMessage::Overloaded | LivenessMessage::WatchLink => {}
            LivenessMessage::Report { about, incarnation, why } => {
                self.on_report(now, from.0, (about, incarnation), why, effects);
            }
        }
        match impairment {
            None => self.clear_suspicion(from.0, effects),
            Some(why) => self.investigate(now, from.0, self.me, why, effects),
        }
        if !self.connected.contains(&from.0) {
            self.publish_connected(now, effects);
        }
    }

    fn on_heartbeat(
        &mut self,
        now: Instant,
        from: (NodeId, Incarnation),
        heartbeat: HeartbeatBody,
        effects: &mut Vec<Effect>,
    ) {
        if heartbeat.ask.life != from.1 {
            return;
        }
        let terms = self.published.as_ref().map_or(Version(0), |published| published.dictionary.lease_terms_changed());
        let peer = self.peers.get_mut(&from.0).expect("the sender is a known peer");
        // The sender's last lease may be much shorter than the new interval between leadership confirmations.
        let has_new_terms = peer.version < terms && terms <= heartbeat.version;
        peer.last_request = Some((heartbeat.ask, now));
        peer.version = heartbeat.version;
        peer.indexed = heartbeat.indexed;
        peer.all_indexed = heartbeat.all_indexed;
        peer.health_problems.clone_from(&heartbeat.ailing);
        peer.relayed_problems.clone_from(&heartbeat.others_ailing);
        self.on_peer_doubts(from.0, &heartbeat.doubts, effects);
        self.on_peer_memory(from.0, &heartbeat, effects);
        self.on_peer_progress(from.0, heartbeat.streamed, heartbeat.progress, effects);
        self.on_forecast(from.0, heartbeat.forecast.clone(), effects);
        self.grant_as_member(now, from, heartbeat.ask, effects);
        if self.commander_since.is_some() && !self.is_given_up(from) {
            let request = LeaseRequest { incarnation: from.1, id: heartbeat.ask };
            match has_new_terms {
                true => self.grantor.on_urgent_request(from.0, request),
                false => self.grantor.on_request(from.0, request),
            }
            let timing = self.timing().expect("a commander has a dictionary");
            self.grantor.on_timer(now, &timing, effects);
        }
        self.compare_commander(now, from.0, &heartbeat, effects);
        self.compare_clock(now, from.0, &heartbeat, effects);
    }

    /// Grants a lease, if the requester serves clients for a chain that this node is in, and records that this node must not
    /// replace the requester as head until the lease has expired.
    fn grant_as_member(
        &mut self,
        now: Instant,
        to: (NodeId, Incarnation),
        ask: LeaseRequestId,
        effects: &mut Vec<Effect>,
    ) {
        let Some(published) = &self.published else { return };
        let is_fenced = self.lease_holder.silent_after(&published.dictionary).is_some_and(|after| after <= now);
        if is_fenced || !self.topology.grantees.contains(&to) {
            return;
        }
        self.grantor.promise(to.0, now + promise_length(&published.dictionary));
        let grant = Grant { ask, version: published.dictionary.version, commanding: None, as_member: true };
        effects.push(send(to.0, LivenessMessage::Grant(grant)));
    }

    fn on_confirmed(&mut self, now: Instant, round: u64, term: Term, version: Version, effects: &mut Vec<Effect>) {
        for (node, request) in self.grantor.on_confirmed(round) {
            // A confirmation that arrives after its term has ended still proves leadership as of its start. But a node that has
            // been presumed dead since then must not get a lease from it.
            if self.is_given_up((node, request.incarnation)) {
                continue;
            }
            let grant = Grant { ask: request.id, version, commanding: Some(term), as_member: false };
            if node == self.me {
                self.on_grant(now, (node, request.incarnation), &grant, effects);
            } else {
                effects.push(send(node, LivenessMessage::Grant(grant)));
            }
        }
    }

    fn on_grant(&mut self, now: Instant, from: (NodeId, Incarnation), grant: &Grant, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.as_ref().filter(|_| !sites::fires(Site::GrantUnheard)) else { return };
        if self.lease_holder.on_grant(now, from, grant, &published.dictionary) {
            self.publish_leases(now, effects);
            self.report_fencing(now, effects);
        }
    }

    fn publish_leases(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        let leases = self.lease_holder.leases(now, &published.dictionary);
        if leases != *self.held_leases {
            self.held_leases = Arc::new(leases);
            effects.push(Effect::Leases(Arc::clone(&self.held_leases)));
        }
    }

    fn on_health_problems(&mut self, ailing: Vec<HealthProblem>, effects: &mut Vec<Effect>) {
        if self.health_problems == ailing {
            return;
        }
        self.health_problems = ailing;
        if self.commander_since.is_some() {
            self.announce_self_alive(effects);
        }
    }

    fn on_published(&mut self, now: Instant, published: Arc<Published>, effects: &mut Vec<Effect>) {
        let known = self.published.replace(Arc::clone(&published));
        let version = known.as_ref().map_or(Version(0), |known| known.dictionary.version);
        assert!(version <= published.dictionary.version, "the dictionary falls from {version}");
        if known.is_none() {
            // Stagger the heartbeats of nodes that started together across one interval.
            self.next_heartbeat =
                now + published.dictionary.holder_timing().heartbeat_interval().mul_f64(self.rng.gen_range(0.0..1.0));
        }
        let terms = published.dictionary.lease_terms_changed();
        if let Some(known) = known.as_ref().filter(|known| known.dictionary.lease_terms_changed() != terms) {
            self.lease_holder.on_new_terms(&known.dictionary, terms);
            // The stores must lose the dropped leases before they get the dictionary that would make them valid (guard G32).
            self.publish_leases(now, effects);
            self.next_heartbeat = now;
        }
        let changed = known.is_none() || version < published.dictionary.version;
        if changed {
            let (before, me) = (self.topology.neighbours.clone(), (self.me, self.incarnation));
            self.topology.update(known.as_deref().map(|known| &*known.dictionary), &published.dictionary, me);
            self.sync_roster(now, &before);
            self.forget_unrelated_full_nodes(effects);
        }
        if self.commander_hint.as_ref().is_some_and(|hint| !hint.is_newer_than(&published)) {
            self.commander_hint = None;
        }
        self.adopt(now, effects);
        self.publish_leases(now, effects);
        self.on_leadership_change(now, known.as_deref(), effects);
        if changed {
            self.grant_changed_chains(now, effects);
        }
        let same = known.is_some_and(|known| (known.term, known.commander) == (published.term, published.commander));
        if !same {
            self.forget_progress(effects);
            self.publish_forecast(None, effects);
        }
        let has_new_commander = published.commander.is_some() && !same;
        self.update_targets(now, has_new_commander, effects);
        self.publish_connected(now, effects);
    }

    /// Passes the committed state on to the rest of this node (`Effect::Adopt`), with a newer commander filled in if peers have
    /// reported one.
    fn adopt(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        let published = match &self.commander_hint {
            Some(hint) => Arc::new(hint.applied_to(published)),
            None => Arc::clone(published),
        };
        effects.push(Effect::Adopt(Arc::new(Adoption { published, promises: self.grantor.promises(now) })));
    }

    /// Grants the last lease request of each changed chain's head again, without waiting for its next heartbeat. A changed chain is
    /// unavailable until its head has leases at the new dictionary version.
    fn grant_changed_chains(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let recent = now - self.timing().expect("just adopted").failure_timeout;
        let fresh = self.topology.changed_heads.clone();
        for head in fresh {
            let request = self.peers.get(&head.0).and_then(|peer| peer.last_request).filter(|(_, at)| *at >= recent);
            if let Some((ask, _)) = request.filter(|(ask, _)| ask.life == head.1) {
                self.grant_as_member(now, head, ask, effects);
            }
        }
        if self.commander_since.is_some() {
            self.confirm_changed_chains(now, recent, effects);
        }
    }

    fn confirm_changed_chains(&mut self, now: Instant, recent: Instant, effects: &mut Vec<Effect>) {
        let timing = self.timing().expect("a commander has a dictionary");
        for (node, incarnation) in self.topology.changed_sole_heads.clone() {
            if node == self.me {
                let ask = self.lease_holder.new_request(now, &timing);
                self.grantor.on_urgent_request(node, LeaseRequest { incarnation: self.incarnation, id: ask });
                continue;
            }
            let request = self.peers.get(&node).and_then(|peer| peer.last_request).filter(|(_, at)| *at >= recent);
            if let Some((ask, _)) = request.filter(|(ask, _)| ask.life == incarnation) {
                self.grantor.on_urgent_request(node, LeaseRequest { incarnation, id: ask });
            }
        }
        self.grantor.on_timer(now, &timing, effects);
    }

    /// Raises an event when this node stops serving because no commander has renewed its lease (guard G24), and when it resumes. Every
    /// client of the node is affected.
    fn report_fencing(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        let Some(contact) = self.lease_holder.commander_contact() else { return };
        let is_fenced = self.lease_holder.silent_after(&published.dictionary).is_some_and(|after| after <= now);
        if is_fenced == self.is_fenced {
            return;
        }
        self.is_fenced = is_fenced;
        let text = if is_fenced {
            let span = now.since(contact).as_secs_f64();
            format!(
                "no contact with a majority-confirmed commander for {span:.3}s: this node stops serving and granting leases"
            )
        } else {
            "contact with a majority-confirmed commander is restored: this node is serving again".to_owned()
        };
        effects.push(Effect::Note(self.event(EventKind::Noticed, Some(self.me), text)));
    }

    fn event(&self, kind: EventKind, node: Option<NodeId>, text: String) -> Event {
        let (term, version) = match &self.published {
            Some(published) => (published.term, published.dictionary.version),
            None => (Term(0), Version(0)),
        };
        Event { kind, term, version, node, ranges: Vec::new(), text }
    }

    fn settings(&self) -> Option<&MeshSettings> {
        self.published.as_ref().map(|published| &published.dictionary.settings)
    }

    fn timing(&self) -> Option<Timing> {
        self.settings().map(|settings| settings.timing)
    }
}

fn send(to: NodeId, message: LivenessMessage) -> Effect {
    Effect::Send { to, message }
}
