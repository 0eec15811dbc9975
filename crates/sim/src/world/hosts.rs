//! Simulated hosts: starting, killing and pausing their processes, and driving their disks and archives.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;

use super::{Event, World};
use crate::archive::Archive;
use crate::checker::Fact;
use crate::clock::{Clock, Time};
use crate::disk::{Disk, Health, Identity};
use crate::network::{Context, Host};
use crate::node::upkeep::Upkeep;
use crate::node::{CommanderDuties, Node, NodeInput, Output, Setup};
use crate::ring::{RING_BYTES, Rings, SALT};
use keyval_control::election;
use keyval_dictionary::Dictionary;
use keyval_faults::sites::SiteState;
use keyval_messages::archive::Record;
use keyval_messages::chain::Change;
use keyval_messages::election::{JournalWrite, Recovered};
use keyval_messages::events;
use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor, Role};
use keyval_store::store::{self, Archiving, Limits, Replay};
use keyval_types::{FeatureLevel, Incarnation, Instant, MeshId, NodeId, RangeId};
use keyval_wire::codec;

/// A node without a commander asks after this long whether it is still a member, and then again with backoff.
pub(super) const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The longest time that loading one worker's ranges from the archive takes.
const MAX_ARCHIVE_LOAD_TIME: Duration = Duration::from_secs(1);

/// The delay before a refused disk operation is retried.
const DISK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How many operator events are kept for each host.
const MAX_EVENTS: usize = 1_000;

/// The configuration of the nodes that run on a host.
#[derive(Clone, Debug)]
pub struct NodeSpec {
    /// Whether the node is a drone or a witness.
    pub role: Role,
    /// The node's failure zone.
    pub zone: String,
    /// The node's weight in the placement of ranges.
    pub weight: u32,
    /// The addresses to which the node sends join requests.
    pub join: Vec<String>,
    /// Whether the node founds a mesh if none of its join addresses belongs to one.
    pub found: bool,
    /// The number of workers, each with one store.
    pub workers: usize,
    /// How long a command may be held while its range is unavailable.
    pub park: Duration,
    /// The size limits of the stores.
    pub limits: Limits,
}

impl Default for NodeSpec {
    fn default() -> Self {
        Self {
            role: Role::Drone,
            zone: String::new(),
            weight: 100,
            join: Vec::new(),
            found: false,
            workers: 1,
            park: Duration::from_millis(1500),
            limits: Limits::default(),
        }
    }
}

/// A simulated host: a clock, a disk, an address, and at most one process.
#[derive(Debug)]
pub struct HostState {
    /// The host's name: n1, n2 and so on.
    pub name: String,
    /// The configuration for the next process that starts here.
    pub spec: NodeSpec,
    /// The host's clock, which survives restarts.
    pub clock: Clock,
    /// The disk with the node's identity and Raft journal.
    pub disk: Disk,
    /// The archive of the replicas that this host has held.
    pub archive: Archive,
    /// The writes that the archive may lack.
    pub(crate) rings: Rings,
    /// The process, if one is running or paused.
    pub node: Option<Node>,
    /// The id of the current process. It changes on every start and exit, which makes older events stale.
    pub process: u64,
    /// Why the last process exited, if it did so by itself.
    pub ended: Option<String>,
    /// Each peer's incarnation and the time of its last activity on a control connection.
    pub heard: BTreeMap<NodeId, (Incarnation, Time)>,
    /// The dictionary from whose roster the process's outgoing connections were last updated.
    pub(super) linked: Option<Arc<Dictionary>>,
    /// When the process's timer fires. Timer events for other times are stale.
    pub(super) wake: Option<Time>,
    /// How many journal writes the running sync covers, or 0 if none is running.
    pub(super) syncing: usize,
    /// The highest feature level of the build that is started here.
    pub(crate) feature_level: FeatureLevel,
    paused: bool,
    /// The end of the latest pause of the process, or of the latest stall of one of its state machines.
    pub(super) blocked_until: Time,
    /// No sync of the archive completes before this time, while those of the Raft journal do.
    pub(crate) archive_stalled_until: Time,
    /// The events that fell due while the process was paused.
    stashed: VecDeque<Event>,
    /// The most recent operator events, oldest first.
    events: VecDeque<(Time, events::Event)>,
    /// How many node identities this host has had.
    nodes: u64,
}

impl HostState {
    /// Whether the host's process is paused.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// The time up to which acknowledged writes must be in the archive. None if archiving is off, or if a pause or stall kept the
    /// process from writing. Time spent waiting for the disk does not count towards the lag that the archive mode allows.
    pub(super) fn archive_deadline(&self, now: Time) -> Option<Time> {
        let window = self.spec.limits.archiving.window()?;
        if window.is_zero() {
            return Some(now);
        }
        let owed = Time(self.archive.pending_since().unwrap_or(now).0.checked_sub(window.as_nanos() as u64)?);
        (!self.paused && self.blocked_until < owed).then_some(owed)
    }

    /// Whether a process runs here, and is not paused.
    pub fn runs(&self) -> bool {
        self.node.is_some() && !self.paused
    }

    /// The operator events that the host's processes have recorded, oldest first.
    pub fn events(&self) -> impl Iterator<Item = &(Time, events::Event)> {
        self.events.iter()
    }

    /// The address of the host's peer port.
    pub fn peer_address(&self) -> String {
        format!("{}:16234", self.name)
    }

    /// Whether writes to the archive have to wait, and are lost in a crash.
    fn is_archive_stuck(&self, now: Time) -> bool {
        self.disk.health.refusal().is_some() || now < self.archive_stalled_until
    }

    pub(super) fn stash(&mut self, event: Event) {
        self.stashed.push_back(event);
    }

    pub(super) fn note(&mut self, at: Time, event: events::Event) {
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back((at, event));
    }
}

impl World {
    /// Adds a host without starting a process on it.
    pub fn add_host(&mut self, spec: NodeSpec) -> Host {
        let host = Host(self.places.len());
        let reading = Instant(self.random.gen_range(1_000_000_000..1_000_000_000_000));
        self.places.push(HostState {
            name: format!("n{}", host.0 + 1),
            spec,
            clock: Clock::new(self.queue.now(), reading, 0),
            disk: Disk::default(),
            archive: Archive::default(),
            rings: Rings::default(),
            node: None,
            process: 0,
            ended: None,
            heard: BTreeMap::new(),
            linked: None,
            wake: None,
            syncing: 0,
            feature_level: FeatureLevel::HIGHEST,
            paused: false,
            blocked_until: Time(0),
            archive_stalled_until: Time(0),
            stashed: VecDeque::new(),
            events: VecDeque::new(),
            nodes: 0,
        });
        host
    }

    /// The host with this name.
    pub fn host(&self, name: &str) -> Option<Host> {
        let number: usize = name.strip_prefix('n')?.parse().ok()?;
        let host = Host(number.checked_sub(1)?);
        self.places.get(host.0).map(|_| host)
    }

    /// All hosts, in order.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.places.len()).map(Host)
    }

    /// Starts a process from the state on the host's disk.
    pub fn start(&mut self, host: Host) {
        assert!(self.places[host.0].node.is_none(), "two processes with one data directory");
        let (known, recovered) = self.open_disk(host);
        let setup = self.setup(host, &known);
        let (node, life) = (known.node, known.incarnation);
        self.record(b'+', host, node.0 << 16 | life.0);
        self.log(host, || format!("starts as {node:?}/{life}"));
        let fact = Fact::Started { node, life, term: recovered.hard.term };
        self.checkers.observe(self.queue.now(), &fact);
        self.show_log(host);
        let now = self.read(host);
        let mut out = Vec::new();
        let known = known.mesh.map(|(mesh, settings)| (mesh, settings, recovered));
        let place = &mut self.places[host.0];
        let mut replay = Replay::new(place.archive.copies().map(|(range, copy, _)| (range, copy)).collect());
        place.rings.contents().for_each(|ring| replay.add_ring(ring, SALT));
        place.archive.apply(replay.records());
        let archived: Vec<RangeId> = replay.copies.keys().copied().collect();
        let writes_through = place.spec.limits.archiving == Archiving::Through;
        let intact_since = if writes_through { Incarnation(0) } else { place.rings.intact_since };
        let duties = CommanderDuties { regroups: self.spread.is_some(), expects_loads: self.reports_loads };
        let is_cache = setup.limits.eviction.evicts() && setup.limits.memory < usize::MAX;
        let cache_limit = is_cache.then(|| setup.limits.memory * setup.workers);
        let upkeep_of = |worker| Some(Upkeep::new(self.upkeep.clone()?, setup.seed ^ worker as u64, cache_limit));
        let upkeep = (0..setup.workers).filter_map(upkeep_of).collect();
        let mut process = Node::start_at(place.feature_level, duties, setup, known, &archived, now, &mut out);
        process.describe_archive(&replay.copies, intact_since);
        process.upkeep = upkeep;
        if self.subscribers.are_used {
            process.enable_pubsub(now, &mut out);
        }
        place.node = Some(process);
        place.ended = None;
        let process = place.process;
        self.later(MEMBERSHIP_CHECK_INTERVAL, Event::CheckMembership(host, process, MEMBERSHIP_CHECK_INTERVAL));
        self.apply_effects(host, out);
        self.arm_timer(host);
    }

    /// Reads the disk and increments its incarnation. An empty disk gets a new identity.
    fn open_disk(&mut self, host: Host) -> (Identity, Recovered) {
        let counter = self.next_id();
        let place = &mut self.places[host.0];
        place.process = counter;
        let identity = match place.disk.identity() {
            Some(known) => Identity { incarnation: known.incarnation.next(), ..known.clone() },
            None => {
                place.nodes += 1;
                // A host's first node gets the host's number as its id, which makes traces readable.
                let node = NodeId((place.nodes - 1) << 8 | (host.0 as u64 + 1));
                let letter = (place.nodes > 1).then(|| char::from(b'a' + (place.nodes - 1) as u8 % 26));
                self.names.insert(node, place.name.chars().chain(letter).collect());
                Identity { node, incarnation: Incarnation(1), mesh: None }
            }
        };
        place.disk.store_identity(identity.clone());
        // Pass the journal through the codec, to test that too.
        let recovered = codec::decode(&codec::encode(&place.disk.recover())).expect("what was encoded can be decoded");
        (identity, recovered)
    }

    fn setup(&mut self, host: Host, identity: &Identity) -> Setup {
        let HostState { name, spec, .. } = &self.places[host.0];
        let addresses = Addresses {
            peer: format!("{name}:16234"),
            client: format!("{name}:6234"),
            cluster: format!("{name}:7234"),
            console: format!("{name}:8234"),
        };
        let candidate = NodeDescriptor {
            id: identity.node,
            incarnation: identity.incarnation,
            name: name.clone(),
            addresses,
            zone: spec.zone.clone(),
            host: String::new(),
            // A real witness also reports a weight of 0.
            weight: if spec.role == Role::Witness { 0 } else { spec.weight },
            role: spec.role,
            archives: spec.limits.archiving != Archiving::Off,
            shares: spec.limits.shared,
        };
        let (join, found, workers, park) = (spec.join.clone(), spec.found, spec.workers, spec.park);
        let limits = Limits { ring_bytes: RING_BYTES, ..spec.limits };
        let settings = self.settings.clone();
        let seed = self.random.r#gen();
        let luck = if self.sites { SiteState::from_seed(seed) } else { SiteState::default() };
        Setup {
            loses_observations: self.loses_observations,
            candidate,
            settings,
            join,
            found,
            workers,
            park,
            limits,
            seed,
            luck,
        }
    }

    /// Adds to the run's totals how often each fault injection point triggered in a process that has exited.
    fn count_fired(&mut self, luck: &SiteState) {
        for (site, times) in luck.fired().filter(|(_, times)| *times > 0) {
            *self.fired.entry(site.name()).or_default() += u64::from(times);
        }
    }

    /// How often each fault injection point inside the state machines has triggered, by name.
    pub fn fired(&self) -> BTreeMap<&'static str, u64> {
        let mut fired = self.fired.clone();
        let lives = self.places.iter().filter_map(|place| place.node.as_ref());
        for (site, times) in lives.flat_map(|node| node.setup.luck.fired()).filter(|(_, times)| *times > 0) {
            *fired.entry(site.name()).or_default() += u64::from(times);
        }
        fired
    }

    /// Disables the fault injection points inside the state machines of all current and future processes.
    pub fn disable_sites(&mut self) {
        self.sites = false;
        self.places.iter_mut().filter_map(|place| place.node.as_mut()).for_each(|node| node.setup.luck.disable_all());
    }

    /// Kills a process. If `silently`, the host loses power and its page cache, and connections are not closed.
    pub fn kill(&mut self, host: Host, silently: bool) {
        self.show_archive(host);
        let Some(ended) = self.places[host.0].node.take() else { return };
        let (node, life) = ended.me();
        self.count_fired(&ended.setup.luck);
        ended.routes.add_to(&mut self.pipelines.counts);
        self.checkers.observe(self.queue.now(), &Fact::Ended { node, life });
        self.record(b'-', host, u64::from(silently));
        self.log(host, || if silently { "loses power".into() } else { "exits".into() });
        let process = self.next_id();
        let place = &mut self.places[host.0];
        place.disk.crash(&mut self.random);
        if place.archive.pending() > 0 {
            let is_stuck = place.is_archive_stuck(self.queue.now());
            place.archive.lose_pending(is_stuck, self.spread.is_none(), &mut self.random);
        }
        if silently {
            place.rings.lose_power(life.next(), &mut self.random);
        }
        place.archive_stalled_until = Time(0);
        place.process = process;
        place.linked = None;
        place.wake = None;
        place.syncing = 0;
        place.paused = false;
        place.heard.clear();
        // Events that queued up during a pause die with the process. Join requests are rescheduled, so that their senders get an
        // error.
        let stashed = std::mem::take(&mut place.stashed);
        for event in stashed.into_iter().filter(|event| matches!(event, Event::JoinRequested(..))) {
            self.later(Duration::ZERO, event);
        }
        self.on_network_change(|network, context| network.on_process_exit(host, silently, context));
        self.fail_requests(host);
    }

    /// Handles a process that exits by itself.
    pub(super) fn on_end(&mut self, host: Host, reason: String) {
        self.log(host, || format!("is exiting: {reason}"));
        self.kill(host, false);
        self.places[host.0].ended = Some(reason);
    }

    /// Handles a process that exits in order to restart.
    pub(super) fn on_restart(&mut self, host: Host, reason: String) {
        self.on_end(host, reason);
        let process = self.places[host.0].process;
        self.later(Duration::from_millis(5), Event::Restart(host, process));
    }

    /// Corrupts a host's replica of a range by applying a change outside replication.
    pub fn tamper(&mut self, host: Host, range: RangeId, change: &Change) {
        self.record(b'T', host, u64::from(range.0));
        self.log(host, || format!("has its copy of range {range} tampered with"));
        self.places[host.0].node.iter_mut().for_each(|node| node.tamper(range, change));
    }

    /// Pauses a process, like `SIGSTOP`. Its sockets still receive.
    pub fn pause(&mut self, host: Host) {
        if self.places[host.0].runs() {
            self.record(b'.', host, 0);
            self.log(host, || "is paused".into());
            self.places[host.0].paused = true;
        }
    }

    /// Resumes a paused process, which then handles the events that have queued up.
    pub fn resume(&mut self, host: Host) {
        if !std::mem::take(&mut self.places[host.0].paused) {
            return;
        }
        self.places[host.0].blocked_until = self.places[host.0].blocked_until.max(self.now());
        self.record(b'>', host, 0);
        self.log(host, || "resumes".into());
        let mut stashed = std::mem::take(&mut self.places[host.0].stashed);
        // A real process may see its timer before or after its socket events.
        if let Some(place) = stashed.iter().position(|event| matches!(event, Event::Wake(..)))
            && let Some(wake) = stashed.remove(place)
        {
            let place = self.random.gen_range(0..=stashed.len());
            stashed.insert(place, wake);
        }
        for event in stashed {
            self.perform(event);
        }
        self.arm_timer(host);
    }

    /// Erases the data directory of a stopped host. Also sets the other hosts as its join addresses, as an operator would, so that
    /// it rejoins instead of founding a new mesh.
    pub fn lose_disk(&mut self, host: Host) {
        assert!(self.places[host.0].node.is_none(), "only a stopped host can lose its disk");
        self.log(host, || "has lost its data directory".into());
        let others = self.hosts().filter(|other| *other != host).map(|other| self.places[other.0].peer_address());
        let join = others.collect();
        let place = &mut self.places[host.0];
        place.disk.wipe();
        place.rings = Rings::default();
        let archive = std::mem::take(&mut place.archive);
        if place.spec.limits.shared {
            self.orphaned_archives.push(archive);
        }
        place.spec.join = join;
        place.spec.found = false;
    }

    pub(super) fn on_persist(&mut self, host: Host, save: JournalWrite) {
        self.record(b'D', host, save.number);
        self.places[host.0].disk.write(save);
        self.begin_sync(host);
    }

    pub(super) fn on_archive(&mut self, host: Host, worker: usize, number: u64, records: Vec<Record>) {
        self.record(b'A', host, number);
        self.places[host.0].archive.write(self.queue.now(), worker, number, records);
        self.begin_archiving(host);
    }

    fn begin_archiving(&mut self, host: Host) {
        let place = &mut self.places[host.0];
        if place.archive.syncing == 0 && place.archive.pending() > 0 {
            place.archive.syncing = place.archive.pending();
            let span = place.disk.sync_time(&mut self.random);
            let process = place.process;
            self.later(span, Event::Archived(host, process));
            self.watch_sync(host, span);
        }
    }

    /// Schedules the loading of ranges from the archive, one after another, while the process keeps running.
    pub(super) fn on_load(&mut self, host: Host, worker: usize, ranges: &[RangeId]) {
        let process = self.places[host.0].process;
        let each = Duration::from_nanos(self.random.gen_range(0..MAX_ARCHIVE_LOAD_TIME.as_nanos() as u64))
            / ranges.len() as u32;
        for (range, place) in ranges.iter().zip(1..) {
            self.later(each * place, Event::Loaded(host, process, worker, *range));
        }
    }

    pub(super) fn on_loaded(&mut self, host: Host, process: u64, worker: usize, range: RangeId) {
        let place = &self.places[host.0];
        if place.disk.health.refusal().is_some() && place.process == process && place.node.is_some() {
            return self.later(DISK_RETRY_INTERVAL, Event::Loaded(host, process, worker, range));
        }
        let copy = place.archive.copy(range).cloned().map(Box::new);
        self.deliver_to(host, process, NodeInput::Store(worker, store::Input::Recalled { range, copy }));
    }

    /// Schedules a read of the shared archive, which takes as long as a sync of the local disk.
    pub(super) fn on_shared_load(&mut self, host: Host, worker: usize, lookups: Vec<store::Lookup>) {
        let place = &mut self.places[host.0];
        let (span, process) = (place.disk.sync_time(&mut self.random), place.process);
        self.later(span, Event::SharedLoaded(host, process, worker, lookups));
    }

    pub(super) fn on_shared_loaded(&mut self, host: Host, process: u64, worker: usize, lookups: &[store::Lookup]) {
        let archives = || self.places.iter().map(|place| &place.archive).chain(&self.orphaned_archives);
        let newest = |lookup: &store::Lookup| {
            let copies = archives().flat_map(Archive::copies).filter(|(of, copy, _)| *of == lookup.range && copy.whole);
            let (_, archived, keyspace) = copies.max_by_key(|(_, copy, _)| copy.applied)?;
            (Some(archived.applied) > lookup.after).then(|| Box::new((archived, keyspace.clone())))
        };
        let salvaged: Vec<_> = lookups.iter().map(|lookup| (lookup.range, lookup.epoch, newest(lookup))).collect();
        for (range, epoch, copy) in salvaged {
            self.deliver_to(host, process, NodeInput::Store(worker, store::Input::Salvaged { range, epoch, copy }));
        }
    }

    /// Completes a sync of the archive, or retries it for as long as the disk refuses.
    pub(super) fn on_archived(&mut self, host: Host, process: u64) {
        let place = &mut self.places[host.0];
        if place.process != process || place.node.is_none() {
            return;
        }
        if place.is_archive_stuck(self.queue.now()) {
            return self.later(DISK_RETRY_INTERVAL, Event::Archived(host, process));
        }
        for (worker, number) in place.archive.sync() {
            self.deliver_to(host, process, NodeInput::Store(worker, store::Input::Archived(number)));
        }
        self.begin_archiving(host);
    }

    /// Starts a journal sync that covers all pending writes, unless one is running.
    fn begin_sync(&mut self, host: Host) {
        let place = &mut self.places[host.0];
        if place.syncing == 0 && place.disk.pending() > 0 {
            place.syncing = place.disk.pending();
            let span = place.disk.sync_time(&mut self.random);
            let process = place.process;
            self.later(span, Event::Synced(host, process));
            self.watch_sync(host, span);
        }
    }

    pub(super) fn on_synced(&mut self, host: Host, process: u64) {
        let place = &mut self.places[host.0];
        if place.process != process || place.node.is_none() {
            return;
        }
        if place.disk.health == Health::Full {
            // A full disk is not fatal: the sync is retried until there is space.
            return self.later(DISK_RETRY_INTERVAL, Event::Synced(host, process));
        }
        let count = std::mem::take(&mut place.syncing);
        let refusal = place.disk.health.refusal();
        let input = match refusal {
            Some(reason) => election::Input::DiskFailed(reason.into()),
            None => election::Input::Persisted(place.disk.sync(count).expect("a sync covers at least one write")),
        };
        self.show_log(host);
        self.record(b'S', host, count as u64);
        self.deliver_to(host, process, NodeInput::Election(input));
        // A failure is reported only once, because the process exits on it.
        if refusal.is_none() {
            self.begin_sync(host);
        }
    }

    /// Shows the checkers the durable Raft log of a host.
    fn show_log(&mut self, host: Host) {
        let disk = &self.places[host.0].disk;
        if let Some(Identity { node, .. }) = disk.identity() {
            self.checkers.observe(self.queue.now(), &Fact::Kept { node: *node, log: disk.stable() });
        }
    }

    /// Founds a mesh. Its first Raft state is durable before anything else happens.
    pub(super) fn on_found(&mut self, host: Host) {
        let mesh = MeshId(self.random.r#gen());
        let Some(node) = &self.places[host.0].node else { return };
        let (settings, candidate) = (node.setup.settings.clone(), node.setup.candidate.clone());
        let mut dictionary = Dictionary::bootstrap_at(node.feature_level, mesh, settings.clone(), candidate);
        if let Some(spread) = self.spread {
            dictionary = dictionary.founded_with(spread);
        }
        let disk = &mut self.places[host.0].disk;
        disk.write(election::founding_save(&dictionary));
        disk.sync(1);
        self.enter(host, mesh, settings);
    }

    pub(super) fn on_joined(&mut self, host: Host, mesh: MeshId, settings: MeshSettings) {
        self.enter(host, mesh, settings);
    }

    fn enter(&mut self, host: Host, mesh: MeshId, settings: MeshSettings) {
        let now = self.read(host);
        let place = &mut self.places[host.0];
        let Some(node) = &mut place.node else { return };
        let (id, incarnation) = node.me();
        place.disk.store_identity(Identity { node: id, incarnation, mesh: Some((mesh, settings.clone())) });
        node.enter(mesh, &settings, place.disk.recover(), now);
        let process = place.process;
        self.later(MEMBERSHIP_CHECK_INTERVAL, Event::CheckMembership(host, process, MEMBERSHIP_CHECK_INTERVAL));
        let Some(node) = &mut self.places[host.0].node else { return };
        let mut out: Vec<Output> = Vec::new();
        node.fire_timers(now, &mut out);
        self.apply_effects(host, out);
    }

    /// Runs an operation on the network, schedules its events and delivers its notifications.
    pub(super) fn on_network_change(&mut self, change: impl FnOnce(&mut crate::network::Network, &mut Context<'_>)) {
        let (mut later, mut news) = (std::mem::take(&mut self.later), std::mem::take(&mut self.news));
        let now = self.queue.now();
        let context = &mut Context { now, later: &mut later, news: &mut news, random: &mut self.random };
        change(&mut self.network, context);
        for (at, event) in later.drain(..) {
            self.queue.push(at, &mut self.random, Event::Network(event));
        }
        self.later = later;
        self.on_news(&mut news);
        self.news = news;
    }
}
