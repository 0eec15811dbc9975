//! Applies changes to mesh-wide settings, and pauses of client writes.
//!
//! The number of ranges and the timing are fixed when the mesh is founded, because the mapping of keys and running leases depend
//! on them.

use std::time::Duration;

use crate::dictionary::Dictionary;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{GiveUp, MeshSettings, OnTotalLoss, Pause, ReplicationMode};
use keyval_types::{FeatureLevel, Version};

/// The largest `replication.factor`.
pub const MAX_FACTOR: u8 = 9;

/// The largest `election.voters`.
pub const MAX_VOTERS: u8 = 15;

/// The longest duration setting. Small multiples of it must not overflow when added to an instant.
const MAX_DURATION: Duration = Duration::from_secs(10 * 366 * 86_400);

impl Dictionary {
    pub(super) fn configure(&mut self, key: &str, value: &str) -> Result<Vec<Event>, String> {
        if let Some(change) = self.group_change(key, value) {
            return self.change_groups(&change?);
        }
        let changed = with_setting(&self.settings, self.version.next(), key, value)?;
        if changed == self.settings {
            return Err(format!("{key} is {value} already"));
        }
        let event = self.event(EventKind::SettingChanged, None, Vec::new(), format!("{key} is {value} now"));
        self.settings = changed;
        Ok(vec![event])
    }

    /// Whether setting `key` to `value` would change anything.
    ///
    /// # Errors
    /// The reason for the operator, if the key or value is invalid.
    pub fn would_configure(&self, key: &str, value: &str) -> Result<bool, String> {
        if let Some(change) = self.group_change(key, value) {
            return self.would_change_groups(&change?);
        }
        let changed = with_setting(&self.settings, self.version.next(), key, value)?;
        if changed.pin_zero {
            self.require_feature_level(FeatureLevel::TRANSACTIONS).map_err(|why| format!("{key} {why}"))?;
        }
        // Refused here and not in `with_setting`, because a command that is already in the log must apply as it did on every node.
        if value.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
            let (minutes, months) = (value.replace('M', "m"), value.replace('M', "month"));
            return Err(format!("{key}: the unit M is ambiguous: write {minutes} for minutes or {months} for months"));
        }
        Ok(changed != self.settings)
    }

    /// The reply to an operator whose change of a setting is in this dictionary.
    pub(crate) fn describe_setting(&self, key: &str, value: &str) -> Vec<String> {
        match self.group_change(key, value) {
            Some(Ok(change)) => self.describe_group_change(&change),
            _ => vec![format!("{key} is {value}")],
        }
    }

    /// Whether pausing (Some) or resuming (None) would change anything. A second pause does not replace the first, except that an
    /// indefinite pause replaces a timed one.
    pub fn would_pause(&self, pause: Option<Pause>) -> bool {
        match (pause, self.paused) {
            (Some(new), Some(old)) => new.for_ms.is_none() && old.for_ms.is_some(),
            (new, old) => new.is_some() != old.is_some(),
        }
    }

    /// Pauses or resumes client writes.
    pub(super) fn pause(&mut self, pause: Option<Pause>) -> Result<Vec<Event>, String> {
        if !self.would_pause(pause) {
            return Err(self.describe_pause().into());
        }
        self.paused = pause;
        Ok(vec![self.event(
            EventKind::SettingChanged,
            pause.map(|pause| pause.by),
            Vec::new(),
            self.describe_pause().into(),
        )])
    }

    /// Describes whether client writes are paused.
    pub fn describe_pause(&self) -> &'static str {
        if self.paused.is_some() { "client writes are paused" } else { "client writes are resumed" }
    }
}

/// The settings after `key` is set to `value` in dictionary version `version`. Fails if the result is inconsistent.
fn with_setting(settings: &MeshSettings, version: Version, key: &str, value: &str) -> Result<MeshSettings, String> {
    let mut new = settings.clone();
    match key {
        "replication.factor" => new.factor = number(key, value, 1..=MAX_FACTOR)?,
        "replication.min_copies" => new.min_copies = number(key, value, 1..=MAX_FACTOR)?,
        "replication.mode" => {
            new.mode = match value {
                "value" => ReplicationMode::Value,
                "command" => ReplicationMode::Command,
                _ => return Err(format!("{key} must be value or command, not {value}")),
            }
        }
        "replication.read_any" => match value {
            "true" => new.read_any = new.read_any.or(Some(version)),
            "false" if new.read_any.is_none() => {}
            "false" => (new.read_any, new.read_any_until) = (None, Some(version)),
            _ => return Err(format!("{key} must be true or false, not {value}")),
        },
        "replication.on_total_loss" => {
            new.on_total_loss = match value {
                "recover" => OnTotalLoss::Recover,
                "wait" => OnTotalLoss::Wait,
                _ => return Err(format!("{key} must be recover or wait, not {value}")),
            }
        }
        "replication.give_up" => {
            new.give_up = match value {
                "auto" | "by_copies" => GiveUp::ByCopies,
                "never" => GiveUp::Never,
                _ => GiveUp::After(span(key, value)?),
            }
        }
        "replication.repair_after" => new.repair_after = span(key, value)?,
        "databases.pin_zero" => {
            new.pin_zero = value.parse().map_err(|_| format!("{key} must be true or false, not {value}"))?;
        }
        "election.voters" => new.voters = number(key, value, 1..=MAX_VOTERS)?,
        "node_expiry" => new.node_expiry = span(key, value)?,
        "archive.wait_for_members" => new.wait_for_members = span(key, value)?,
        "failure_timeout" | "clock_drift" | "ranges" => {
            return Err(format!("{key} is fixed when the mesh is founded"));
        }
        _ => return Err(format!("{key} is not a mesh-wide setting")),
    }
    check_consistent(&new)?;
    Ok(new)
}

fn check_consistent(settings: &MeshSettings) -> Result<(), String> {
    let timing = &settings.timing;
    if settings.min_copies > settings.factor {
        return Err(format!(
            "replication.min_copies {} is more than replication.factor {}",
            settings.min_copies, settings.factor
        ));
    }
    if let GiveUp::After(span) = settings.give_up
        && span < timing.sole_lease()
    {
        return Err(format!("replication.give_up is shorter than 4 failure_timeouts, {:?}", timing.sole_lease()));
    }
    if matches!(settings.give_up, GiveUp::After(span) if span >= settings.node_expiry) {
        return Err("node_expiry is not longer than replication.give_up".into());
    }
    if settings.node_expiry < timing.voter_timeout() {
        return Err(format!("node_expiry is shorter than 10 failure_timeouts, {:?}", timing.voter_timeout()));
    }
    Ok(())
}

fn number(key: &str, value: &str, allowed: std::ops::RangeInclusive<u8>) -> Result<u8, String> {
    let number = value.parse().ok().filter(|number| allowed.contains(number));
    number.ok_or_else(|| format!("{key} must be a number from {} to {}, not {value}", allowed.start(), allowed.end()))
}

fn span(key: &str, value: &str) -> Result<Duration, String> {
    let span = humantime::parse_duration(value).ok().filter(|span| *span <= MAX_DURATION);
    span.ok_or_else(|| format!("{key} must be a duration like 90s or 15m, ten years at most, not {value}"))
}
