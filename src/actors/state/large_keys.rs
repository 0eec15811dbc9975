//! The result of the last scan for large keys, and when the next one may start. `store::large_keys` scans.

use std::sync::Mutex;
use std::time::Duration;

use keyval_messages::activity::LargeKey;
use keyval_types::Instant;
use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;

/// A result is reused for this many times as long as its scan took, so that a client that polls does not keep a node scanning.
const REUSE_FACTOR: u32 = 10;

const MIN_REUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct LargeKeys {
    state: Mutex<State>,
    /// Notified when no scan is under way any more.
    pub finished: Notify,
}

#[derive(Default)]
struct State {
    /// The keys that the last scan found, largest first.
    keys: Vec<LargeKey>,
    reuse_until: Instant,
    is_scanning: bool,
    /// A client asked for a new scan during this one, which may have passed a key that was written before the request.
    is_rescan_wanted: bool,
}

impl LargeKeys {
    /// Handles a client's request for the largest keys. Returns whether the caller must start a scan: none is running, and the last
    /// result is too old or `rescan` is set.
    pub fn request(&self, now: Instant, rescan: bool) -> bool {
        let mut state = lock(&self.state);
        if state.is_scanning {
            state.is_rescan_wanted |= rescan;
            return false;
        }
        state.is_scanning = rescan || now >= state.reuse_until;
        state.is_scanning
    }

    /// Keeps the result of a scan. Returns whether the caller must scan again.
    pub fn finish(&self, keys: Vec<LargeKey>, began: Instant, now: Instant) -> bool {
        let mut state = lock(&self.state);
        let reuse_until = now + MIN_REUSE.max(now.since(began) * REUSE_FACTOR);
        *state = State { keys, reuse_until, is_scanning: state.is_rescan_wanted, is_rescan_wanted: false };
        if !state.is_scanning {
            self.finished.notify_waiters();
        }
        state.is_scanning
    }

    pub fn is_scanning(&self) -> bool {
        lock(&self.state).is_scanning
    }

    /// The largest keys of the last scan, and whether another is under way.
    pub fn largest(&self, count: usize) -> (Vec<LargeKey>, bool) {
        let state = lock(&self.state);
        (state.keys.iter().take(count).cloned().collect(), state.is_scanning)
    }
}
