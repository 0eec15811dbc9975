//! The settings of the command logs and of latency tracking.

use std::time::Duration;

use keyval_messages::statistics::{Config, LogLimits, Percentiles};

use super::text::{Text, clean};

/// `[commandlog]`. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct CommandLogSettings {
    pub slower_than: Option<Duration>,
    pub slow_max_len: usize,
    pub request_larger_than: usize,
    pub large_request_max_len: usize,
    pub reply_larger_than: usize,
    pub large_reply_max_len: usize,
}

/// `[latency]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct LatencySettings {
    pub monitor_threshold: Option<Duration>,
    pub tracking: bool,
    pub percentiles: Percentiles,
}

impl From<&Config> for CommandLogSettings {
    fn from(Config { logs: [slow, request, reply], .. }: &Config) -> Self {
        let bytes = |limits: &LogLimits| limits.threshold.map_or(usize::MAX, |bytes| bytes as usize);
        Self {
            slower_than: slow.threshold.map(Duration::from_micros),
            slow_max_len: slow.max_len as usize,
            request_larger_than: bytes(request),
            large_request_max_len: request.max_len as usize,
            reply_larger_than: bytes(reply),
            large_reply_max_len: reply.max_len as usize,
        }
    }
}

impl From<&Config> for LatencySettings {
    fn from(config: &Config) -> Self {
        Self {
            monitor_threshold: Some(Duration::from_millis(config.latency_threshold_ms)).filter(|it| !it.is_zero()),
            tracking: config.tracks_latency,
            percentiles: config.percentiles.clone(),
        }
    }
}

/// The `commandlog` and `latency` sections, in the units of Valkey's parameters.
pub fn statistics(settings: &super::Settings) -> Config {
    let (log, latency) = (&settings.commandlog, &settings.latency);
    let limits = |threshold, max_len: usize| LogLimits { threshold, max_len: max_len as u64 };
    Config {
        logs: [
            limits(log.slower_than.map(|it| it.as_micros().try_into().unwrap_or(u64::MAX)), log.slow_max_len),
            limits(Some(log.request_larger_than as u64), log.large_request_max_len),
            limits(Some(log.reply_larger_than as u64), log.large_reply_max_len),
        ],
        latency_threshold_ms: latency.monitor_threshold.map_or(0, |it| (it.as_millis() as u64).max(1)),
        tracks_latency: latency.tracking,
        percentiles: latency.percentiles.clone(),
    }
}

impl Text for Percentiles {
    fn read(text: &str) -> Result<Self, String> {
        let numbers = clean(text).replace(',', " ");
        numbers.parse().map_err(|_| "expected up to 32 numbers from 0 to 100, as in \"50 99 99.9\"".into())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}
