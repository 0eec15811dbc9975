//! What `MESH STATUS` and the metrics report about the scheduled backups.

use keyval_messages::status::{Problem, Status};
use serde::{Deserialize, Serialize};

use crate::data_size::DataSize;
use crate::spread::ShardsStatus;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::backups::{Attempt, Completed, Failure, Plan, Schedule, describe_span, describe_time};
use keyval_dictionary::operations::FollowerStatus;

/// A backup may be late by one period of its schedule, within these bounds, plus twice the duration of the last one.
const MIN_GRACE_MS: u64 = 30_000;
const MAX_GRACE_MS: u64 = 3_600_000;

/// How long backups are reported as overdue after the last node with a schedule has left the roster.
const ORPHANED_MS: u64 = 7 * 86_400_000;

/// The reply to `MESH STATUS`.
#[derive(Debug, Serialize, Deserialize)]
pub struct FullStatus {
    /// The state of the mesh.
    #[serde(flatten)]
    pub status: Status,
    /// Absent if no backups are scheduled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// Absent before the node has joined a mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<ShardsStatus>,
    /// The number of search indexes in all databases. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search_indexes: Option<usize>,
    /// The continuous backup and the mirrors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub followers: Vec<FollowerStatus>,
    /// Recent losses and flushes, a failing webhook, and advice. They are not among the problems, because
    /// released tools hold a rolling restart for any problem that they do not know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Problem>,
    /// The data of the asked node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<DataSize>,
    /// The Unix time in milliseconds at which ranges last lost all their replicas, while the history has that event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_loss_ms: Option<u64>,
}

/// The state of the scheduled backups. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The runner's `backup.schedule`.
    pub schedule: String,
    /// The runner's `backup.target`.
    pub target: String,
    /// The runner's `backup.keep`.
    pub keep: usize,
    /// How the last attempt ended: ok, failed, or none.
    pub outcome: String,
    /// The age of the data in the last backup.
    pub age_ms: Option<u64>,
    /// The first scheduled time that no backup covers.
    pub due_ms: u64,
    /// Whether that backup should be complete by now.
    pub overdue: bool,
    /// The name of the node that makes the next attempt. None if no drone with a schedule is up.
    pub runner: Option<String>,
    /// The attempt that is running.
    pub running: Option<Attempt>,
    /// The last complete backup.
    pub last: Option<Completed>,
    /// The last attempt, if it has failed.
    pub failure: Option<Failure>,
    /// The nodes that have other `[backup]` settings than the runner.
    pub differing: Vec<String>,
    /// How many backups the mesh has completed.
    pub completed_total: u64,
    /// How many attempts have failed.
    pub failed_total: u64,
}

impl BackupStatus {
    /// None if no backups are scheduled.
    pub fn of(published: &Published, now_ms: u64) -> Option<Self> {
        let dictionary: &Dictionary = &published.dictionary;
        let backups = dictionary.backups();
        let members = || backups.plans.iter().filter(|(node, _)| dictionary.member(**node).is_some());
        let runner = backups.next_runner(dictionary, published.commander);
        let plan: &Plan = match runner {
            Some(runner) => backups.plans.get(&runner)?,
            None => members().chain(&backups.plans).next()?.1,
        };
        let schedule: Schedule = plan.schedule.parse().ok()?;
        let due_ms = backups.due_ms(&schedule, now_ms);
        let late_ms = now_ms.saturating_sub(due_ms);
        if members().next().is_none() && late_ms > ORPHANED_MS {
            return None;
        }
        let grace_ms = schedule.next_after(due_ms).saturating_sub(due_ms).clamp(MIN_GRACE_MS, MAX_GRACE_MS);
        let outcome = match (&backups.failure, &backups.last) {
            (Some(_), _) => "failed",
            (None, Some(_)) => "ok",
            (None, None) => "none",
        };
        let differing = members().filter(|(_, other)| *other != plan).map(|(node, _)| dictionary.name_of(*node));
        Some(Self {
            schedule: plan.schedule.clone(),
            target: plan.target.clone(),
            keep: plan.keep,
            outcome: outcome.into(),
            age_ms: backups.last.as_ref().map(|last| now_ms.saturating_sub(last.cut_ms)),
            due_ms,
            overdue: late_ms > grace_ms.saturating_add(backups.last_duration_ms().saturating_mul(2)),
            runner: runner.map(|node| dictionary.name_of(node)),
            running: backups.running.clone(),
            last: backups.last.clone(),
            failure: backups.failure.clone(),
            differing: differing.collect(),
            completed_total: backups.completed_total,
            failed_total: backups.failed_total,
        })
    }

    /// The findings for `MESH STATUS`. Only an overdue backup is critical, because a retry may still
    /// make up for a failure.
    pub fn problems(&self) -> Vec<Problem> {
        [self.failed(), self.late(), self.not_pruned(), self.settings_differ()].into_iter().flatten().collect()
    }

    fn failed(&self) -> Option<Problem> {
        let Failure { node, error, failed_ms, count, .. } = self.failure.as_ref()?;
        let times = if *count > 1 { format!(" ({count} failures in a row)") } else { String::new() };
        let what = format!("the scheduled backup failed on {node} at {}{times}: {error}", describe_time(*failed_ms));
        Some(problem("backup-failed", what, self.next_step()))
    }

    fn late(&self) -> Option<Problem> {
        let last = match self.age_ms {
            Some(age_ms) => format!("the last one is {} old", describe_span(age_ms)),
            None => "there is no earlier one".to_owned(),
        };
        let what = format!("the backup that was due at {} is not complete, and {last}", describe_time(self.due_ms));
        self.overdue.then(|| Problem { grave: true, ..problem("backup-overdue", what, self.next_step()) })
    }

    fn next_step(&self) -> String {
        match (&self.running, &self.runner, &self.failure) {
            (_, None, _) => "no drone with a backup.schedule is up; start one, or set it on another drone".into(),
            (Some(Attempt { node, started_ms, .. }), ..) => {
                format!("{node} has been taking a backup since {}", describe_time(*started_ms))
            }
            (None, Some(runner), Some(failure)) => {
                format!("{runner} tries again at {}; check {}", describe_time(failure.retry_ms), self.target)
            }
            (None, Some(runner), None) => format!("{runner} starts it as soon as it reaches a commander"),
        }
    }

    fn not_pruned(&self) -> Option<Problem> {
        let what = format!("old backups could not be deleted: {}", self.last.as_ref()?.retention_error.as_ref()?);
        let doing = format!(
            "this is retried after the next backup; the node must be able to list and delete in {}",
            self.target
        );
        Some(problem("backup-retention", what, doing))
    }

    fn settings_differ(&self) -> Option<Problem> {
        let (first, others) = self.differing.split_first()?;
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let what = format!("the backup settings of {first}{more} differ from those in use");
        let doing = "the settings of the node that takes a backup apply; give all nodes the same, or no schedule";
        Some(problem("backup-settings-differ", what, doing.into()))
    }
}

fn problem(code: &str, what: String, doing: String) -> Problem {
    Problem { code: code.into(), grave: false, what, doing }
}
