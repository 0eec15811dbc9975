//! Applies changes to mesh-wide settings, and pauses of client writes.
//!
//! The number of ranges and the clock drift are fixed when the mesh is founded. Changes that running leases depend on take two
//! commands (`lease_terms`).

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::compatibility::Compatibility;
use crate::dictionary::Dictionary;
use crate::operations::Operations;
use crate::spread::Spread;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{Chain, GiveUp, Member, MeshSettings, OnTotalLoss, Pause, Replica, ReplicationMode};
use keyval_types::{FeatureLevel, Timing, Version, time_text};

/// The largest `replication.factor`.
pub const MAX_FACTOR: u8 = 9;

/// The largest `election.voters`.
pub const MAX_VOTERS: u8 = 15;

/// The longest duration setting. Small multiples of it must not overflow when added to an instant.
const MAX_DURATION: Duration = Duration::from_secs(10 * 366 * 86_400);

const MAX_UNRECORDED_PAUSE_MS: u64 = 1_000;

const FAILURE_TIMEOUT: &str = "failure_timeout";

/// The failure timeouts with which a node starts. Its other checks of the timing are ratios, which hold for any timeout.
const FAILURE_TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(60);

/// The settings that only nodes of feature level 9 can change safely.
const LEVEL_9_SETTINGS: [&str; 4] =
    [FAILURE_TIMEOUT, "replication.factor", "replication.min_copies", "replication.read_any"];

impl Dictionary {
    pub(super) fn configure(&mut self, key: &str, value: &str) -> Result<Vec<Event>, String> {
        if let Some(change) = self.group_change(key, value) {
            return self.change_groups(&change?);
        }
        if key == Compatibility::KEY {
            return self.change_compatibility(value);
        }
        if key == Spread::KEY {
            return self.change_spread(value);
        }
        if Operations::has_setting(key) {
            return self.override_setting(key, value);
        }
        let changed = self.changed_settings(key, value)?;
        if changed == self.wanted_settings() {
            return Err(format!("{key} is {value} already"));
        }
        self.replace_settings(changed);
        let text = match key {
            FAILURE_TIMEOUT => format!("{key} is changing to {value}"),
            _ => format!("{key} is {value} now"),
        };
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }

    /// The wanted settings with this change. They must also be consistent with the timeout that is still in effect.
    fn changed_settings(&self, key: &str, value: &str) -> Result<MeshSettings, String> {
        if key == FAILURE_TIMEOUT {
            self.require_feature_level(FeatureLevel::KEY_GROUPS).map_err(|why| format!("changing {key} {why}"))?;
        }
        let changed = with_setting(&self.wanted_settings(), self.version.next(), key, value)?;
        check_consistent(&MeshSettings { timing: self.settings.timing, ..changed.clone() })?;
        Ok(changed)
    }

    /// Refuses more replicas than the mesh can have now. Fewer than before are always allowed.
    fn check_attainable(&self, changed: &MeshSettings) -> Result<(), String> {
        let (factor, min_copies) = (changed.factor, changed.min_copies);
        let drones = self.drones().filter(|member| !member.drains).count();
        if factor > self.settings.factor && usize::from(factor) > drones {
            return Err(format!(
                "replication.factor {factor} needs {factor} drones, but the mesh has {drones}; add nodes first"
            ));
        }
        if min_copies <= self.settings.min_copies {
            return Ok(());
        }
        let is_up = |replica: &&Replica| {
            !self.is_dead(replica.node, replica.incarnation) && self.member(replica.node).is_some_and(Member::serves)
        };
        let lacks_replicas = |chain: &Chain| chain.serving().filter(is_up).count() < usize::from(min_copies);
        match self.chains.iter().filter(|chain| lacks_replicas(chain)).count() {
            0 => Ok(()),
            ranges => Err(format!(
                "replication.min_copies {min_copies} would stop the writes to {ranges} ranges, which have fewer replicas now; \
                 try again once `keyval ctl status` shows that they are repaired"
            )),
        }
    }

    /// Whether setting `key` to `value` would change anything.
    ///
    /// # Errors
    /// The reason for the operator, if the key or value is invalid.
    pub fn would_configure(&self, key: &str, value: &str) -> Result<bool, String> {
        if let Some(change) = self.group_change(key, value) {
            return self.would_change_groups(&change?);
        }
        if key == Spread::KEY {
            return self.changed_spread(value).map(|changed| changed.is_some());
        }
        if Operations::has_setting(key) {
            return self.overridden(key, value).map(|changed| changed.is_some());
        }
        if LEVEL_9_SETTINGS.contains(&key) {
            self.require_feature_level(FeatureLevel::KEY_GROUPS).map_err(|why| format!("changing {key} {why}"))?;
        }
        let changed = self.changed_settings(key, value)?;
        self.check_attainable(&changed)?;
        if changed.pin_zero {
            self.require_feature_level(FeatureLevel::TRANSACTIONS).map_err(|why| format!("{key} {why}"))?;
        }
        // Refused here and not in `with_setting`, because a command that is already in the log must apply as it did on every node.
        if value.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
            let (minutes, months) = (value.replace('M', "m"), value.replace('M', "month"));
            return Err(format!("{key}: the unit M is ambiguous: write {minutes} for minutes or {months} for months"));
        }
        Ok(changed != self.wanted_settings())
    }

    /// The reply to an operator whose change of a setting is in this dictionary.
    pub fn describe_setting(&self, key: &str, value: &str) -> Vec<String> {
        match self.group_change(key, value) {
            Some(Ok(change)) => self.describe_group_change(&change),
            _ if key == FAILURE_TIMEOUT && self.settings != self.wanted_settings() => vec![
                format!("{key} is changing to {value}"),
                format!(
                    "it stays {} until every node that holds ranges has learnt of the change, and the old leases have expired",
                    time_text::format_duration(self.settings.timing.failure_timeout)
                ),
            ],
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
        let before = std::mem::replace(&mut self.paused, pause);
        // The pauses of backups would displace the operators' changes from the history.
        let is_brief = pause.or(before).and_then(|pause| pause.for_ms).is_some_and(|ms| ms <= MAX_UNRECORDED_PAUSE_MS);
        if is_brief && self.feature_level() >= FeatureLevel::OPERATIONS {
            return Ok(Vec::new());
        }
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
        FAILURE_TIMEOUT => new.timing = Timing { failure_timeout: failure_timeout(value)?, ..new.timing },
        "clock_drift" | "ranges" => {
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

fn number(key: &str, value: &str, allowed: RangeInclusive<u8>) -> Result<u8, String> {
    let number = value.parse().ok().filter(|number| allowed.contains(number));
    number.ok_or_else(|| format!("{key} must be a number from {} to {}, not {value}", allowed.start(), allowed.end()))
}

fn failure_timeout(value: &str) -> Result<Duration, String> {
    let timeout = time_text::parse_duration(value).ok().filter(|timeout| FAILURE_TIMEOUTS.contains(timeout));
    timeout.ok_or_else(|| format!("{FAILURE_TIMEOUT} must be a duration from 100ms to 60s, not {value}"))
}

fn span(key: &str, value: &str) -> Result<Duration, String> {
    let span = time_text::parse_duration(value).ok().filter(|span| *span <= MAX_DURATION);
    span.ok_or_else(|| format!("{key} must be a duration like 90s or 15m, ten years at most, not {value}"))
}
