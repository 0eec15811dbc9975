//! The state of a simulation run: the hosts, the network, the clients and the event queue.
//!
//! A scenario or a random run drives the [`World`]: it starts processes, injects faults, sends requests and advances time
//! ([`World::advance`]). Everything else follows from the seed. `events` advances the time, `effects` performs what a process asks
//! for, `hosts` manages processes and disks, `peers` carries messages between nodes, `requests` carries client commands, `inspect`
//! reads the global state, and `watch` stops the run at a chosen event.

mod announcements;
mod copies;
mod durability;
mod effects;
mod events;
mod following;
mod groups;
mod hosts;
mod inspect;
mod job_queue;
mod loads;
mod partial;
mod patience;
mod peers;
mod pipelines;
mod pressure;
mod repairs;
mod requests;
mod rounds;
mod search;
mod shards;
mod slow_disks;
mod subscribers;
mod tellers;
mod watch;
mod watch_requests;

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
use super::checker::Checkers;
use super::client::{Client, KeyRotation};
use super::clock::Time;
use super::network::{self, Host, Network};
use super::node::Output;
use super::node::upkeep::UpkeepPlan;
use super::queue::Queue;
use super::trace::Trace;
use events::{Event, SAMPLE_INTERVAL};
use keyval_dictionary::Published;
use keyval_dictionary::spread::Spread;
use keyval_engine::commands::KeyMap;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, MeshSettings};
use keyval_types::{Database, Generation, NodeId, Now, RangeId};
use requests::PendingRequest;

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
    /// The `placement.spread` with which a node founds a mesh. With None, no commander regroups, so
    /// every range keeps a log of its own.
    pub(crate) spread: Option<Spread>,
    /// Whether the nodes report their loads to the commander.
    pub(crate) reports_loads: bool,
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
    /// How many requests each client sends without a pause after [`World::wake_clients`].
    pub(crate) burst_requests: u32,
    /// Present if the stores are tended between their steps.
    pub(crate) upkeep: Option<UpkeepPlan>,
    /// The current round of cross-range transactions: a batch of them that works on its own fresh keys.
    round: rounds::Round,
    /// The workloads that check exactly-once and the order within pipelines.
    pipelines: pipelines::Pipelines,
    /// The clients that subscribe to the ledger's messages.
    subscribers: subscribers::Subscribers,
    /// The operator of key groups, and the checks of their moves.
    groups: groups::Groups,
    /// When a head is next told to follow its clients to a random node. None if the run does not do that.
    next_affinity: Option<Time>,
    /// The caches that put the mesh under memory pressure, and the checks of eviction.
    pressure: pressure::Pressure,
    /// The clients that write and search indexed keys.
    searches: search::Searches,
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
    durability: durability::Durability,
    pub(crate) shards: shards::ShardHistory,
    joins: copies::Joins,
    pub(crate) sick: repairs::SickNode,
    /// The parts of the shared archive that were written by nodes that have since lost their data directory.
    orphaned_archives: Vec<Archive>,
    /// How often each fault injection point triggered in processes that have exited.
    fired: BTreeMap<&'static str, u64>,
    /// The breakpoint that stops the run at a chosen message or proposal, if one is set.
    watched: Option<Watch>,
    /// A reusable buffer for the effects that leave a process.
    out_buffer: Vec<Output>,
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
            spread: None,
            reports_loads: false,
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
            burst_requests: 0,
            upkeep: None,
            round: rounds::Round::default(),
            pipelines: pipelines::Pipelines::default(),
            groups: groups::Groups::default(),
            next_affinity: None,
            pressure: pressure::Pressure::default(),
            searches: search::Searches::default(),
            eras: KeyRotation::default(),
            queue: Queue::default(),
            names: BTreeMap::new(),
            joiners: BTreeMap::new(),
            requests: BTreeMap::new(),
            used_ranges: BTreeSet::new(),
            told: BTreeMap::new(),
            newest: None,
            seamless: BTreeMap::new(),
            durability: durability::Durability::default(),
            shards: shards::ShardHistory::default(),
            subscribers: subscribers::Subscribers::default(),
            joins: copies::Joins::default(),
            sick: repairs::SickNode::default(),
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
