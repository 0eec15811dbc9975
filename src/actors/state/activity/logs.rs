//! A node's slow log, large-request and large-reply logs, and latency events. The lock is taken only when a threshold is crossed.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use keyval_dispatch::statistics::{CommandLog, Config, LatencyEvent, LatencyEvents, LogEntry, LogKind};
use keyval_types::{Instant, Now};

use crate::actors::runtime::sync::lock;

#[derive(Default)]
pub struct Logs {
    /// The lowest threshold of the slow log, the latency monitor and the incidents, in nanoseconds. A faster command skips the lock.
    notable_ns: AtomicU64,
    /// The lower of the large-request and large-reply logs' thresholds. A smaller command skips the lock.
    notable_bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    config: Config,
    commands: [CommandLog; 3],
    latency: LatencyEvents,
}

impl State {
    fn record_latency(&mut self, event: LatencyEvent, wall_ms: u64, nanos: u64) {
        let ms = nanos / 1_000_000;
        if (1..=ms).contains(&self.config.latency_threshold_ms) {
            self.latency.record(event, wall_ms / 1000, ms);
        }
    }
}

impl Logs {
    pub fn new(config: Config) -> Self {
        let logs = Self::default();
        logs.configure(config);
        logs
    }

    pub fn configure(&self, config: Config) {
        let [slow_us, request, reply] = config.logs.map(|limits| limits.threshold.unwrap_or(u64::MAX));
        let latency_ms = Some(config.latency_threshold_ms).filter(|ms| *ms > 0).unwrap_or(u64::MAX);
        let logged_ns = slow_us.min(latency_ms.saturating_mul(1000)).saturating_mul(1000);
        self.notable_ns.store(logged_ns.min(super::SLOW_NS), Ordering::Relaxed);
        self.notable_bytes.store(request.min(reply), Ordering::Relaxed);
        let mut state = lock(&self.state);
        state.commands.iter_mut().zip(config.logs).for_each(|(log, limits)| log.truncate(limits.max_len));
        state.config = config;
    }

    pub fn config(&self) -> Config {
        lock(&self.state).config.clone()
    }

    /// Whether a command of this duration may have to be recorded.
    #[inline]
    pub fn is_slow(&self, nanos: u64) -> bool {
        nanos >= self.notable_ns.load(Ordering::Relaxed)
    }

    /// Whether a request or reply of this size may have to be recorded.
    #[inline]
    pub fn is_large(&self, bytes: usize) -> bool {
        bytes as u64 >= self.notable_bytes.load(Ordering::Relaxed)
    }

    /// Adds a command to each log whose threshold it reaches. `sizes` are the request and reply bytes. `nanos` is `None` if the time is
    /// logged elsewhere, as that of `EXEC` is under its queued commands. Returns its id in the slow log, if it is there.
    pub fn record_command(
        &self,
        entry: &LogEntry,
        event: LatencyEvent,
        nanos: Option<u64>,
        sizes: [usize; 2],
    ) -> Option<u64> {
        let state = &mut *lock(&self.state);
        nanos.into_iter().for_each(|nanos| state.record_latency(event, entry.at_ms, nanos));
        let values = [nanos.map(|nanos| nanos / 1000), Some(sizes[0] as u64), Some(sizes[1] as u64)];
        let newest = |state: &State| state.commands[LogKind::Slow as usize].entries().next().map(|(id, _)| id);
        let earlier = newest(state);
        for ((log, limits), value) in state.commands.iter_mut().zip(state.config.logs).zip(values) {
            if let Some((value, _)) = value.zip(limits.threshold).filter(|(value, threshold)| value >= threshold) {
                log.push(LogEntry { value, ..entry.clone() }, limits.max_len);
            }
        }
        newest(state).filter(|id| Some(*id) != earlier)
    }

    /// Records an event that lasted from `start` until `now`, if it reaches the threshold.
    pub fn record_latency(&self, event: LatencyEvent, start: Instant, now: Now) {
        let nanos = now.instant.0.saturating_sub(start.0);
        if self.is_slow(nanos) {
            lock(&self.state).record_latency(event, now.wall_ms, nanos);
        }
    }

    pub fn command_log(&self, kind: LogKind) -> CommandLog {
        lock(&self.state).commands[kind as usize].clone()
    }

    pub fn latency_events(&self) -> LatencyEvents {
        lock(&self.state).latency.clone()
    }

    pub fn reset_command_log(&self, kind: LogKind) {
        lock(&self.state).commands[kind as usize].truncate(0);
    }

    pub fn reset_latency(&self, events: &[LatencyEvent]) {
        lock(&self.state).latency.reset(events);
    }
}
