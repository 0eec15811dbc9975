//! The part of the dictionary that serves operators: overrides of node settings, the progress of
//! the mirrors and of the continuous backup, the posts to the webhook, and what nodes report of
//! their ports. It needs feature level 10.

use std::collections::{BTreeMap, BTreeSet};

use keyval_messages::node::report::{Deliveries, Follower, FollowerProgress, PlannedStop, Report};
use keyval_messages::status::Problem;
use keyval_types::{Incarnation, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use crate::backups::describe_span;

/// The node settings for which an operator can set one value on all nodes. Nodes parse the values.
pub const OVERRIDABLE: &[&str] = &[
    "backup.continuous",
    "backup.keep",
    "backup.keep_daily",
    "backup.keep_hourly",
    "backup.keep_weekly",
    "backup.schedule",
    "backup.skip",
    "backup.time_zone",
    "memory.compress",
    "recovery.keep_flushed",
];

/// The mesh-wide setting with which only mirrors may write.
pub const READ_ONLY: &str = "read_only";

/// The value that removes an override.
pub const DEFAULT: &str = "default";

/// How often a follower reports its progress.
pub const REPORT_INTERVAL_MS: u64 = 15_000;

/// A follower that has been silent for this long counts as stopped, and after this long as gone.
const STOPPED_MS: u64 = 3 * REPORT_INTERVAL_MS;
const GONE_MS: u64 = 7 * 86_400_000;

/// A greater lag is a problem.
const MAX_LAG_MS: u64 = 60_000;

const MAX_FOLLOWERS: usize = 16;
const MAX_TEXT_BYTES: usize = 512;

/// Fields are numbered in snapshots, so new ones go last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operations {
    overrides: BTreeMap<String, String>,
    is_read_only: bool,
    followers: BTreeMap<Follower, FollowerProgress>,
    /// The number of each node's last report of a disturbance. The history has their contents.
    reports: BTreeMap<NodeId, u64>,
    /// The last incarnation of each node that has reported its shutdown.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    shutdowns: BTreeMap<NodeId, Incarnation>,
    /// The last planned stop of each node. It counts while the roster has that incarnation.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    stops: BTreeMap<NodeId, PlannedStop>,
    /// The number of each node's last report of flushes. The history has their contents.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    flush_reports: BTreeMap<NodeId, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deliveries: Option<Deliveries>,
    /// The address of each drone's replica port. It outlasts restarts, and is empty if the drone has none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    replica_ports: BTreeMap<NodeId, String>,
    /// The last incarnation of each node that has announced the closing of its client ports.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    closings: BTreeMap<NodeId, Incarnation>,
    /// The ranges that were damaged in every archive, and whose loss the operator has yet to accept.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) damaged_ranges: BTreeSet<RangeId>,
}

/// A follower in `MESH STATUS`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerStatus {
    /// The mirror's name. None for the continuous backup.
    pub mirror: Option<String>,
    /// It has all writes up to this Unix time. Zero until its first copy is complete.
    pub as_of_ms: u64,
    /// How far it was behind at its last report, or is now if it has stopped. None until its first copy is complete.
    pub lag_ms: Option<u64>,
    /// Whether its reports have stopped.
    pub stopped: bool,
    /// Why it has failed, until it makes progress again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Operations {
    /// The ranges that are not served, because they were damaged in every archive.
    pub fn damaged_ranges(&self) -> &BTreeSet<RangeId> {
        &self.damaged_ranges
    }

    /// Whether `MESH CONFIGURE` stores this key here.
    pub fn has_setting(key: &str) -> bool {
        key == READ_ONLY || OVERRIDABLE.contains(&key)
    }

    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// The settings that replace those of each node.
    pub fn overrides(&self) -> &BTreeMap<String, String> {
        &self.overrides
    }

    /// Whether only mirrors may write.
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// The state after a change of a setting.
    pub(crate) fn with_setting(&self, key: &str, value: &str) -> Result<Self, String> {
        let mut changed = self.clone();
        if key == READ_ONLY {
            changed.is_read_only = match value.to_ascii_lowercase().as_str() {
                "true" | "on" | "yes" => true,
                "false" | "off" | "no" | DEFAULT => false,
                _ => return Err(format!("{key} must be true or false")),
            };
        } else if value.len() > MAX_TEXT_BYTES || value.contains(char::is_control) {
            return Err(format!("{key} must be one line of at most {MAX_TEXT_BYTES} bytes"));
        } else if value == DEFAULT {
            changed.overrides.remove(key);
        } else {
            changed.overrides.insert(key.to_owned(), value.to_owned());
        }
        Ok(changed)
    }

    /// Whether a report has an effect, which a repeated one has not. `incarnation_of` knows the members of the roster.
    pub(crate) fn is_new(
        &self,
        report: &Report,
        incarnation_of: impl Fn(NodeId) -> Option<Incarnation>,
    ) -> Result<bool, String> {
        match report {
            Report::Disturbance(report) => Ok(self.reports.get(&report.node) != Some(&report.number)),
            Report::Progress(Follower::Mirror(name), _)
                if name.len() > MAX_TEXT_BYTES || name.contains(char::is_control) =>
            {
                Err(format!("a mirror's name must be one line of at most {MAX_TEXT_BYTES} bytes"))
            }
            Report::Progress(follower, progress) => Ok(self.followers.get(follower) != progress.as_ref()),
            Report::Shutdown(node) => Ok(incarnation_of(*node).is_some_and(|it| self.shutdowns.get(node) != Some(&it))),
            Report::Stop(node, stop) => {
                Ok(incarnation_of(*node) == Some(stop.incarnation) && self.stops.get(node) != Some(stop))
            }
            Report::Flushes(report) => Ok(self.flush_reports.get(&report.node) != Some(&report.number)),
            Report::Deliveries(deliveries) => Ok(self.deliveries != *deliveries),
            Report::ReplicaPort(_, address) if address.len() > MAX_TEXT_BYTES || address.contains(is_separator) => {
                Err(format!("the address of a replica port must be one word of at most {MAX_TEXT_BYTES} bytes"))
            }
            Report::ReplicaPort(node, address) => {
                Ok(incarnation_of(*node).is_some() && self.replica_ports.get(node) != Some(address))
            }
            Report::Closing(node, incarnation) => {
                Ok(incarnation_of(*node) == Some(*incarnation) && self.closings.get(node) != Some(incarnation))
            }
        }
    }

    pub(crate) fn record(&mut self, report: &Report, incarnation_of: impl Fn(NodeId) -> Option<Incarnation>) {
        let is_member = |node: NodeId| incarnation_of(node).is_some();
        match report {
            Report::Disturbance(report) => {
                self.reports.retain(|node, _| is_member(*node));
                self.reports.insert(report.node, report.number);
            }
            Report::Progress(follower, progress) => {
                self.followers.remove(follower);
                if progress.is_some() && self.followers.len() >= MAX_FOLLOWERS {
                    let oldest = self.followers.iter().min_by_key(|(_, it)| it.reported_ms).map(|(it, _)| it.clone());
                    self.followers.retain(|other, _| Some(other) != oldest.as_ref());
                }
                self.followers.extend(progress.clone().map(|progress| (follower.clone(), progress)));
            }
            Report::Shutdown(node) => {
                self.shutdowns.retain(|node, _| is_member(*node));
                self.shutdowns.extend(incarnation_of(*node).map(|incarnation| (*node, incarnation)));
            }
            Report::Stop(node, stop) => {
                self.stops.retain(|node, stop| incarnation_of(*node) == Some(stop.incarnation));
                self.stops.insert(*node, *stop);
            }
            Report::Flushes(report) => {
                self.flush_reports.retain(|node, _| is_member(*node));
                self.flush_reports.insert(report.node, report.number);
            }
            Report::Deliveries(deliveries) => self.deliveries.clone_from(deliveries),
            Report::ReplicaPort(node, address) => {
                self.replica_ports.retain(|node, _| is_member(*node));
                self.replica_ports.insert(*node, address.clone());
            }
            Report::Closing(node, incarnation) => {
                self.closings.retain(|node, incarnation| incarnation_of(*node) == Some(*incarnation));
                self.closings.insert(*node, *incarnation);
            }
        }
    }

    /// What has been posted to `alerts.webhook`. None if the commander has no webhook.
    pub fn deliveries(&self) -> Option<&Deliveries> {
        self.deliveries.as_ref()
    }

    /// What a drone has reported as the address of its replica port. None until it has reported.
    pub fn replica_port(&self, node: NodeId) -> Option<&str> {
        self.replica_ports.get(&node).map(String::as_str)
    }

    pub(crate) fn is_closing(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.closings.get(&node) == Some(&incarnation)
    }

    pub(crate) fn stops(&self) -> &BTreeMap<NodeId, PlannedStop> {
        &self.stops
    }

    /// Whether the continuous backup has reported, and has not been turned off since.
    pub fn has_backup_log(&self) -> bool {
        self.followers.contains_key(&Follower::BackupLog)
    }

    /// The followers that have reported within a week.
    pub fn followers(&self, now_ms: u64) -> Vec<FollowerStatus> {
        let status = |(follower, progress): (&Follower, &FollowerProgress)| {
            let silent_ms = now_ms.saturating_sub(progress.reported_ms);
            let stopped = silent_ms > STOPPED_MS;
            let measured_ms = if stopped || progress.failure.is_some() { now_ms } else { progress.reported_ms };
            (silent_ms < GONE_MS).then(|| FollowerStatus {
                mirror: if let Follower::Mirror(name) = follower { Some(name.clone()) } else { None },
                as_of_ms: progress.as_of_ms,
                lag_ms: (progress.as_of_ms > 0).then(|| measured_ms.saturating_sub(progress.as_of_ms)),
                stopped,
                failure: progress.failure.clone(),
            })
        };
        self.followers.iter().filter_map(status).collect()
    }

    /// The findings for `MESH STATUS`.
    pub fn problems(&self, now_ms: u64) -> Vec<Problem> {
        let read_only = self.is_read_only.then(|| Problem {
            code: "read-only".into(),
            grave: false,
            what: "the mesh accepts writes only from a mirror".into(),
            doing: "`keyval mirror --promote` or `keyval ctl config set read_only false` ends that".into(),
        });
        self.followers(now_ms).iter().filter_map(FollowerStatus::problem).chain(read_only).collect()
    }
}

fn is_separator(character: char) -> bool {
    character.is_control() || character.is_whitespace()
}

impl FollowerStatus {
    /// Whether it has stopped or failed, or lags by more than a minute.
    pub fn is_behind(&self) -> bool {
        self.stopped || self.failure.is_some() || self.lag_ms.is_some_and(|lag_ms| lag_ms > MAX_LAG_MS)
    }

    /// Its state as a sentence.
    pub fn describe(&self) -> String {
        let name = self.mirror.as_ref().map_or_else(|| "the continuous backup".into(), |it| format!("the mirror {it}"));
        if let Some(failure) = &self.failure {
            let lag = self.lag_ms.map(|ms| format!(", and is {} behind", describe_span(ms))).unwrap_or_default();
            return format!("{name} has failed{lag}: {failure}");
        }
        match (self.lag_ms.map(describe_span), self.stopped) {
            (Some(lag), false) => format!("{name} is {lag} behind"),
            (Some(lag), true) => format!("{name} has stopped reporting, and is {lag} behind"),
            (None, false) => format!("{name} is making its first copy"),
            (None, true) => format!("{name} has stopped reporting during its first copy"),
        }
    }

    fn problem(&self) -> Option<Problem> {
        let (code, doing) = match self.mirror {
            Some(_) => {
                ("mirror-behind", "check its output and its target; MESH MIRROR FORGET removes one that has ended")
            }
            None => ("backup-log-behind", "check backup.target, and the log of the node that takes the backups"),
        };
        self.is_behind().then(|| Problem {
            code: code.into(),
            grave: false,
            what: self.describe(),
            doing: doing.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_of_a_mirror_grows_once_its_reports_stop() {
        let mut operations = Operations::default();
        let progress = FollowerProgress { as_of_ms: 99_000, reported_ms: 100_000, failure: None };
        let report = Report::Progress(Follower::Mirror("b".into()), Some(progress));
        operations.record(&report, |_| None);
        assert_eq!(operations.is_new(&report, |_| None), Ok(false));
        let seen_at = |now_ms| (operations.followers(now_ms)[0].lag_ms, operations.problems(now_ms).len());
        assert_eq!([seen_at(110_000), seen_at(200_000)], [(Some(1_000), 0), (Some(101_000), 1)]);
        assert_eq!(operations.followers(100_000 + GONE_MS), []);
    }
}
