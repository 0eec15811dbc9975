//! Records which nodes are busy with a large value, for the routers and stores that suspend deadlines meanwhile.
//!
//! Progress on a connection can be observed. Copying a value in memory and syncing it to disk cannot, so those steps are allowed a
//! time that depends on the size. `control::transfer_notices` tells the other nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_store::large_transfers::{LARGE_TRANSFER_BYTES, LargeTransfers};
use keyval_types::{Instant, NodeId};
use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;
use crate::actors::state::health::Latest;

/// A node counts as busy with a large value, which suspends command timeouts, for at least this long after its last progress.
const MIN_ALLOWANCE: Duration = Duration::from_secs(1);

/// The longest that one copy of a large value may suspend command timeouts. It is enough for the largest frame.
pub const MAX_ALLOWANCE: Duration = Duration::from_secs(35);

/// The slowest rates that are expected of a worker and of the archive, in bytes per second.
const COPY_RATE: f64 = (16 << 20) as f64;
const ARCHIVE_RATE: f64 = (8 << 20) as f64;

/// A node's busy period is extended only by more than this, because each change is passed to every router and store.
const RESOLUTION: Duration = Duration::from_millis(100);

pub struct TransferTracker {
    me: NodeId,
    transfers: Mutex<Arc<LargeTransfers>>,
    /// Counts the changes of `transfers`, so that readers can skip the lock.
    version: AtomicU64,
    /// When the last busy period in `transfers` ends, mirrored here so that `is_active` needs no lock.
    latest: AtomicU64,
    /// Until when the large archive write in progress may suspend command timeouts.
    archiving_until: Latest<Instant>,
    /// Notified when this node makes progress with a large value, so that the peers are told.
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

    /// Marks this node as busy for the time that copying a message of this size may take. Small messages are ignored.
    #[inline]
    pub fn record_progress(&self, bytes: usize, now: impl FnOnce() -> Instant) {
        if bytes >= LARGE_TRANSFER_BYTES {
            self.extend(now(), self.me, MIN_ALLOWANCE + Duration::from_secs_f64(bytes as f64 / COPY_RATE));
            self.progress.notify_one();
        }
    }

    /// Marks this node as busy because a worker is in one long operation. If that goes on, the next call follows within `interval`.
    pub fn record_long_step(&self, now: Instant, interval: Duration) {
        self.extend(now, self.me, MIN_ALLOWANCE + interval);
        self.progress.notify_one();
    }

    /// Marks this node as busy because writes wait for the mesh to spread.
    pub fn record_wait_for_room(&self, now: Instant) {
        self.extend(now, self.me, MIN_ALLOWANCE);
        self.progress.notify_one();
    }

    /// Counts a node as busy with a large value for `span` from now, which suspends the timeouts of commands that wait for it.
    pub fn extend(&self, now: Instant, node: NodeId, span: Duration) {
        let until = now + span.min(MAX_ALLOWANCE);
        let mut transfers = lock(&self.transfers);
        if until > transfers.until(node) + RESOLUTION {
            Arc::make_mut(&mut transfers).extend(now, node, until);
            self.latest.store(transfers.latest().0, Ordering::Relaxed);
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Records the start of an archive write or compaction step of this size. Returns when it should have finished even on a slow
    /// disk, or `now` for a small one.
    pub fn begin_archiving(&self, now: Instant, bytes: usize) -> Instant {
        if bytes < LARGE_TRANSFER_BYTES {
            return now;
        }
        let until = now + Duration::from_secs_f64(bytes as f64 / ARCHIVE_RATE);
        self.archiving_until.set(until);
        self.progress.notify_one();
        until
    }

    /// Records that the archive operation has ended, so that it no longer keeps this node marked as busy.
    pub fn end_archiving(&self) {
        self.archiving_until.set(Instant::default());
    }

    /// Keeps this node marked as busy while a large archive write is in progress. Returns how much longer it counts as busy.
    pub fn renew(&self, now: Instant) -> Duration {
        if now < self.archiving_until.get() {
            self.extend(now, self.me, MIN_ALLOWANCE);
        }
        lock(&self.transfers).until(self.me).since(now)
    }

    /// Whether any node is busy with a large value.
    #[inline]
    pub fn is_active(&self, now: impl FnOnce() -> Instant) -> bool {
        let latest = self.latest.load(Ordering::Relaxed);
        latest > 0 && now().0 < latest
    }

    /// Until when each node is busy with a large value, if that has changed since version `seen`. Updates `seen`.
    #[inline]
    pub fn changed_since(&self, seen: &mut u64) -> Option<Arc<LargeTransfers>> {
        let version = self.version.load(Ordering::Acquire);
        (std::mem::replace(seen, version) != version).then(|| lock(&self.transfers).clone())
    }
}
