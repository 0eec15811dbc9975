//! What a node keeps for `CONFIG`, `SAVE`, `BGREWRITEAOF` and `SHUTDOWN`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use keyval_dispatch::view::NodeStats;
use keyval_messages::config::RuntimeConfig;
use keyval_settings::Settings;
use keyval_types::{Instant, Now};
use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;
use crate::actors::state::peer_figures::PeerFigures;
use crate::io::sockets;

/// The fewest file descriptors that are reserved for uses other than clients: files, the console, and six connections per peer.
const MIN_RESERVED_FILES: u64 = 256;

/// The file descriptors that are reserved for each worker's async runtime.
const FILES_PER_WORKER: u64 = 4;

#[derive(Debug, Default)]
pub struct ServerState {
    /// How many clients the open file limit allows.
    pub client_capacity: usize,
    max_clients: AtomicUsize,
    /// How long a client may be idle before it is disconnected. Zero for no timeout.
    idle_timeout_ms: AtomicU64,
    /// The counters at the last `CONFIG RESETSTAT`.
    pub stats_at_reset: Mutex<NodeStats>,
    pub expired_fields_at_reset: AtomicU64,
    /// What the other nodes have last reported for `INFO`.
    pub peer_figures: PeerFigures,
    /// The time of the last successful save, in Unix seconds, for `LASTSAVE`.
    pub last_save_s: AtomicU64,
    pub is_saving: AtomicBool,
    pub has_background_save_failed: AtomicBool,
    /// The deadline of the full archive compaction that `BGREWRITEAOF` asked for. `None` once the compaction has finished.
    pub compact_until: Mutex<Option<Instant>>,
    /// Whether this node is still passing a `BGREWRITEAOF` on to the nodes that should compact their archives.
    pub is_requesting_compaction: AtomicBool,
    pub shutdown_requested: Notify,
}

impl ServerState {
    pub fn new(settings: &Settings, now: Now) -> Self {
        let state = Self {
            client_capacity: client_capacity(sockets::allow_many(), settings),
            last_save_s: AtomicU64::new(now.wall_ms / 1000),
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
    // The reserve grows with the limit, to leave room for a larger mesh, but never takes more than half of it.
    let reserved = MIN_RESERVED_FILES.max(files / 16) + FILES_PER_WORKER * settings.workers() as u64;
    usize::try_from(files - reserved.min(files / 2)).unwrap_or(usize::MAX)
}
