//! The `[backup]` section.

use std::path::PathBuf;

use keyval_dictionary::backups::{Plan, Schedule, TimeZone};
use keyval_types::Database;

use super::text::{Text, clean};

/// The schedule and the target are stored in the dictionary, once for each node.
const MAX_TEXT_BYTES: usize = 512;

/// `[backup]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// A cron expression or an interval. Empty: this node takes no backups.
    pub schedule: String,
    /// A directory or `s3://BUCKET/PREFIX`.
    pub target: Option<PathBuf>,
    /// Whether a mesh without a backup takes one without waiting for the schedule.
    pub first_at_once: bool,
    /// How many backups are kept.
    pub keep: usize,
    /// For how many hours the last backup of each is kept too.
    pub keep_hourly: usize,
    /// The same for days.
    pub keep_daily: usize,
    /// The same for weeks.
    pub keep_weekly: usize,
    /// The zone of a cron expression, and of those days and weeks.
    pub time_zone: TimeZone,
    /// Whether the writes between the backups are stored too.
    pub continuous: bool,
    /// The databases and key groups whose writes are not.
    pub skip: Skipped,
}

/// The value of `backup.skip`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// The entries `db:N`.
    pub databases: Vec<Database>,
    /// The entries `group:NAME`.
    pub groups: Vec<String>,
}

impl Text for Skipped {
    fn read(text: &str) -> Result<Self, String> {
        let mut skipped = Self::default();
        for entry in clean(text).split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let database = entry.strip_prefix("db:").and_then(|number| number.parse().ok()).and_then(Database::new);
            match (database, entry.strip_prefix("group:").filter(|name| !name.is_empty())) {
                (Some(database), _) => skipped.databases.push(database),
                (None, Some(name)) => skipped.groups.push(name.to_owned()),
                (None, None) => return Err("expected entries such as \"db:3\" or \"group:cache\"".into()),
            }
        }
        Ok(skipped)
    }

    fn show(&self) -> String {
        let databases = self.databases.iter().map(|database| format!("db:{database}"));
        databases.chain(self.groups.iter().map(|name| format!("group:{name}"))).collect::<Vec<_>>().join(",")
    }
}

impl Text for TimeZone {
    fn read(text: &str) -> Result<Self, String> {
        clean(text).parse()
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            schedule: String::new(),
            target: None,
            first_at_once: false,
            keep: 7,
            keep_hourly: 0,
            keep_daily: 0,
            keep_weekly: 0,
            time_zone: TimeZone::default(),
            continuous: false,
            skip: Skipped::default(),
        }
    }
}

impl BackupSettings {
    /// None without a schedule.
    pub fn plan(&self) -> Option<Plan> {
        let target = self.target.as_ref().filter(|_| !self.schedule.is_empty())?.display().to_string();
        Some(Plan { schedule: self.time_zone.apply_to(&self.schedule), target, keep: self.keep })
    }

    /// The first key with an unusable value, and the reason.
    pub fn fault(&self) -> Option<(&'static str, String)> {
        let schedule = self.schedule_fault().map(|why| ("backup.schedule", why));
        let target = self.target_fault().map(|why| ("backup.target", why.to_owned()));
        let others = [
            (self.keep == 0, "backup.keep", "must be at least 1"),
            (self.continuous && self.schedule.is_empty(), "backup.continuous", "needs backup.schedule"),
        ];
        schedule
            .or(target)
            .or_else(|| others.into_iter().find_map(|(is_bad, key, why)| is_bad.then(|| (key, why.to_owned()))))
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
        let place = text.get(..5).filter(|scheme| scheme.eq_ignore_ascii_case("s3://")).map(|_| &text[5..]);
        let is_s3 = place.is_some_and(|place| !place.is_empty() && !place.starts_with('/'));
        if (text.contains("://") || text.to_ascii_lowercase().starts_with("s3:")) && !is_s3 {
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
            ("6h", Some("s3://bucket"), 7, None),
            ("6h", Some("s3:/bucket/keyval"), 7, Some("backup.target")),
            ("6h", Some("/backups"), 0, Some("backup.keep")),
        ] {
            let settings = BackupSettings {
                schedule: schedule.into(),
                target: target.map(PathBuf::from),
                keep,
                ..BackupSettings::default()
            };
            assert_eq!(settings.fault().map(|(key, _)| key), key, "{settings:?}");
        }
    }
}
