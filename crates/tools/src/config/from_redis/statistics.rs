//! Converts the directives of the slow log, the command logs and latency tracking.

use super::conversion::Conversion;

impl Conversion {
    pub(super) fn statistics(&mut self) -> Result<(), String> {
        // Each row: the Redis directive, the keyval setting, its unit, and the least value that enables the feature.
        for (name, key, unit, least) in [
            ("slowlog-log-slower-than", "commandlog.slower_than", "us", 0),
            ("latency-monitor-threshold", "latency.monitor_threshold", "ms", 1),
        ] {
            let Some(threshold) = self.take(name) else { continue };
            let value = Some(threshold.integer()?).filter(|value| *value >= least);
            self.report.convert(&threshold, key, value.map_or("never".into(), |value| format!("{value}{unit}")))?;
        }
        for (name, key) in [
            ("slowlog-max-len", "commandlog.slow_max_len"),
            ("commandlog-large-request-max-len", "commandlog.large_request_max_len"),
            ("commandlog-large-reply-max-len", "commandlog.large_reply_max_len"),
        ] {
            let Some(length) = self.take(name) else { continue };
            self.report.convert(&length, key, length.count()?)?;
        }
        self.size_threshold(
            "commandlog-request-larger-than",
            "commandlog.request_larger_than",
            "commandlog.large_request_max_len",
        )?;
        self.size_threshold(
            "commandlog-reply-larger-than",
            "commandlog.reply_larger_than",
            "commandlog.large_reply_max_len",
        )?;
        if let Some(tracking) = self.take("latency-tracking") {
            self.report.convert(&tracking, "latency.tracking", tracking.is_yes()?)?;
        }
        let Some(percentiles) = self.take("latency-tracking-info-percentiles") else { return Ok(()) };
        self.report.convert(&percentiles, "latency.percentiles", percentiles.list()?.join(" "))
    }

    /// Converts the size threshold of a command log. Redis turns the log off with -1, and keyval with a length of 0.
    fn size_threshold(&mut self, name: &str, key: &'static str, length_key: &'static str) -> Result<(), String> {
        let Some(threshold) = self.take(name) else { return Ok(()) };
        match threshold.text()? {
            "-1" => self.report.convert(&threshold, length_key, 0),
            _ => self.report.convert(&threshold, key, threshold.size()?),
        }
    }
}
