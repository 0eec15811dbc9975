//! A node's slow log, large-request and large-reply logs, and latency events. The lock is taken only when a threshold is crossed.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use keyval_dispatch::statistics::{CommandLog, Config, LatencyEvent, LatencyEvents, LogEntry, LogKind};
use keyval_messages::node::traces::TracedCommand;
use keyval_types::{Instant, Now};

use crate::actors::runtime::sync::lock;

/// A constant-time command that takes this long has waited for something else.
const MIN_WAIT_US: u64 = 10_000;

const MAX_STALLS: usize = 256;

/// The constant-time commands that have waited at the same time. The slow log has only the first,
/// or a thousand clients would displace the entry of the command that has held them up.
struct Stall {
    id: u64,
    at_ms: u64,
    similar: u64,
}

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
    /// The newest is last.
    stalls: VecDeque<Stall>,
}

impl State {
    /// Counts a command with the newest stall, if it has ended soon after that, compared with its wait.
    fn joins_stall(&mut self, at_ms: u64, duration_us: u64) -> bool {
        let Some(stall) = self.stalls.back_mut() else { return false };
        let joins = at_ms.abs_diff(stall.at_ms) <= duration_us / 1000 / 2;
        stall.similar += u64::from(joins);
        joins
    }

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
        let threshold_us = state.config.logs[LogKind::Slow as usize].threshold.unwrap_or(u64::MAX);
        let has_waited = |us: u64| event == LatencyEvent::FastCommand && us >= MIN_WAIT_US.max(threshold_us);
        // A threshold of zero asks for every command.
        let mut is_folded = |us: u64| threshold_us > 0 && has_waited(us) && state.joins_stall(entry.at_ms, us);
        let slow_us = nanos.map(|nanos| nanos / 1000).filter(|us| !is_folded(*us));
        let values = [slow_us, Some(sizes[0] as u64), Some(sizes[1] as u64)];
        let newest = |state: &State| state.commands[LogKind::Slow as usize].entries().next().map(|(id, _)| id);
        let earlier = newest(state);
        for ((log, limits), value) in state.commands.iter_mut().zip(state.config.logs).zip(values) {
            if let Some((value, _)) = value.zip(limits.threshold).filter(|(value, threshold)| value >= threshold) {
                log.push(LogEntry { value, ..entry.clone() }, limits.max_len);
            }
        }
        let id = newest(state).filter(|id| Some(*id) != earlier)?;
        if slow_us.is_some_and(has_waited) {
            if state.stalls.len() == MAX_STALLS {
                state.stalls.pop_front();
            }
            state.stalls.push_back(Stall { id, at_ms: entry.at_ms, similar: 0 });
        }
        Some(id)
    }

    /// Adds to an entry of the slow log how many commands have waited with it.
    pub fn add_waiters(&self, entry: &mut TracedCommand) {
        let state = lock(&self.state);
        if let Some(stall) = state.stalls.iter().find(|it| (it.id, it.at_ms) == (entry.command.id, entry.command.at_ms))
        {
            entry.is_cheap = true;
            entry.similar = stall.similar;
        }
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
        let mut state = lock(&self.state);
        state.commands[kind as usize].truncate(0);
        if kind == LogKind::Slow {
            state.stalls.clear();
        }
    }

    pub fn reset_latency(&self, events: &[LatencyEvent]) {
        lock(&self.state).latency.reset(events);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length of the slow log after three commands have waited together for 50 ms.
    fn entries_after_a_stall(threshold_us: u64) -> usize {
        let mut config = Config::default();
        config.logs[LogKind::Slow as usize].threshold = Some(threshold_us);
        let logs = Logs::new(config);
        let entry = LogEntry {
            at_ms: 1000,
            value: 0,
            arguments: Vec::new(),
            client: String::new(),
            client_name: String::new(),
        };
        for _ in 0..3 {
            logs.record_command(&entry, LatencyEvent::FastCommand, Some(50_000_000), [0, 0]);
        }
        logs.command_log(LogKind::Slow).entries().count()
    }

    #[test]
    fn commands_that_waited_together_are_one_entry_unless_every_command_is_logged() {
        assert_eq!(entries_after_a_stall(10_000), 1);
        assert_eq!(entries_after_a_stall(0), 3);
    }
}
