//! The recorded history of a run, by key: operation counts and the gaps between acknowledged writes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use super::client::{Event, Outcome};
use keyval_sim::checker::Kind;
use keyval_sim::clock::Time;

/// A key that the clients use during a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The full name, including the run's prefix.
    pub name: String,
    /// True for a counter, which gets `INCR`. False for a register, which gets `GET` and `SET`.
    pub counts: bool,
}

/// All operations that the clients of a run have recorded, by key.
pub struct History {
    pub(super) keys: Vec<Key>,
    /// The wall-clock time at which the workload started.
    wall: SystemTime,
    /// The operations on each key, by index in `keys`, sorted by end time.
    pub(super) histories: BTreeMap<usize, Vec<Event>>,
    /// The keys that could not be deleted. They expire through their TTL.
    pub left: Vec<String>,
}

/// An interval in which no write to a register was acknowledged.
#[derive(Clone, Debug)]
pub struct Gap {
    /// The name of the key that accepted no write.
    pub key: String,
    /// When the last write before the gap was acknowledged.
    pub from: Time,
    /// When the first write after the gap was acknowledged.
    pub to: Time,
    /// The start and the end of the gap, as Unix time in milliseconds.
    pub wall_ms: (u64, u64),
}

impl Gap {
    /// The duration of the gap.
    pub fn length(&self) -> Duration {
        self.to.since(self.from)
    }
}

impl History {
    /// Creates an empty history for a workload that started at `wall`.
    pub fn new(keys: Vec<Key>, wall: SystemTime) -> Self {
        Self { keys, wall, histories: BTreeMap::new(), left: Vec::new() }
    }

    /// Adds the operations of one client.
    pub fn add_events(&mut self, events: Vec<Event>) {
        for event in events {
            self.histories.entry(event.key).or_default().push(event);
        }
        for history in self.histories.values_mut() {
            history.sort_by_key(|event| event.end);
        }
    }

    /// Counts the operations by outcome.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for event in self.histories.values().flatten() {
            match event.what {
                Outcome::Register(Kind::Wrote(_)) => counts.acknowledged += 1,
                Outcome::Register(Kind::MayWrite(_)) => counts.unknown += 1,
                Outcome::Register(Kind::Refused(_)) => counts.refused += 1,
                Outcome::Counted(_) => counts.counted += 1,
                Outcome::MayCount => counts.unknown += 1,
                Outcome::NotCounted => counts.refused += 1,
                Outcome::Register(Kind::Read(_)) | Outcome::Stood(_) | Outcome::Strange(_) => counts.reads += 1,
            }
        }
        counts
    }

    /// All intervals without an acknowledged write to a key that exceed `limit` and ended at or after `after`, longest first.
    pub fn gaps(&self, after: Time, limit: Duration) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for (key, history) in self.histories.iter().filter(|(key, _)| !self.keys[**key].counts) {
            let mut acknowledged: Vec<Time> = history
                .iter()
                .filter(|event| matches!(event.what, Outcome::Register(Kind::Wrote(_))))
                .map(|event| event.end)
                .collect();
            // If the key was never written again, its last gap extends to the end of its history.
            acknowledged.extend(history.last().map(|last| last.end));
            let pairs = acknowledged.windows(2).filter(|pair| pair[1] >= after && pair[1].since(pair[0]) > limit);
            gaps.extend(pairs.map(|pair| self.gap(*key, pair[0], pair[1])));
        }
        gaps.sort_by_key(|gap| std::cmp::Reverse(gap.length()));
        gaps
    }

    /// The longest interval without an acknowledged write to one key, among those that ended at or after `after`.
    pub fn longest_gap(&self, after: Time) -> Option<Gap> {
        self.gaps(after, Duration::ZERO).into_iter().next()
    }

    fn gap(&self, key: usize, from: Time, to: Time) -> Gap {
        let began = self.wall.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
        let wall = |at: Time| began + at.0 / 1_000_000;
        Gap { key: self.keys[key].name.clone(), from, to, wall_ms: (wall(from), wall(to)) }
    }

    /// Lists the writes to the key around a gap, to help explain its length.
    pub fn describe_gap(&self, gap: &Gap) -> String {
        let key = self.keys.iter().position(|key| key.name == gap.key);
        let mut text = format!("{gap}:");
        for event in key.and_then(|key| self.histories.get(&key)).into_iter().flatten() {
            let around = event.end + Duration::from_millis(20) >= gap.from && event.start <= gap.to;
            if around && !matches!(event.what, Outcome::Register(Kind::Read(_))) {
                text += &format!("\n  {event}");
            }
        }
        text
    }
}

/// The number of operations with each outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Writes that were acknowledged.
    pub acknowledged: usize,
    /// Increments that were acknowledged.
    pub counted: usize,
    /// Reads that were answered.
    pub reads: usize,
    /// Writes and increments whose outcome is unknown.
    pub unknown: usize,
    /// Writes and increments that were certainly not applied.
    pub refused: usize,
}

impl Counts {
    /// The number of all operations.
    pub fn total(&self) -> usize {
        self.acknowledged + self.counted + self.reads + self.unknown + self.refused
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, counted, reads, unknown, refused } = self;
        write!(f, "{acknowledged} writes acknowledged, ")?;
        if *counted > 0 {
            write!(f, "{counted} increments acknowledged, ")?;
        }
        write!(f, "{unknown} unknown, {refused} refused; {reads} reads")
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {} to {} ({:?})", self.key, self.from, self.to, self.length())
    }
}
