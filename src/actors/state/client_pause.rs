//! The node's `CLIENT PAUSE`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyval_dispatch::client_control::PauseMode;
use keyval_types::Instant;

/// Until when `CLIENT PAUSE` holds writes, and until when all commands. Of overlapping pauses, the later end time wins.
#[derive(Debug, Default)]
pub struct ClientPause {
    writes_until: AtomicU64,
    /// Until when all commands are held, in monotonic nanoseconds. Never later than `writes_until`.
    all_until: AtomicU64,
}

impl ClientPause {
    pub fn begin(&self, now: Instant, length: Duration, mode: PauseMode) {
        let until = now.0.saturating_add(length.as_nanos().try_into().unwrap_or(u64::MAX));
        self.writes_until.fetch_max(until, Ordering::Relaxed);
        if mode == PauseMode::All {
            self.all_until.fetch_max(until, Ordering::Relaxed);
        }
    }

    pub fn end(&self) {
        self.all_until.store(0, Ordering::Relaxed);
        self.writes_until.store(0, Ordering::Relaxed);
    }

    /// The pause in effect and its remaining milliseconds, if any.
    pub fn remaining(&self, now: Instant) -> Option<(PauseMode, u64)> {
        let mode = self.mode(now)?;
        let until = if mode == PauseMode::All { &self.all_until } else { &self.writes_until };
        Some((mode, Instant(until.load(Ordering::Relaxed)).since(now).as_millis() as u64))
    }

    /// The pause in effect, if any.
    #[inline]
    pub fn mode(&self, now: Instant) -> Option<PauseMode> {
        let lasts = |until: &AtomicU64| now.0 < until.load(Ordering::Relaxed);
        lasts(&self.writes_until).then(|| if lasts(&self.all_until) { PauseMode::All } else { PauseMode::Write })
    }
}
