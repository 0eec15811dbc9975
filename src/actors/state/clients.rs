//! The registry of connected clients, and the counters behind `CLIENT LIST` and `INFO`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_commands::statistics::error_code;
use keyval_commands::view::{ClientInfo, ConnectionState, PortKind};
use keyval_types::Instant;

use crate::actors::runtime::sync::lock;
use crate::actors::state::client_memory::ClientMemory;
use crate::actors::state::client_pause::ClientPause;
use crate::actors::state::pushes::PushQueue;

/// Bounds the error statistics, because a script can make up error codes. Further codes count as `ERR`.
const MAX_ERROR_CODES: usize = 128;

#[derive(Debug)]
pub struct Client {
    /// The id that `CLIENT ID` reports. Ids start at 1 and are never reused.
    pub id: u64,
    /// The client's address.
    pub from: SocketAddr,
    /// The local address of the connection.
    pub local: SocketAddr,
    /// The port to which the client connected.
    pub port: PortKind,
    pub pushes: PushQueue,
    since_ms: u64,
    active_ms: AtomicU64,
    /// When the session times out, or zero for never.
    deadline: AtomicU64,
    /// Set by `CLIENT KILL`, before the session has ended.
    killed: AtomicBool,
    /// Whether the client waits in a blocking command.
    blocked: AtomicBool,
    /// The connection's state and the name of its last command, for `CLIENT LIST`. Updated after each socket read.
    latest: Mutex<(ConnectionState, &'static str)>,
}

#[derive(Debug, Default)]
pub struct Clients {
    pub buffers: ClientMemory,
    pub pause: ClientPause,
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    count: AtomicUsize,
    blocked: AtomicUsize,
    last_id: AtomicU64,
    refused: AtomicU64,
    evicted: AtomicU64,
    commands: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    errors: Mutex<BTreeMap<String, u64>>,
    /// The time of the last traffic sample, the totals then (commands, bytes in, bytes out), and their rates per second.
    last_sample: Mutex<(Instant, [u64; 3], [u64; 3])>,
}

impl Client {
    pub fn record_activity(&self, wall_ms: u64, state: &ConnectionState, command: &'static str) {
        self.active_ms.store(wall_ms, Ordering::Relaxed);
        let mut latest = lock(&self.latest);
        latest.1 = command;
        if latest.0 != *state {
            latest.0 = state.clone();
        }
    }

    pub fn set_deadline(&self, deadline: Option<Instant>) {
        self.deadline.store(deadline.map_or(0, |deadline| deadline.0), Ordering::Relaxed);
    }

    pub fn deadline(&self) -> Option<Instant> {
        Some(Instant(self.deadline.load(Ordering::Relaxed))).filter(|deadline| deadline.0 > 0)
    }

    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Relaxed)
    }

    fn info(&self) -> ClientInfo {
        let (state, command) = lock(&self.latest).clone();
        ClientInfo {
            state: ConnectionState { is_blocked: self.blocked.load(Ordering::Relaxed), ..state },
            address: self.from.to_string(),
            door_address: self.local.to_string(),
            since_ms: self.since_ms,
            active_ms: self.active_ms.load(Ordering::Relaxed),
            command: command.into(),
            output_bytes: self.pushes.bytes(),
            ..ClientInfo::default()
        }
    }
}

impl Clients {
    pub fn register(&self, from: SocketAddr, local: SocketAddr, port: PortKind, since_ms: u64) -> Arc<Client> {
        // A dual-stack socket reports an IPv4 address as `::ffff:a.b.c.d`.
        let [from, local] = [from, local].map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let latest = Mutex::new((ConnectionState::new(id, false), ""));
        let (active_ms, deadline) = (AtomicU64::new(since_ms), AtomicU64::new(0));
        let (killed, blocked) = (AtomicBool::new(false), AtomicBool::new(false));
        let client = Arc::new(Client {
            id,
            from,
            local,
            port,
            pushes: PushQueue::default(),
            since_ms,
            active_ms,
            deadline,
            killed,
            blocked,
            latest,
        });
        lock(&self.all).insert(id, client.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        client
    }

    pub fn unregister(&self, id: u64) {
        self.buffers.forget(id);
        if lock(&self.all).remove(&id).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub fn find(&self, id: u64) -> Option<Arc<Client>> {
        lock(&self.all).get(&id).cloned()
    }

    /// Marks a client as killed, which hides it from the list.
    pub fn mark_killed(&self, id: u64) {
        if let Some(client) = lock(&self.all).get(&id) {
            client.killed.store(true, Ordering::Relaxed);
        }
    }

    pub fn set_blocked(&self, client: &Client, is_blocked: bool) {
        match (client.blocked.swap(is_blocked, Ordering::AcqRel), is_blocked) {
            (false, true) => _ = self.blocked.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.blocked.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }

    pub fn mark_unblocked(&self, id: u64) {
        if let Some(client) = lock(&self.all).get(&id) {
            self.set_blocked(client, false);
        }
    }

    /// The number of clients that wait in a blocking command.
    pub fn blocked(&self) -> usize {
        self.blocked.load(Ordering::Relaxed)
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
        (self.last_id.load(Ordering::Relaxed), self.refused.load(Ordering::Relaxed))
    }

    /// Commands, bytes in and bytes out since startup.
    pub fn traffic(&self) -> (u64, u64, u64) {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (load(&self.commands), load(&self.bytes_in), load(&self.bytes_out))
    }

    /// The clients with these ids, oldest first.
    pub fn list(&self, ids: impl RangeBounds<u64>) -> Vec<ClientInfo> {
        lock(&self.all).range(ids).filter(|(_, client)| !client.is_killed()).map(|(_, client)| client.info()).collect()
    }
}
