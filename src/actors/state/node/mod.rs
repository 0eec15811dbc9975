//! `Node`, the one value that all actors of a node share: its identity, its view of the mesh and the actors' addresses.
//!
//! Nothing here makes protocol decisions.

mod calls;
mod config;
mod control_plane;
mod events;
mod exit;
mod flush_events;
mod mesh;
mod peer_keys;
mod peers;
mod secrets;
mod services;
mod settings;
mod users;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use actix::Recipient;
use keyval_control::election;
use keyval_control::workers::ConnectionPlan;
use keyval_dictionary::event_log::EventLog;
use keyval_dispatch::blocking::Interruption;
use keyval_messages::ownership::NodeDescriptor;
use keyval_settings::Settings;
use keyval_types::{Instant, Now};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::actors::runtime::environment::Environment;
#[cfg(test)]
use crate::actors::runtime::faults::Faults;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::active_workers::ActiveWorkers;
use crate::actors::state::activity::NodeActivity;
use crate::actors::state::addresses::{Actors, GatewayAddress};
use crate::actors::state::archive::{ArchiveHandle, WriterMessage};
use crate::actors::state::client_signals::Signal;
use crate::actors::state::clients::Clients;
use crate::actors::state::cluster_changes::ClusterChanges;
use crate::actors::state::connections::ConnectionTable;
use crate::actors::state::cursors::Cursors;
use crate::actors::state::data_flow::DataFlows;
use crate::actors::state::flush_news::FlushNews;
use crate::actors::state::flushes::NodeFlushes;
use crate::actors::state::groups::NodeGroups;
use crate::actors::state::health::Health;
use crate::actors::state::key_scans::KeyScans;
use crate::actors::state::large_transfers::TransferTracker;
use crate::actors::state::long_steps::StepCounter;
use crate::actors::state::lost_peers::LostPeers;
use crate::actors::state::messages::{Shutdown, WorkersChanged};
use crate::actors::state::pubsub::PubSub;
use crate::actors::state::resident::ResidentMemory;
use crate::actors::state::scripts::NodeScripts;
use crate::actors::state::search_cache::SearchCache;
use crate::actors::state::secrets::MeshSecrets;
use crate::actors::state::sentinel::SentinelQueries;
use crate::actors::state::server::ServerState;
use crate::actors::state::serving::ServingSince;
use crate::actors::state::stats::WorkerStats;
use crate::actors::state::timeseries::NodeTimeseries;
use crate::actors::state::tls::Tls;
use crate::actors::state::users::NodeUsers;

pub use calls::CallError;
use calls::Calls;
use events::MeshCounters;
use exit::Lifecycle;
use mesh::MeshView;
use peer_keys::PeerKeys;
use settings::NodeSettings;

/// Receives the outcome of a test post.
type WebhookTest = oneshot::Sender<Result<(), String>>;

pub struct Node {
    pub settings: NodeSettings,
    pub environment: Environment,
    /// This node as it presents itself to peers.
    pub me: NodeDescriptor,
    /// The number of worker threads.
    pub workers: usize,
    pub active_workers: ActiveWorkers,
    pub started: Instant,
    pub connections: ConnectionTable,
    pub lost_peers: LostPeers,
    pub data_flows: DataFlows,
    pub transfers: TransferTracker,
    /// One counter per worker, through which the control thread notices a long-running store operation.
    pub steps: Vec<StepCounter>,
    pub resident: ResidentMemory,
    pub clients: Clients,
    pub users: NodeUsers,
    pub scripts: NodeScripts,
    pub cluster_changes: ClusterChanges,
    pub cursors: Mutex<Cursors>,
    pub search_cache: SearchCache,
    pub pubsub: Arc<PubSub>,
    pub sentinel: SentinelQueries,
    pub server: ServerState,
    /// The key, memory and replication counters of each worker.
    pub stats: Vec<WorkerStats>,
    pub activity: NodeActivity,
    pub timeseries: NodeTimeseries,
    pub health: Health,
    /// The TLS certificate and configuration. `None` if TLS is off.
    pub tls: Option<Arc<Tls>>,
    pub secrets: Arc<MeshSecrets>,
    /// Recent events, for operators.
    pub events: Mutex<EventLog>,
    pub event_recorded: Notify,
    pub mesh_counters: MeshCounters,
    pub key_scans: KeyScans,
    pub groups: NodeGroups,
    pub serving_since: ServingSince,
    pub flushes: NodeFlushes,
    pub flush_news: FlushNews,
    /// Takes the requests for a test post, once the node belongs to a mesh and has a webhook.
    pub webhook_tests: OnceLock<mpsc::Sender<WebhookTest>>,
    #[cfg(test)]
    pub faults: Faults,
    calls: Calls,
    view: MeshView,
    peer_keys: PeerKeys,
    lifecycle: Lifecycle,
    supervisor: Recipient<Shutdown>,
    actors: OnceLock<Actors>,
    election: OnceLock<Recipient<election::Input>>,
    gateways: OnceLock<Vec<GatewayAddress>>,
    archive: OnceLock<ArchiveHandle>,
}

impl Node {
    pub fn new(
        settings: Settings,
        environment: Environment,
        tls: Option<Arc<Tls>>,
        me: NodeDescriptor,
        supervisor: Recipient<Shutdown>,
    ) -> Self {
        let workers = settings.workers();
        Self {
            scripts: NodeScripts::default(),
            cluster_changes: ClusterChanges::default(),
            cursors: Mutex::default(),
            search_cache: SearchCache::default(),
            pubsub: Arc::new(PubSub::new(me.id, me.incarnation, settings.client.output_limit)),
            sentinel: SentinelQueries::default(),
            server: ServerState::new(&settings, environment.now()),
            calls: Calls::new(environment.now()),
            started: environment.now().instant,
            transfers: TransferTracker::new(me.id),
            steps: (0..workers).map(|_| StepCounter::default()).collect(),
            resident: ResidentMemory::default(),
            peer_keys: PeerKeys::new(&settings),
            secrets: MeshSecrets::open(&settings),
            activity: NodeActivity::new(workers, keyval_settings::statistics(&settings)),
            active_workers: ActiveWorkers::new(&settings, workers),
            settings: NodeSettings::new(&settings, &me, workers),
            environment,
            tls,
            me,
            workers,
            connections: ConnectionTable::default(),
            lost_peers: LostPeers::default(),
            data_flows: DataFlows::default(),
            clients: Clients::new(settings.client.memory_limit),
            users: NodeUsers::default(),
            stats: (0..workers).map(|_| WorkerStats::default()).collect(),
            timeseries: NodeTimeseries::default(),
            health: Health::default(),
            events: Mutex::default(),
            event_recorded: Notify::new(),
            mesh_counters: MeshCounters::default(),
            key_scans: KeyScans::default(),
            groups: NodeGroups::default(),
            serving_since: ServingSince::default(),
            flushes: NodeFlushes::default(),
            flush_news: FlushNews::default(),
            webhook_tests: OnceLock::new(),
            #[cfg(test)]
            faults: Faults::default(),
            view: MeshView::default(),
            lifecycle: Lifecycle::default(),
            supervisor,
            actors: OnceLock::new(),
            election: OnceLock::new(),
            gateways: OnceLock::new(),
            archive: OnceLock::new(),
        }
    }

    pub fn now(&self) -> Now {
        self.environment.now()
    }

    /// Records progress with a message of this size. If it is large, the timeouts of commands that wait for this node are suspended.
    #[inline]
    pub fn record_progress(&self, message_bytes: usize) {
        self.transfers.record_progress(message_bytes, || self.now().instant);
    }

    /// Whether any node is busy with a large value.
    pub fn has_large_transfer(&self) -> bool {
        self.transfers.is_active(|| self.environment.instant())
    }

    pub fn set_actors(&self, actors: Actors) {
        assert!(self.actors.set(actors).is_ok(), "the actors start once");
    }

    pub fn actors(&self) -> &Actors {
        self.actors.get().expect("actors wait for Start before they contact each other")
    }

    pub fn set_election(&self, election: Recipient<election::Input>) {
        assert!(self.election.set(election).is_ok(), "the election actor starts once");
    }

    /// The election actor, once this node belongs to a mesh.
    pub fn election(&self) -> Option<&Recipient<election::Input>> {
        self.election.get()
    }

    pub fn set_gateways(&self, gateways: Vec<GatewayAddress>) {
        assert!(self.gateways.set(gateways).is_ok(), "the gateways start once");
    }

    fn gateways(&self) -> &[GatewayAddress] {
        self.gateways.get().map(Vec::as_slice).unwrap_or_default()
    }

    /// Makes new connections follow a plan at once, and the others as soon as their sessions can move.
    pub fn adopt_connection_plan(&self, plan: &ConnectionPlan) {
        self.active_workers.adopt(plan);
        deliver(&self.actors().worker_links, WorkersChanged);
        self.gateways().iter().for_each(|gateway| deliver(&gateway.workers_changed, WorkersChanged));
    }

    /// Disconnects a client of any worker, to enforce `client.memory_limit`.
    pub fn evict_client(&self, id: u64) {
        self.clients.signal(id, Signal::Evict);
    }

    /// Disconnects a client of any worker, for `CLIENT KILL`.
    pub fn kill_client(&self, id: u64) {
        if let Some(client) = self.clients.find(id) {
            client.kill();
        }
    }

    /// Ends the blocking command of a client of any worker. The client stops counting as blocked at once.
    pub fn unblock_client(&self, id: u64, interruption: Interruption) {
        self.clients.mark_unblocked(id);
        self.clients.signal(id, Signal::Unblock(interruption));
    }

    pub fn set_archive(&self, archive: ArchiveHandle) {
        assert!(self.archive.set(archive).is_ok(), "the archive writer starts once");
    }

    /// The archive, if this node has one.
    pub fn archive(&self) -> Option<&ArchiveHandle> {
        self.archive.get()
    }

    /// Why the archive takes no writes, if it is failing or stalled.
    pub fn archive_problem(&self) -> Option<String> {
        self.health.archive_problem(self.now().instant, self.timing().failure_timeout * 2)
    }

    /// The total of a counter over all workers.
    pub fn sum(&self, counter: fn(&WorkerStats) -> &AtomicU64) -> u64 {
        self.stats.iter().map(|stats| counter(stats).load(Ordering::Relaxed)).sum()
    }

    pub fn send_to_archive(&self, message: WriterMessage) {
        if self.archive().is_some_and(|archive| archive.writer.send(message).is_err()) {
            self.fail("the archive thread stopped");
        }
    }
}
