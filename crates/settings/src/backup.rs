//! The `[backup]` section.

use std::path::PathBuf;

use keyval_control::backups::{Plan, Schedule};

/// The schedule and the target are stored in the dictionary, once for each node.
const MAX_TEXT_BYTES: usize = 512;

/// `[backup]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// A cron expression or an interval. Empty: this node takes no backups.
    pub schedule: String,
    /// A directory or `s3://BUCKET/PREFIX`.
    pub target: Option<PathBuf>,
    /// How many backups are kept.
    pub keep: usize,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self { schedule: String::new(), target: None, keep: 7 }
    }
}

impl BackupSettings {
    /// None without a schedule.
    pub fn plan(&self) -> Option<Plan> {
        let target = self.target.as_ref().filter(|_| !self.schedule.is_empty())?.display().to_string();
        Some(Plan { schedule: self.schedule.clone(), target, keep: self.keep })
    }

    /// The first key with an unusable value, and the reason.
    pub(super) fn fault(&self) -> Option<(&'static str, String)> {
        let schedule = self.schedule_fault().map(|why| ("backup.schedule", why));
        let target = self.target_fault().map(|why| ("backup.target", why.to_owned()));
        schedule.or(target).or_else(|| (self.keep == 0).then(|| ("backup.keep", "must be at least 1".to_owned())))
    }

    fn schedule_fault(&self) -> Option<String> {
        match self.schedule.parse::<Schedule>() {
            _ if self.schedule.is_empty() => None,
            _ if self.schedule.len() > MAX_TEXT_BYTES => Some("is too long".into()),
            Ok(_) => self.target.is_none().then(|| "needs backup.target".into()),
            Err(why) => Some(why),
        }
    }

    fn target_fault(&self) -> Option<&'static str> {
        let text = self.target.as_ref()?.to_string_lossy();
        let place = text.strip_prefix("s3://").and_then(|place| place.split_once('/'));
        let is_s3 = place.is_some_and(|(bucket, prefix)| !bucket.is_empty() && !prefix.trim_matches('/').is_empty());
        if text.contains("://") && !is_s3 {
            return Some("expected a directory or s3://BUCKET/PREFIX");
        }
        (text.len() > MAX_TEXT_BYTES).then_some("is too long")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_names_its_key() {
        for (schedule, target, keep, key) in [
            ("", None, 7, None),
            ("", Some("/backups"), 7, None),
            ("0 3 * * *", Some("s3://bucket/keyval"), 1, None),
            ("6h", None, 7, Some("backup.schedule")),
            ("often", Some("/backups"), 7, Some("backup.schedule")),
            ("6h", Some("gs://bucket/keyval"), 7, Some("backup.target")),
            ("6h", Some("s3://bucket/"), 7, Some("backup.target")),
            ("6h", Some("/backups"), 0, Some("backup.keep")),
        ] {
            let settings = BackupSettings { schedule: schedule.into(), target: target.map(PathBuf::from), keep };
            assert_eq!(settings.fault().map(|(key, _)| key), key, "{settings:?}");
        }
    }
}
