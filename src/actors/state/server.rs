//! What a node keeps for `CONFIG`, `SAVE`, `BGREWRITEAOF` and `SHUTDOWN`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use keyval_commands::view::NodeStats;
use keyval_messages::config::RuntimeConfig;
use keyval_settings::Settings;
use keyval_types::{Instant, NodeId, Now};
use tokio::sync::{Notify, oneshot};

use crate::actors::runtime::sync::lock;
use crate::io::sockets;

/// The least number of file descriptors kept from clients, for the disk, the console and peers, which take six each.
const MIN_RESERVED_FILES: u64 = 256;

/// A worker's runtime has file descriptors of its own.
const FILES_PER_WORKER: u64 = 4;

/// Receives the outcome of a task on another node.
pub type TaskReply = oneshot::Sender<Result<(), String>>;

#[derive(Debug, Default)]
pub struct ServerState {
    /// How many clients the open file limit allows.
    pub client_capacity: usize,
    max_clients: AtomicUsize,
    /// Zero for never.
    idle_timeout_ms: AtomicU64,
    /// The counters at the last `CONFIG RESETSTAT`.
    pub stats_at_reset: Mutex<NodeStats>,
    /// In Unix seconds.
    pub last_save_s: AtomicU64,
    pub is_saving: AtomicBool,
    pub has_background_save_failed: AtomicBool,
    /// Until when the archive is compacted fully whatever the load, unless that finishes sooner.
    pub compact_until: Mutex<Option<Instant>>,
    /// Whether the nodes are being asked for a compaction.
    pub is_requesting_compaction: AtomicBool,
    pub shutdown_requested: Notify,
    pub last_task_id: AtomicU64,
    /// The tasks that other nodes have not answered yet, by id.
    pub tasks: Mutex<BTreeMap<u64, TaskReply>>,
    /// The reports that other nodes have not sent yet, by node and id.
    pub reports: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<String>>>,
}

impl ServerState {
    pub fn new(settings: &Settings, now: Now) -> Self {
        let state = Self {
            client_capacity: client_capacity(sockets::allow_many(), settings),
            last_save_s: AtomicU64::new(now.wall_ms / 1000),
            // A late answer to an earlier process must not match a task of this one.
            last_task_id: AtomicU64::new(now.wall_ms << 16),
            ..Self::default()
        };
        state.apply_client_limits(settings, &RuntimeConfig::default());
        state
    }

    pub fn apply_client_limits(&self, settings: &Settings, config: &RuntimeConfig) {
        let of_mesh = config.max_clients.map(|count| self.client_capacity.min(count as usize));
        self.max_clients.store(of_mesh.unwrap_or(settings.client.max_clients), Ordering::Relaxed);
        let own_ms = settings.client.idle_timeout.map_or(0, |timeout| (timeout.as_millis() as u64).max(1));
        let idle_ms = config.idle_timeout_s.map_or(own_ms, |seconds| u64::from(seconds) * 1000);
        self.idle_timeout_ms.store(idle_ms, Ordering::Relaxed);
    }

    pub fn max_clients(&self) -> usize {
        self.max_clients.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn idle_timeout(&self) -> Option<Duration> {
        let ms = self.idle_timeout_ms.load(Ordering::Relaxed);
        (ms > 0).then(|| Duration::from_millis(ms))
    }

    /// Whether a compaction that `BGREWRITEAOF` asked for is under way.
    pub fn is_compacting(&self, now: Instant) -> bool {
        lock(&self.compact_until).is_some_and(|until| now < until)
    }
}

/// How many clients fit into a limit of open files.
pub fn client_capacity(files: u64, settings: &Settings) -> usize {
    // A higher limit leaves room for a larger mesh. A tiny one is split evenly.
    let reserved = MIN_RESERVED_FILES.max(files / 16) + FILES_PER_WORKER * settings.workers() as u64;
    usize::try_from(files - reserved.min(files / 2)).unwrap_or(usize::MAX)
}
