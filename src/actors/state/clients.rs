//! The registry of connected clients, and the counters behind `CLIENT LIST` and `INFO`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use keyval_dispatch::client_control::Action;
use keyval_dispatch::client_list::{self, ClientUsage};
use keyval_dispatch::connection::{self, CommandOutcome};
use keyval_dispatch::statistics::error_code;
use keyval_dispatch::view::{ClientInfo, ConnectionState, PortKind, View};
use keyval_dispatch::{ClientTotals, Spec};
use keyval_messages::client::Reply;
use keyval_types::{Instant, NodeId};

use crate::actors::runtime::sync::lock;
use crate::actors::state::client_ids::client_id;
use crate::actors::state::client_memory::ClientMemory;
use crate::actors::state::client_meter::ClientMeter;
use crate::actors::state::client_pause::ClientPause;
use crate::actors::state::client_requests::ClientRequests;
use crate::actors::state::client_signals::{Signal, SignalQueue};
use crate::actors::state::client_waits::{Wait, WaitCounts};
use crate::actors::state::pushes::PushQueue;

/// Bounds the error statistics, because a script can make up error codes. Further codes count as `ERR`.
const MAX_ERROR_CODES: usize = 128;

/// Once this many senders are counted, further clients count under their hosts, or else under one name.
const MAX_SENDERS: usize = 4096;
const MAX_SENDER_CHARS: usize = 64;

/// Where a client has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Endpoint {
    /// The client port, the Unix socket, or a session within the process.
    Client,
    Cluster,
    /// Serves like the cluster port, but is shown as a replica and forwards reads.
    Replica,
}

impl Endpoint {
    #[inline]
    pub fn kind(self) -> PortKind {
        if self == Self::Client { PortKind::Plain } else { PortKind::Cluster }
    }
}

#[derive(Debug)]
pub struct Client {
    /// The id that `CLIENT ID` reports. A process never reuses one (`client_ids`).
    pub id: u64,
    /// The client's address.
    pub from: SocketAddr,
    /// The local address of the connection.
    pub local: SocketAddr,
    /// `PATH:0` for a client of the Unix socket. `CLIENT LIST` shows it for both addresses.
    pub socket_address: OnceLock<Arc<str>>,
    pub endpoint: Endpoint,
    pub pushes: PushQueue,
    pub signals: SignalQueue,
    pub meter: ClientMeter,
    since_ms: u64,
    active_ms: AtomicU64,
    /// When the session times out, or zero for never.
    deadline: AtomicU64,
    /// Set by `CLIENT KILL`, before the session has ended.
    killed: AtomicBool,
    /// Whether the node has opened this session for its own work.
    internal: AtomicBool,
    /// Why the client is blocked, if it is.
    wait: Mutex<Option<Wait>>,
    /// The number of the node's clients that watch a key.
    watching: Arc<AtomicUsize>,
    /// The connection's state and the name of its last command, for `CLIENT LIST`. Updated after each socket read.
    latest: Mutex<(ConnectionState, &'static str)>,
}

#[derive(Debug, Default)]
pub struct Clients {
    pub buffers: ClientMemory,
    pub pause: ClientPause,
    pub requests: ClientRequests,
    /// This node's index on the roster, once it is known.
    index: Mutex<Option<u16>>,
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    count: AtomicUsize,
    waits: Mutex<WaitCounts>,
    watching: Arc<AtomicUsize>,
    accepted: AtomicU64,
    refused: AtomicU64,
    evicted: AtomicU64,
    commands: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    errors: Mutex<BTreeMap<String, u64>>,
    /// The commands that [`Clients::take_commands_by_sender`] has not taken yet.
    by_sender: Mutex<BTreeMap<String, u64>>,
    /// The time of the last traffic sample, the totals then (commands, bytes in, bytes out), and their rates per second.
    last_sample: Mutex<(Instant, [u64; 3], [u64; 3])>,
}

impl Client {
    /// The Unix time at which the client connected, in milliseconds.
    pub fn connected_ms(&self) -> u64 {
        self.since_ms
    }

    pub fn record_activity(&self, wall_ms: u64, state: &ConnectionState, command: &'static str) {
        self.record_time(wall_ms);
        let mut latest = lock(&self.latest);
        latest.1 = command;
        if latest.0 != *state {
            match (latest.0.watched_keys > 0, state.watched_keys > 0) {
                (false, true) => _ = self.watching.fetch_add(1, Ordering::Relaxed),
                (true, false) => _ = self.watching.fetch_sub(1, Ordering::Relaxed),
                _ => {}
            }
            latest.0 = state.clone();
        }
    }

    /// Records when the client last sent a command.
    #[inline]
    pub fn record_time(&self, wall_ms: u64) {
        self.active_ms.store(wall_ms, Ordering::Relaxed);
    }

    fn shown(&self, address: SocketAddr) -> String {
        self.socket_address.get().map_or_else(|| address.to_string(), ToString::to_string)
    }

    pub fn set_deadline(&self, deadline: Option<Instant>) {
        self.deadline.store(deadline.map_or(0, |deadline| deadline.0), Ordering::Relaxed);
    }

    pub fn deadline(&self) -> Option<Instant> {
        Some(Instant(self.deadline.load(Ordering::Relaxed))).filter(|deadline| deadline.0 > 0)
    }

    /// Hides the client from the list, and has its session close the connection.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Relaxed);
        self.signals.send(Signal::Evict);
    }

    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Relaxed)
    }

    pub fn is_internal(&self) -> bool {
        self.internal.load(Ordering::Relaxed)
    }

    /// Whether the client is in a blocking command.
    pub fn waits_for_keys(&self) -> bool {
        matches!(*lock(&self.wait), Some(Wait::Keys { .. }))
    }

    /// The client's line in `CLIENT LIST`.
    pub fn describe(&self, wall_ms: u64) -> String {
        client_list::describe(&self.info(), self.meter.usage(), wall_ms)
    }

    fn info(&self) -> ClientInfo {
        let is_blocked = lock(&self.wait).is_some();
        let (state, command) = lock(&self.latest).clone();
        ClientInfo {
            state: ConnectionState { is_blocked, ..state },
            address: self.shown(self.from),
            door_address: self.shown(self.local),
            since_ms: self.since_ms,
            active_ms: self.active_ms.load(Ordering::Relaxed),
            command: command.into(),
            input_bytes: self.meter.input_bytes(),
            output_bytes: self.meter.output_bytes() + self.pushes.bytes(),
        }
    }
}

impl Clients {
    pub fn new(memory_limit: usize) -> Self {
        Self { buffers: ClientMemory::new(memory_limit), ..Self::default() }
    }

    pub fn set_index(&self, index: Option<u16>) {
        *lock(&self.index) = index;
    }

    /// Adds a client that has connected to this node, whose id is `node`.
    pub fn register(
        &self,
        node: NodeId,
        from: SocketAddr,
        local: SocketAddr,
        endpoint: Endpoint,
        since_ms: u64,
    ) -> Arc<Client> {
        // A dual-stack socket reports an IPv4 address as `::ffff:a.b.c.d`.
        let [from, local] = [from, local].map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let id = client_id(node, *lock(&self.index), self.accepted.fetch_add(1, Ordering::Relaxed) + 1);
        let latest = Mutex::new((ConnectionState::new(id, false), ""));
        let (active_ms, deadline) = (AtomicU64::new(since_ms), AtomicU64::new(0));
        let client = Arc::new(Client {
            id,
            from,
            local,
            socket_address: OnceLock::new(),
            endpoint,
            pushes: PushQueue::default(),
            signals: SignalQueue::default(),
            since_ms,
            active_ms,
            deadline,
            meter: ClientMeter::default(),
            killed: AtomicBool::new(false),
            internal: AtomicBool::new(false),
            wait: Mutex::default(),
            watching: self.watching.clone(),
            latest,
        });
        lock(&self.all).insert(id, client.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        client
    }

    /// Marks a client, before its session starts, as the node's own. It takes no place of `client.max_clients`.
    pub fn mark_internal(&self, client: &Client) {
        client.internal.store(true, Ordering::Relaxed);
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn unregister(&self, id: u64) {
        self.buffers.forget(id);
        let Some(client) = lock(&self.all).remove(&id) else { return };
        self.count.fetch_sub(usize::from(!client.is_internal()), Ordering::Relaxed);
        self.set_wait(&client, None);
        self.count_by_sender(&client);
        if lock(&client.latest).0.watched_keys > 0 {
            self.watching.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The commands since the last call, by the client's name, or its host if it has none.
    pub fn take_commands_by_sender(&self) -> BTreeMap<String, u64> {
        let clients: Vec<Arc<Client>> = lock(&self.all).values().cloned().collect();
        clients.iter().for_each(|client| self.count_by_sender(client));
        std::mem::take(&mut lock(&self.by_sender))
    }

    fn count_by_sender(&self, client: &Client) {
        let commands = client.meter.take_commands();
        if commands == 0 || client.is_internal() {
            return;
        }
        let name: String = lock(&client.latest).0.name.chars().take(MAX_SENDER_CHARS).collect();
        let mut senders = lock(&self.by_sender);
        let sender = if !name.is_empty() && (senders.len() < MAX_SENDERS || senders.contains_key(&name)) {
            name
        } else if senders.len() < 2 * MAX_SENDERS {
            client.socket_address.get().map_or_else(|| client.from.ip().to_string(), ToString::to_string)
        } else {
            "other clients".to_owned()
        };
        *senders.entry(sender).or_default() += commands;
    }

    pub fn find(&self, id: u64) -> Option<Arc<Client>> {
        lock(&self.all).get(&id).cloned()
    }

    /// Sends a signal to the session of a client, unless it has gone.
    pub fn signal(&self, id: u64, signal: Signal) {
        if let Some(client) = self.find(id) {
            client.signals.send(signal);
        }
    }

    /// The clients that have connected to a port.
    pub fn of_port(&self, port: PortKind) -> Vec<Arc<Client>> {
        lock(&self.all).values().filter(|client| client.endpoint.kind() == port).cloned().collect()
    }

    /// When a client of the client port last sent a command, in Unix milliseconds.
    pub fn last_activity_ms(&self) -> u64 {
        let all = lock(&self.all);
        let clients = all.values().filter(|client| client.endpoint == Endpoint::Client && !client.is_internal());
        clients.map(|client| client.active_ms.load(Ordering::Relaxed)).max().unwrap_or(0)
    }

    /// Records why a client is blocked, or that it no longer is.
    pub fn set_wait(&self, client: &Client, wait: Option<Wait>) {
        let mut current = lock(&client.wait);
        if *current == wait {
            return;
        }
        let mut counts = lock(&self.waits);
        if let Some(ended) = &*current {
            counts.remove(ended);
        }
        if let Some(begun) = &wait {
            counts.add(begun);
        }
        *current = wait;
    }

    /// Records that `CLIENT PAUSE` no longer holds a client's command, which may have blocked meanwhile.
    pub fn end_pause(&self, client: &Client) {
        if !client.waits_for_keys() {
            self.set_wait(client, None);
        }
    }

    pub fn mark_unblocked(&self, id: u64) {
        if let Some(client) = self.find(id) {
            self.set_wait(&client, None);
        }
    }

    /// The number of clients that wait in a blocking command, or for the end of a pause.
    pub fn blocked(&self) -> usize {
        lock(&self.waits).clients()
    }

    pub fn record_refusal(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub fn record_eviction(&self) {
        self.evicted.fetch_add(1, Ordering::Relaxed);
    }

    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    pub fn record_input(&self, commands: u64, bytes: u64) {
        self.commands.fetch_add(commands, Ordering::Relaxed);
        self.bytes_in.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn record_output(&self, bytes: u64) {
        self.bytes_out.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts an error reply under its code.
    pub fn record_error(&self, text: &str) {
        let (code, mut errors) = (error_code(text), lock(&self.errors));
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else {
            let code = if errors.len() < MAX_ERROR_CODES { code } else { "ERR" };
            *errors.entry(code.into()).or_default() += 1;
        }
    }

    pub fn errors(&self) -> BTreeMap<String, u64> {
        lock(&self.errors).clone()
    }

    /// Samples the rates of the traffic, at most once a second.
    pub fn measure(&self, now: Instant) {
        let mut last_sample = lock(&self.last_sample);
        let span = now.since(last_sample.0);
        if span >= Duration::from_secs(1) {
            let traffic: [u64; 3] = self.traffic().into();
            let rate = |index: usize| ((traffic[index] - last_sample.1[index]) as f64 / span.as_secs_f64()) as u64;
            *last_sample = (now, traffic, std::array::from_fn(rate));
        }
    }

    /// Commands, bytes in and bytes out per second at the last sample.
    pub fn rates(&self) -> [u64; 3] {
        lock(&self.last_sample).2
    }

    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// The connections accepted and refused since startup.
    pub fn connection_counts(&self) -> (u64, u64) {
        (self.accepted.load(Ordering::Relaxed), self.refused.load(Ordering::Relaxed))
    }

    /// Commands, bytes in and bytes out since startup.
    pub fn traffic(&self) -> (u64, u64, u64) {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (load(&self.commands), load(&self.bytes_in), load(&self.bytes_out))
    }

    /// The clients with these ids, in their order.
    pub fn list(&self, ids: impl RangeBounds<u64>) -> Vec<ClientInfo> {
        self.list_first(ids, usize::MAX)
    }

    /// The first `count` of the clients with these ids.
    pub fn list_first(&self, ids: impl RangeBounds<u64>, count: usize) -> Vec<ClientInfo> {
        let all = lock(&self.all);
        let alive = all.range(ids).map(|(_, client)| client).filter(|client| !client.is_killed());
        let clients: Vec<Arc<Client>> = alive.take(count).cloned().collect();
        // Describing thousands of clients must not keep others from connecting.
        drop(all);
        clients.iter().map(|client| client.info()).collect()
    }

    /// Runs a connection command, with what the registry knows beyond the view.
    pub fn run(&self, state: &mut ConnectionState, view: &View, spec: &Spec, arguments: &[Bytes]) -> CommandOutcome {
        let caller = state.id;
        let usage = |id: u64| {
            let usage = self.find(id).map(|client| client.meter.usage()).unwrap_or_default();
            if id == caller {
                ClientUsage { argument_bytes: arguments.iter().map(Bytes::len).sum(), ..usage }
            } else {
                usage
            }
        };
        let outcome: CommandOutcome = match spec.name {
            "client|info" => client_list::info(state, view, usage(caller)).into(),
            "client|list" => client_list::list(caller, view, arguments, usage).into(),
            _ => connection::run(state, view, spec, arguments),
        };
        match outcome.action {
            // A client that a pause holds counts as blocked, but only the end of the pause releases it.
            Some(Action::Unblock(id, _)) if !self.find(id).is_some_and(|client| client.waits_for_keys()) => {
                Reply::Integer(0).into()
            }
            _ => outcome,
        }
    }

    pub fn totals(&self) -> ClientTotals {
        ClientTotals { watching: self.watching.load(Ordering::Relaxed), ..lock(&self.waits).totals() }
    }
}
