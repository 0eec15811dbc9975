//! The parameters of the command logs and of latency tracking.

use std::fmt;
use std::str::FromStr;

use crate::config::RuntimeConfig;

/// The most latency percentiles that may be configured. Bounds the size of `INFO latencystats`, and of the dictionary.
const MAX_PERCENTILES: usize = 32;

/// The command log and latency tracking parameters in effect on a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The limits of the three command logs, in this order: slow commands, large requests, large replies.
    pub logs: [LogLimits; 3],
    /// An event that takes this long is recorded for `LATENCY`. Zero records none.
    pub latency_threshold_ms: u64,
    /// Whether `INFO latencystats` and `LATENCY HISTOGRAM` report anything.
    pub tracks_latency: bool,
    /// The latency percentiles that `INFO latencystats` reports.
    pub percentiles: Percentiles,
}

/// The threshold and the length limit of one command log, such as the slow log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// A command is logged if it reaches this many microseconds (slow log) or bytes (the other logs). None logs nothing.
    pub threshold: Option<u64>,
    /// The most entries that the log keeps.
    pub max_len: u64,
}

/// The latency percentiles to report, each from 0 to 100.
#[derive(Clone, Debug, PartialEq)]
pub struct Percentiles(pub Vec<f64>);

impl Default for Config {
    fn default() -> Self {
        let logs = [10_000, 1 << 20, 1 << 20].map(|threshold| LogLimits { threshold: Some(threshold), max_len: 128 });
        Self { logs, latency_threshold_ms: 0, tracks_latency: true, percentiles: Percentiles::default() }
    }
}

impl Config {
    /// The `CONFIG` parameter name for each command log's [`LogLimits::threshold`].
    pub const THRESHOLDS: [&str; 3] =
        ["commandlog-execution-slower-than", "commandlog-request-larger-than", "commandlog-reply-larger-than"];
    /// The `CONFIG` parameter name for each command log's [`LogLimits::max_len`].
    pub const LENGTHS: [&str; 3] =
        ["commandlog-slow-execution-max-len", "commandlog-large-request-max-len", "commandlog-large-reply-max-len"];
    /// The `CONFIG` parameter name for [`Config::latency_threshold_ms`].
    pub const LATENCY_THRESHOLD: &str = "latency-monitor-threshold";
    /// The `CONFIG` parameter name for [`Config::tracks_latency`].
    pub const LATENCY_TRACKING: &str = "latency-tracking";
    /// The `CONFIG` parameter name for [`Config::percentiles`].
    pub const PERCENTILES: &str = "latency-tracking-info-percentiles";

    /// Overrides a node's own parameters with those that `CONFIG SET` has set. One that is set to `default` keeps the node's value.
    pub fn with(mut self, config: &RuntimeConfig) -> Self {
        fn parsed<T: FromStr>(config: &RuntimeConfig, name: &str) -> Option<T> {
            config.remembered.get(name)?.parse().ok()
        }
        for (index, limits) in self.logs.iter_mut().enumerate() {
            let threshold = parsed::<i64>(config, Self::THRESHOLDS[index]);
            limits.threshold = threshold.map_or(limits.threshold, |threshold| threshold.try_into().ok());
            limits.max_len = parsed(config, Self::LENGTHS[index]).unwrap_or(limits.max_len);
        }
        self.latency_threshold_ms = parsed(config, Self::LATENCY_THRESHOLD).unwrap_or(self.latency_threshold_ms);
        self.tracks_latency = parsed(config, Self::LATENCY_TRACKING).unwrap_or(self.tracks_latency);
        self.percentiles = parsed(config, Self::PERCENTILES).unwrap_or(self.percentiles);
        self
    }
}

impl Default for Percentiles {
    fn default() -> Self {
        Self(vec![50.0, 99.0, 99.9])
    }
}

impl FromStr for Percentiles {
    type Err = &'static str;

    /// Parses percentiles separated by spaces. The error messages match Valkey's.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_whitespace().take(MAX_PERCENTILES + 1).map(|number| number.parse().ok());
        match numbers.collect::<Option<Vec<f64>>>().filter(|numbers| numbers.len() <= MAX_PERCENTILES) {
            None => Err("Invalid latency-tracking-info-percentiles parameters"),
            Some(numbers) if numbers.iter().all(|number| (0.0..=100.0).contains(number)) => Ok(Self(numbers)),
            Some(_) => Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"),
        }
    }
}

impl fmt::Display for Percentiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(f64::to_string).collect::<Vec<_>>().join(" "))
    }
}
