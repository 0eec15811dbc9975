//! What all actors of a node share: who it is, what is agreed, whom it can reach, and whom to ask.
//!
//! Nothing here decides. What is agreed is written by the election's and the heartbeat's postmen and read by everybody, so that
//! no client's command ever asks the control plane.

mod exit;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use actix::Addr;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use crate::actors::archive::writer::WriterMessage;
use crate::actors::client::gateway::{Close, Gateway};
use crate::actors::client::router::Router;
use crate::actors::client::slot_map_delay::Lost;
use crate::actors::control::election::Election;
use crate::actors::control::heartbeat::Heartbeat;
use crate::actors::control::ownership::Ownership;
use crate::actors::peer::connection::Remote;
use crate::actors::peer::link_manager::LinkManager;
use crate::actors::runtime::environment::{Environment, Thread};
use crate::actors::runtime::machine_actor::offer;
use crate::actors::state::clients::Clients;
use crate::actors::state::connections::ConnectionTable;
use crate::actors::state::outbox::SendError;
use crate::actors::store::actor::Store;
use crate::actors::supervisor::Supervisor;
use crate::archive::Archive;
use crate::commands::view::Identity;
use crate::machines::chronicle::Chronicle;
use crate::machines::election::Published;
use crate::machines::heartbeat::Adoption;
use crate::machines::{election, heartbeat, ownership, store};
use crate::messages::events::{Event, EventKind};
use crate::messages::heartbeat::{Full, Progress};
use crate::messages::ownership::Candidate;
use crate::messages::peer::PeerMessage;
use crate::settings::Settings;
use crate::types::{Incarnation, Instant, MeshId, NodeId, Now, Timing, Version};
use crate::wire::handshake::Known;

/// The actors that others speak to.
#[derive(Debug)]
pub struct Actors {
    /// Beacons and leases.
    pub heartbeat: Addr<Heartbeat>,
    /// The commander's plans, and this node's part in them.
    pub ownership: Addr<Ownership>,
    /// Keeps the links.
    pub link_manager: Addr<LinkManager>,
    /// One a worker.
    pub stores: Vec<Addr<Store>>,
    /// One a worker.
    pub routers: Vec<Addr<Router>>,
    /// The threads of the workers.
    pub threads: Vec<Thread>,
}

/// What the keyspaces of a worker take.
#[derive(Debug, Default)]
pub struct WorkerStats {
    /// Keys in the ranges that this node heads.
    pub keys: AtomicU64,
    /// Those of them that have an end.
    pub expiring: AtomicU64,
    /// Bytes of all that is held, about.
    pub bytes: AtomicU64,
    /// Bytes of keys and values among them.
    pub dataset: AtomicU64,
    /// What counts toward the bound on memory.
    pub held: AtomicU64,
    /// Keys of all copies.
    pub held_keys: AtomicU64,
    /// Keys whose time had come.
    pub expired: AtomicU64,
    /// Keys that made room for others.
    pub evicted: AtomicU64,
    /// Bytes of changes that the archive does not have yet.
    pub unarchived: AtomicU64,
    /// Keys sent whole to joiners.
    pub entries_streamed: AtomicU64,
    /// Bytes of keys and values among them.
    pub bytes_streamed: AtomicU64,
    /// Writes sent to members that had missed them.
    pub writes_repaired: AtomicU64,
    /// Streamings of whole copies begun.
    pub streamings: AtomicU64,
    /// Writes sent as commands.
    pub recipes_sent: AtomicU64,
    /// Commands of others that would have made something else here.
    pub recipes_refused: AtomicU64,
}

/// A node, as all its actors know it.
pub struct Node {
    /// What its operator wants.
    pub settings: Settings,
    /// Where it is.
    pub environment: Environment,
    /// As it presents itself.
    pub me: Candidate,
    /// Threads with a store and a door each.
    pub workers: usize,
    /// When this process began.
    pub started: Instant,
    /// By which connection others are reached.
    pub connections: ConnectionTable,
    /// What happened.
    pub chronicle: Mutex<Chronicle>,
    /// Told after each event, for those who watch.
    pub happened: Notify,
    /// Who is connected.
    pub clients: Clients,
    /// What each worker's keyspaces take.
    pub stats: Vec<WorkerStats>,
    /// Peers that have just been lost.
    pub lost: Lost,
    /// What does not change while this process lives, as commands tell it.
    pub identity: Arc<Identity>,
    supervisor: Addr<Supervisor>,
    actors: OnceLock<Actors>,
    election: OnceLock<Addr<Election>>,
    gateways: OnceLock<Vec<Addr<Gateway>>>,
    closing: AtomicBool,
    leaving: AtomicBool,
    /// This process was told to end.
    ending: AtomicBool,
    /// It has given away all that it held.
    empty: AtomicBool,
    /// The mesh agreed that this node is to leave.
    drains: AtomicBool,
    /// The archive is being read through.
    pub checks: AtomicBool,
    /// How many threads read its archive now.
    pub readers: AtomicUsize,
    ailing: Mutex<BTreeMap<NodeId, Vec<String>>>,
    archivist: OnceLock<Mutex<Sender<WriterMessage>>>,
    archive: OnceLock<Arc<dyn Archive>>,
    /// Why the archive does not work now.
    archive_ails: Mutex<Option<String>>,
    /// Why nothing agreed can be written.
    journal_ails: Mutex<Option<String>>,
    /// Since when the archive has been taking what it was last told.
    archiving: Mutex<Option<Instant>>,
    /// How far the moves of ranges have come.
    progress: Mutex<Option<Progress>>,
    /// Who has no room for more, and how full each is, in thousandths.
    full: Mutex<Arc<Full>>,
    mesh: OnceLock<MeshId>,
    /// What is agreed, as far as this node knows.
    published: RwLock<Option<Arc<Published>>>,
    /// What stores and doors go by.
    adopted: RwLock<Option<Arc<Published>>>,
    /// Told after each change of `published` and `adopted`.
    changed: Notify,
    /// Since when each peer has answered that another process has our id.
    doubted: Mutex<Option<Instant>>,
}

impl Node {
    /// One that knows nothing of any mesh yet.
    pub fn new(
        settings: Settings,
        environment: Environment,
        me: Candidate,
        workers: usize,
        supervisor: Addr<Supervisor>,
    ) -> Self {
        let identity = Arc::new(identity(&settings, &me));
        Self {
            started: environment.now().instant,
            settings,
            environment,
            clients: Clients::default(),
            stats: (0..workers).map(|_| WorkerStats::default()).collect(),
            lost: Lost::default(),
            identity,
            me,
            workers,
            connections: ConnectionTable::default(),
            chronicle: Mutex::new(Chronicle::default()),
            happened: Notify::new(),
            supervisor,
            actors: OnceLock::new(),
            election: OnceLock::new(),
            gateways: OnceLock::new(),
            closing: AtomicBool::new(false),
            leaving: AtomicBool::new(false),
            ending: AtomicBool::new(false),
            empty: AtomicBool::new(false),
            drains: AtomicBool::new(false),
            checks: AtomicBool::new(false),
            readers: AtomicUsize::new(0),
            ailing: Mutex::default(),
            archivist: OnceLock::new(),
            archive: OnceLock::new(),
            archive_ails: Mutex::default(),
            journal_ails: Mutex::default(),
            archiving: Mutex::default(),
            progress: Mutex::default(),
            full: Mutex::default(),
            mesh: OnceLock::new(),
            published: RwLock::new(None),
            adopted: RwLock::new(None),
            changed: Notify::new(),
            doubted: Mutex::new(None),
        }
    }

    /// This instant, as this node sees it.
    pub fn now(&self) -> Now {
        self.environment.now()
    }

    /// The actors know each other from here on.
    pub fn enlist(&self, actors: Actors) {
        assert!(self.actors.set(actors).is_ok(), "enlisted twice");
    }

    /// The actors that others speak to.
    pub fn actors(&self) -> &Actors {
        self.actors.get().expect("no actor acts before all know each other")
    }

    /// The election actor starts when the mesh is known.
    pub fn set_election(&self, election: Addr<Election>) {
        assert!(self.election.set(election).is_ok(), "elected twice");
    }

    /// Consensus, once this node belongs to a mesh.
    pub fn election(&self) -> Option<&Addr<Election>> {
        self.election.get()
    }

    /// This does not work, here and in other nodes.
    pub fn show_ailing(&self, ailing: BTreeMap<NodeId, Vec<String>>) {
        *self.ailing.lock().unwrap_or_else(PoisonError::into_inner) = ailing;
    }

    /// What does not work in which node, as far as this one hears of it.
    pub fn ailing(&self) -> BTreeMap<NodeId, Vec<String>> {
        self.ailing.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Who keeps what the stores hold.
    pub fn set_archivist(&self, archivist: Sender<WriterMessage>, archive: Arc<dyn Archive>) {
        assert!(self.archivist.set(Mutex::new(archivist)).is_ok(), "archived twice");
        assert!(self.archive.set(archive).is_ok(), "archived twice");
    }

    /// Where it is kept, if it is.
    pub fn archive(&self) -> Option<Arc<dyn Archive>> {
        self.archive.get().cloned()
    }

    /// Says something to whoever keeps what the stores hold.
    pub fn send_to_archive(&self, told: WriterMessage) {
        let Some(archivist) = self.archivist.get() else { return };
        if archivist.lock().unwrap_or_else(PoisonError::into_inner).send(told).is_err() {
            self.fail("the archive's thread ended");
        }
    }

    /// Returns when all that the stores hold now is stable, where there is an archive.
    pub async fn keep_all(&self) {
        if self.archivist.get().is_none() {
            return;
        }
        for store in &self.actors().stores {
            let _ = store.send(store::Input::KeepNow).await;
        }
        let (sender, said) = oneshot::channel();
        self.send_to_archive(WriterMessage::Say(sender));
        let _ = said.await;
    }

    /// The archive does not work now, and why; or it does.
    pub fn archive_ails(&self, why: Option<String>) {
        *self.archive_ails.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    /// The journal does not work now, and why; or it does.
    pub fn journal_ails(&self, why: Option<String>) {
        *self.journal_ails.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    /// Why the journal does not work now.
    pub fn ailing_journal(&self) -> Option<String> {
        self.journal_ails.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The archive begins to take something, or has taken it.
    pub fn archive_works(&self, since: Option<Instant>) {
        *self.archiving.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// Why the archive does not work now: it says so, or has been silent for so long.
    pub fn ailing_archive(&self, patience: Duration) -> Option<String> {
        let said = self.archive_ails.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let since = *self.archiving.lock().unwrap_or_else(PoisonError::into_inner);
        let hangs = since.map(|since| self.now().instant.since(since)).filter(|span| *span > patience);
        let words =
            |span: Duration| format!("the archive has taken nothing for {:.1} s: see to its disk", span.as_secs_f32());
        said.or_else(|| hangs.map(words))
    }

    /// How far the moves of ranges have come; none when there are none, or nothing is known of any.
    pub fn show_progress(&self, progress: Option<Progress>) {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    }

    /// These nodes have no room for more.
    pub fn show_full(&self, full: Arc<Full>) {
        *self.full.lock().unwrap_or_else(PoisonError::into_inner) = full;
    }

    /// Who has no room for more, and how full each is, in thousandths, as far as this node hears them.
    pub fn full(&self) -> Arc<Full> {
        self.full.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// As shown last.
    pub fn progress(&self) -> Option<Progress> {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who accepts clients, one a worker.
    pub fn set_gateways(&self, gateways: Vec<Addr<Gateway>>) {
        assert!(self.gateways.set(gateways).is_ok(), "opened twice");
    }

    /// Who accepts clients, one a worker.
    pub fn gateways(&self) -> &[Addr<Gateway>] {
        self.gateways.get().map(Vec::as_slice).unwrap_or_default()
    }

    /// No client is accepted any more, and those that are there are told what is known, and goodbye.
    pub fn close_doors(&self) {
        self.closing.store(true, Ordering::SeqCst);
        self.gateways().iter().for_each(|gateway| gateway.do_send(Close));
    }

    /// Whether the clients' doors are closed for good.
    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    /// This node is about to leave the roster. That its life is over then is no news, and no error.
    pub fn leave(&self) {
        self.leaving.store(true, Ordering::SeqCst);
    }

    /// This process was told to end: it begins no other life, whatever comes of this one.
    pub fn is_to_end(&self) {
        self.ending.store(true, Ordering::SeqCst);
    }

    fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    /// Says something to a node of the roster; what it says to itself does not leave it.
    ///
    /// # Errors
    /// When nobody takes it: then no byte of it will leave.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> Result<(), SendError> {
        if to == self.me.id { self.hear_myself(message) } else { self.connections.send(to, message) }
    }

    fn hear_myself(&self, message: PeerMessage) -> Result<(), SendError> {
        let (from, incarnation, actors) = (self.me.id, self.me.incarnation, self.actors());
        let taken = match message {
            PeerMessage::Election(message) => {
                self.election().is_some_and(|election| offer(election, election::Input::Peer { from, message }))
            }
            PeerMessage::Heartbeat(message) => {
                offer(&actors.heartbeat, heartbeat::Input::Peer { from, incarnation, message })
            }
            PeerMessage::Ownership(message) => {
                offer(&actors.ownership, ownership::Input::Peer { from, incarnation, message })
            }
            PeerMessage::Chain(_) | PeerMessage::Relay(_) => unreachable!("a node forwards nothing to itself"),
        };
        if taken { Ok(()) } else { Err(SendError::Full) }
    }

    /// This node belongs to a mesh now.
    pub fn set_mesh(&self, mesh: MeshId) {
        assert_eq!(*self.mesh.get_or_init(|| mesh), mesh, "a node belongs to one mesh");
    }

    /// The mesh, once it is known.
    pub fn mesh(&self) -> Option<MeshId> {
        self.mesh.get().copied()
    }

    /// This is agreed now.
    pub fn publish(&self, published: &Arc<Published>) {
        if let Some(member) = published.dictionary.member(self.me.id) {
            self.drains.store(member.drains, Ordering::SeqCst);
            self.empty.store(member.drains && !published.dictionary.needs(member), Ordering::SeqCst);
        }
        let before = self.published.write().unwrap_or_else(PoisonError::into_inner).replace(published.clone());
        if before.is_none() {
            for (key, said, holds) in self.settings.overruled(&published.dictionary.settings) {
                tracing::warn!(
                    "{key} = {said} has no effect: it is {holds} in this mesh, as its founder had it or an operator set it"
                );
            }
        }
        self.changed.notify_waiters();
    }

    /// What is agreed, as far as this node knows.
    pub fn published(&self) -> Option<Arc<Published>> {
        self.published.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stores and doors go by this now.
    pub fn adopt(&self, adoption: &Adoption) {
        *self.adopted.write().unwrap_or_else(PoisonError::into_inner) = Some(adoption.published.clone());
        self.changed.notify_waiters();
    }

    /// What people and clients are told: what stores and doors go by, which may hold news of a commander that peers
    /// brought and the log has not.
    pub fn adopted(&self) -> Option<Arc<Published>> {
        let adopted = self.adopted.read().unwrap_or_else(PoisonError::into_inner).clone();
        adopted.or_else(|| self.published())
    }

    /// The next change of what is agreed, or of what is gone by, from this call on.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// The mesh's times, or this node's own while no mesh is known.
    pub fn timing(&self) -> Timing {
        match self.published() {
            Some(published) => published.dictionary.settings.timing,
            None => self.settings.mesh_settings().timing,
        }
    }

    /// How long bytes to a peer may stay unacknowledged before their connection is broken.
    pub fn patience(&self) -> Duration {
        (self.timing().failure_timeout * 4).max(Duration::from_secs(1))
    }

    /// What the handshake goes by.
    pub fn known(&self) -> Known {
        let published = self.published();
        let dictionary = published.as_ref().map(|published| &published.dictionary);
        Known {
            versions: self.environment.versions(),
            mesh: self.mesh(),
            node: self.me.id,
            incarnation: self.me.incarnation,
            secret: self.settings.mesh.secret.bytes().to_vec(),
            version: dictionary.map_or(Version(0), |dictionary| dictionary.version),
            roster: dictionary.map(|dictionary| {
                dictionary.roster.iter().map(|(id, member)| (*id, member.node.incarnation)).collect()
            }),
            gone: dictionary.map(|dictionary| dictionary.gone.keys().copied().collect()).unwrap_or_default(),
            living: self.living(),
        }
    }

    /// Who has been heard over a control connection within the last failure_timeout.
    fn living(&self) -> BTreeMap<NodeId, Incarnation> {
        let since = self.now().instant - self.timing().failure_timeout;
        self.connections.heard_since(since)
    }

    /// Waits until the roster says that this life of a node is over: another has begun, or the node was removed.
    pub async fn outlived(self: Arc<Self>, party: Remote) {
        loop {
            let changed = self.changed();
            if self.is_outlived(party) {
                return;
            }
            changed.await;
        }
    }

    fn is_outlived(&self, party: Remote) -> bool {
        let Some(published) = self.published() else { return false };
        let dictionary = &published.dictionary;
        match dictionary.roster.get(&party.node) {
            Some(member) => member.node.incarnation > party.incarnation,
            None => dictionary.gone.contains_key(&party.node),
        }
    }

    /// A node's name, for people.
    pub fn name_of(&self, id: NodeId) -> String {
        let published = self.published();
        let member = published.as_ref().and_then(|published| published.dictionary.roster.get(&id));
        member.map_or_else(|| id.to_string(), |member| member.node.name.clone())
    }

    /// Remembers an event for people, and says it in the log.
    pub fn note(&self, event: Event) {
        match event.kind {
            EventKind::RangesLost | EventKind::NodeLost | EventKind::NodeSuspect | EventKind::CommanderLost => {
                tracing::warn!(term = event.term.0, version = event.version.0, "{}", event.text);
            }
            _ => tracing::info!(term = event.term.0, version = event.version.0, "{}", event.text),
        }
        self.chronicle.lock().unwrap_or_else(PoisonError::into_inner).record(self.now(), event);
        self.happened.notify_waiters();
    }
}

fn identity(settings: &Settings, me: &Candidate) -> Identity {
    Identity {
        node: me.id,
        incarnation: me.incarnation,
        name: me.name.clone(),
        role: me.role,
        addresses: me.addresses.clone(),
        process: std::process::id(),
        max_memory: settings.memory.max as u64,
        eviction: settings.memory.policy,
        password: settings.client.password.is_set().then(|| settings.client.password.0.clone()),
        settings: settings.entries().into_iter().map(|(key, value)| (key.to_string(), value)).collect(),
    }
}
