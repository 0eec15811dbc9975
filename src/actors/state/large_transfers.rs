//! Records which nodes are busy with a large value, for the routers and stores that suspend deadlines meanwhile.
//!
//! Progress on a connection is observed. Copying a value in memory and syncing it to disk cannot be, so those steps get a time
//! allowance by size. `control::transfer_notices` tells the other nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_machines::large_transfers::{LARGE_TRANSFER_BYTES, LargeTransfers};
use keyval_types::{Instant, NodeId};
use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;
use crate::actors::state::health::Latest;

/// A node counts as busy for at least this long after its last progress.
const MIN_ALLOWANCE: Duration = Duration::from_secs(1);

/// No allowance for copying is longer, which covers the largest frame.
pub const MAX_ALLOWANCE: Duration = Duration::from_secs(35);

/// The slowest rates that are expected of a worker and of the archive, in bytes per second.
const COPY_RATE: f64 = (16 << 20) as f64;
const ARCHIVE_RATE: f64 = (8 << 20) as f64;

/// Smaller extensions are not recorded, since each one is passed to every router and store.
const RESOLUTION: Duration = Duration::from_millis(100);

pub struct TransferTracker {
    me: NodeId,
    transfers: Mutex<Arc<LargeTransfers>>,
    /// Counts the changes of `transfers`, so that readers can skip the lock.
    version: AtomicU64,
    /// [`LargeTransfers::latest`], likewise.
    latest: AtomicU64,
    /// When the allowance of the large archive write in progress ends.
    archiving_until: Latest<Instant>,
    /// Notified when this node makes progress.
    pub progress: Notify,
}

impl TransferTracker {
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            transfers: Mutex::default(),
            version: AtomicU64::new(0),
            latest: AtomicU64::new(0),
            archiving_until: Latest::default(),
            progress: Notify::new(),
        }
    }

    /// This node has made progress with a message of this size, or is about to copy it. Small messages are ignored.
    #[inline]
    pub fn record_progress(&self, bytes: usize, now: impl FnOnce() -> Instant) {
        if bytes >= LARGE_TRANSFER_BYTES {
            self.extend(now(), self.me, MIN_ALLOWANCE + Duration::from_secs_f64(bytes as f64 / COPY_RATE));
            self.progress.notify_one();
        }
    }

    /// A worker is in a long step. The next report follows within `interval` if the step goes on.
    pub fn record_long_step(&self, now: Instant, interval: Duration) {
        self.extend(now, self.me, MIN_ALLOWANCE + interval);
        self.progress.notify_one();
    }

    /// Counts a node as busy for `span` from now.
    pub fn extend(&self, now: Instant, node: NodeId, span: Duration) {
        let until = now + span.min(MAX_ALLOWANCE);
        let mut transfers = lock(&self.transfers);
        if until > transfers.until(node) + RESOLUTION {
            Arc::make_mut(&mut transfers).extend(now, node, until);
            self.latest.store(transfers.latest().0, Ordering::Relaxed);
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// An archive write or compaction step of this size begins. Returns when its allowance ends, which is `now` for a small one.
    pub fn begin_archiving(&self, now: Instant, bytes: usize) -> Instant {
        if bytes < LARGE_TRANSFER_BYTES {
            return now;
        }
        let until = now + Duration::from_secs_f64(bytes as f64 / ARCHIVE_RATE);
        self.archiving_until.set(until);
        self.progress.notify_one();
        until
    }

    /// The archive operation has succeeded or failed.
    pub fn end_archiving(&self) {
        self.archiving_until.set(Instant::default());
    }

    /// Extends this node's entry if a large archive write is in progress, and returns the time left on the entry.
    pub fn renew(&self, now: Instant) -> Duration {
        if now < self.archiving_until.get() {
            self.extend(now, self.me, MIN_ALLOWANCE);
        }
        lock(&self.transfers).until(self.me).since(now)
    }

    /// Whether any node is busy.
    pub fn is_active(&self, now: Instant) -> bool {
        now.0 < self.latest.load(Ordering::Relaxed)
    }

    /// The current entries, if they have changed since the version `seen`, which is updated.
    #[inline]
    pub fn changed_since(&self, seen: &mut u64) -> Option<Arc<LargeTransfers>> {
        let version = self.version.load(Ordering::Acquire);
        (std::mem::replace(seen, version) != version).then(|| lock(&self.transfers).clone())
    }
}
