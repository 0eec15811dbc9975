//! What a node measures about its commands: counters, latency histograms, command logs and latency spikes. Plain data.

mod command_log;
mod histogram;
mod latency;

pub use command_log::{CommandLog, LogEntry, LogKind};
pub use histogram::{BUCKETS, Histogram};
pub(crate) use latency::Series;
pub use latency::{LatencyEvent, LatencyEvents};

/// The statistics of one command or subcommand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandStats {
    /// The calls that ran, including the failed ones.
    pub calls: u64,
    /// Their total time in nanoseconds.
    pub total_ns: u64,
    /// The calls that were refused before they ran.
    pub rejected: u64,
    /// The calls that ran and replied with an error.
    pub failed: u64,
    /// The latency of the calls, except those that scripts made.
    pub histogram: Histogram,
}

impl CommandStats {
    /// Whether the command was neither called nor rejected.
    pub fn is_empty(&self) -> bool {
        self.calls == 0 && self.rejected == 0
    }

    /// Removes the calls that `earlier` includes.
    pub fn subtract(&mut self, earlier: &Self) {
        self.calls = self.calls.saturating_sub(earlier.calls);
        self.total_ns = self.total_ns.saturating_sub(earlier.total_ns);
        self.rejected = self.rejected.saturating_sub(earlier.rejected);
        self.failed = self.failed.saturating_sub(earlier.failed);
        self.histogram.subtract(&earlier.histogram);
    }
}
