//! The history of latency spikes.

use std::collections::{BTreeMap, VecDeque};

/// An event keeps its worst spike of each of this many seconds.
const MAX_SAMPLES: usize = 160;

/// Something that may take long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LatencyEvent {
    /// A command whose time depends on the data.
    Command,
    /// A command that takes constant time.
    FastCommand,
    /// A write to the archive, with its sync.
    ArchiveSync,
    /// A write to the Raft journal, with its sync.
    JournalSync,
}

/// The spikes of one event. It has at least one sample.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Series {
    /// Unix seconds and milliseconds, oldest first.
    pub samples: VecDeque<(u64, u64)>,
    /// Of all spikes since the last reset.
    pub max_ms: u64,
    pub sum_ms: u64,
    pub count: u64,
}

/// A node's latency spikes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencyEvents(BTreeMap<LatencyEvent, Series>);

impl LatencyEvents {
    /// Records a spike of `ms` milliseconds that ended at a Unix time in seconds.
    pub fn record(&mut self, event: LatencyEvent, at_s: u64, ms: u64) {
        let series = self.0.entry(event).or_default();
        (series.max_ms, series.sum_ms, series.count) = (series.max_ms.max(ms), series.sum_ms + ms, series.count + 1);
        match series.samples.back_mut() {
            Some((second, worst)) if *second == at_s => *worst = ms.max(*worst),
            _ => series.samples.push_back((at_s, ms)),
        }
        if series.samples.len() > MAX_SAMPLES {
            series.samples.pop_front();
        }
    }

    /// The events that have had spikes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LatencyEvent, &Series)> {
        self.0.iter().map(|(event, series)| (*event, series))
    }

    /// Forgets the spikes of these events.
    pub fn reset(&mut self, events: &[LatencyEvent]) {
        self.0.retain(|event, _| !events.contains(event));
    }
}
