//! The result of the last scan for large keys and prefixes, and when the next one may start.
//! `store::key_scan` scans.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_messages::activity::LargeKey;
use keyval_messages::node::usage::Prefix;
use keyval_types::Instant;
use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;

/// A result is reused for this many times as long as its scan took, so that a client that polls does not keep a node scanning.
const REUSE_FACTOR: u32 = 10;

const MIN_REUSE: Duration = Duration::from_secs(1);

/// What a scan has found in the ranges that the node heads.
#[derive(Default)]
pub struct Findings {
    /// Largest first.
    pub large: Vec<LargeKey>,
    pub prefixes: Vec<Prefix>,
    /// The number of ranges that were scanned to their ends.
    pub ranges: u32,
}

#[derive(Default)]
pub struct KeyScans {
    state: Mutex<State>,
    /// Notified when no scan is under way any more.
    pub finished: Notify,
}

#[derive(Default)]
struct State {
    findings: Arc<Findings>,
    reuse_until: Instant,
    is_scanning: bool,
    /// A client asked for a new scan during this one, which may have passed a key that was written before the request.
    is_rescan_wanted: bool,
}

impl KeyScans {
    /// Handles a request for the findings. Returns whether the caller must start a scan: none is running, and the last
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
    pub fn finish(&self, findings: Findings, began: Instant, now: Instant) -> bool {
        let mut state = lock(&self.state);
        let reuse_until = now + MIN_REUSE.max(now.since(began) * REUSE_FACTOR);
        *state = State {
            findings: Arc::new(findings),
            reuse_until,
            is_scanning: state.is_rescan_wanted,
            is_rescan_wanted: false,
        };
        if !state.is_scanning {
            self.finished.notify_waiters();
        }
        state.is_scanning
    }

    pub fn is_scanning(&self) -> bool {
        lock(&self.state).is_scanning
    }

    /// The findings of the last scan, and whether another is under way.
    pub fn latest(&self) -> (Arc<Findings>, bool) {
        let state = lock(&self.state);
        (state.findings.clone(), state.is_scanning)
    }
}
