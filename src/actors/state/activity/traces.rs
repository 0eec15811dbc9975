//! The traces of the slow log's entries, and the slowest entries of the last day.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use keyval_dispatch::statistics::LogEntry;
use keyval_messages::node::traces::{Trace, TraceRequest, TracedCommand};
use keyval_types::{Database, Instant};
use tokio::sync::Notify;
use tokio::sync::mpsc::Sender;

use crate::actors::runtime::sync::lock;
use crate::actors::state::messages::Caller;

/// The most entries that wait for their traces. Slower ones replace quicker ones.
const MAX_UNTRACED: usize = 16;

const MAX_TRACES: usize = 1024;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Each hour has its own share, so that a bad one does not displace the others.
const SLOWEST_PER_HOUR: usize = 8;

/// A new entry of the slow log.
pub struct Untraced {
    pub id: u64,
    /// Its value is the duration in microseconds.
    pub entry: LogEntry,
    pub database: Database,
    pub ended: Instant,
    pub is_cheap: bool,
}

#[derive(Default)]
pub struct Traces {
    pub has_untraced: Notify,
    untraced: Mutex<Vec<Untraced>>,
    /// By the id of the entry.
    recent: Mutex<BTreeMap<u64, Trace>>,
    pub slowest: Mutex<Slowest>,
    /// The requests of other nodes, once a task serves them.
    pub requests: OnceLock<Sender<(Caller, TraceRequest)>>,
}

impl Traces {
    /// Returns false if the request is dropped.
    pub fn offer_request(&self, caller: Caller, request: TraceRequest) -> bool {
        self.requests.get().is_some_and(|requests| requests.try_send((caller, request)).is_ok())
    }

    pub fn offer(&self, command: Untraced) {
        let mut untraced = lock(&self.untraced);
        let place = untraced.partition_point(|other| other.entry.value >= command.entry.value);
        untraced.insert(place, command);
        untraced.truncate(MAX_UNTRACED);
        self.has_untraced.notify_one();
    }

    /// The slowest is first.
    pub fn take_untraced(&self) -> Vec<Untraced> {
        std::mem::take(&mut lock(&self.untraced))
    }

    pub fn insert(&self, id: u64, trace: Trace) {
        let mut recent = lock(&self.recent);
        recent.insert(id, trace);
        if recent.len() > MAX_TRACES {
            recent.pop_first();
        }
    }

    pub fn get(&self, id: u64) -> Option<Trace> {
        lock(&self.recent).get(&id).cloned()
    }
}

/// The slowest commands of the last day, the slowest first.
#[derive(Default)]
pub struct Slowest(Vec<TracedCommand>);

impl Slowest {
    fn of_hour(&self, at_ms: u64) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(move |index| self.0[*index].command.at_ms / HOUR_MS == at_ms / HOUR_MS)
    }

    pub fn admits(&self, at_ms: u64, duration_us: u64) -> bool {
        self.of_hour(at_ms).nth(SLOWEST_PER_HOUR - 1).is_none_or(|last| self.0[last].command.duration_us < duration_us)
    }

    pub fn add(&mut self, entry: TracedCommand) {
        let at_ms = entry.command.at_ms;
        self.0.insert(self.0.partition_point(|other| other.command.duration_us >= entry.command.duration_us), entry);
        let displaced = self.of_hour(at_ms).nth(SLOWEST_PER_HOUR);
        displaced.into_iter().for_each(|index| _ = self.0.remove(index));
    }

    /// Drops the entries that are older than a day. Returns whether there were any.
    pub fn expire(&mut self, now_ms: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|entry| entry.command.at_ms.abs_diff(now_ms) < DAY_MS);
        self.0.len() < before
    }

    pub fn entries(&self) -> &[TracedCommand] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::activity::SlowCommand;

    use super::*;

    #[test]
    fn the_slowest_entries_outlast_quicker_ones_for_a_day() {
        let mut slowest = Slowest::default();
        let quick = (0..10_000).map(|number| (number * 1000, 10 + number % 7));
        for (at_ms, duration_us) in [(0, 5_000)].into_iter().chain(quick) {
            let (arguments, client, client_name) = Default::default();
            let command = SlowCommand { id: 0, at_ms, duration_us, arguments, client, client_name };
            slowest.add(TracedCommand::new(command, None));
        }
        assert_eq!((slowest.entries().len(), slowest.entries()[0].command.duration_us), (3 * SLOWEST_PER_HOUR, 5_000));
        assert!(!slowest.admits(1, 16) && slowest.admits(1, 17));
        assert!(slowest.expire(DAY_MS) && slowest.entries()[0].command.duration_us == 16);
    }
}
