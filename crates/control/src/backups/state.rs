//! The replicated state of the scheduled backups, and its changes.

use std::collections::BTreeMap;

use keyval_messages::ownership::{Member, MemberState, Order};
use keyval_types::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::Schedule;
use crate::dictionary::Dictionary;
use crate::setting_value;

/// After this many failures in a row another node tries, in case the cause is the runner's own disk, network or credentials.
const FAILURES_PER_RUNNER: u32 = 3;

/// A stored time that is further ahead than this comes from a wrong clock. Waiting for it could stop the backups for years.
const MAX_CLOCK_LEAD_MS: u64 = 2 * 3_600_000;

/// One node's `[backup]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A [`Schedule`]. It is stored as text, so that applying a command does not depend on the parser.
    pub schedule: String,
    /// A directory or `s3://BUCKET/PREFIX`.
    pub target: String,
    /// How many backups are kept.
    pub keep: usize,
}

/// An attempt that is running. All times here are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The name of the runner.
    pub node: String,
    /// The scheduled time after which the backup is named.
    pub scheduled_ms: u64,
    /// When the attempt began.
    pub started_ms: u64,
}

/// A complete and verified backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completed {
    /// The name of the node that took it.
    pub node: String,
    /// The path or URL to give to `keyval restore`.
    pub location: String,
    /// The scheduled time after which it is named.
    pub scheduled_ms: u64,
    /// The point in time that the data reflects.
    pub cut_ms: u64,
    /// How long the attempt took.
    pub duration_ms: u64,
    /// How long client writes were paused. None if an earlier attempt took the snapshot.
    pub paused_ms: Option<u64>,
    /// The number of keys.
    pub keys: u64,
    /// The size of the stored data.
    pub bytes: u64,
    /// What the backup lacks, also compared with earlier ones, and what is unsafe about its location.
    pub warnings: Vec<String>,
    /// Why older backups could not be deleted afterwards.
    pub retention_error: Option<String>,
}

/// The latest of the attempts that have failed since the last backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the node that made the attempt.
    pub node: String,
    /// What went wrong.
    pub error: String,
    /// When the attempt ended.
    pub failed_ms: u64,
    /// When the next attempt is due.
    pub retry_ms: u64,
    /// How many attempts in a row have failed.
    pub count: u32,
}

/// The part of the dictionary about scheduled backups. Fields are numbered in snapshots, so new ones go last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// May include nodes that have left the roster.
    pub(crate) plans: BTreeMap<NodeId, Plan>,
    /// When the first plan was registered. Earlier scheduled times do not count as missed.
    pub(crate) since_ms: u64,
    /// The number of the latest attempt.
    pub(crate) attempts: u64,
    /// The process that made the latest attempt.
    pub(crate) runner: Option<(NodeId, Incarnation)>,
    /// The latest attempt, until it has ended.
    pub(crate) running: Option<Attempt>,
    pub(crate) last: Option<Completed>,
    pub(crate) failure: Option<Failure>,
    pub(crate) completed_total: u64,
    pub(crate) failed_total: u64,
}

impl Backups {
    /// Whether no node has ever had a schedule.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// The last complete backup.
    pub fn last(&self) -> Option<&Completed> {
        self.last.as_ref()
    }

    /// The node whose turn it is to start an attempt. None if no node with a plan is up.
    pub(super) fn next_runner(&self, dictionary: &Dictionary, commander: Option<NodeId>) -> Option<NodeId> {
        let is_ready = |member: &Member| member.serves() && member.standing == MemberState::Up && !member.drains;
        let ready: Vec<NodeId> =
            self.plans.keys().copied().filter(|node| dictionary.member(*node).is_some_and(is_ready)).collect();
        let has_had_its_turn = self.running.is_none()
            && self.failure.as_ref().is_some_and(|failure| failure.count.is_multiple_of(FAILURES_PER_RUNNER));
        match self.runner.and_then(|(previous, _)| ready.iter().position(|node| *node == previous)) {
            Some(index) => Some(ready[(index + usize::from(has_had_its_turn)) % ready.len()]),
            None => commander.filter(|node| ready.contains(node)).or(ready.first().copied()),
        }
    }

    /// The first scheduled time that no backup covers.
    pub(super) fn due_ms(&self, schedule: &Schedule, now_ms: u64) -> u64 {
        let covered = self.last.as_ref().map_or(0, |last| last.cut_ms.max(last.scheduled_ms));
        let since_ms = if is_plausible(self.since_ms, now_ms) { self.since_ms } else { 0 };
        if is_plausible(covered, now_ms) { schedule.next_after(covered.max(since_ms)) } else { now_ms }
    }

    /// When the next attempt starts.
    pub(super) fn next_attempt_ms(&self, schedule: &Schedule, now_ms: u64) -> u64 {
        match &self.failure {
            Some(failure) if is_plausible(failure.retry_ms, now_ms) => failure.retry_ms,
            Some(_) => now_ms,
            None => self.due_ms(schedule, now_ms),
        }
    }

    pub(crate) fn failures_in_a_row(&self) -> u32 {
        self.failure.as_ref().map_or(0, |failure| failure.count)
    }

    pub(super) fn last_duration_ms(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.duration_ms)
    }
}

fn is_plausible(time_ms: u64, now_ms: u64) -> bool {
    time_ms <= now_ms.saturating_add(MAX_CLOCK_LEAD_MS)
}

/// A change to [`Backups`]. A late or repeated one has no effect. The variants are numbered in the Raft log, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// Sets or withdraws a node's plan.
    Register {
        /// The node and its current incarnation.
        process: (NodeId, Incarnation),
        /// None withdraws the plan.
        plan: Option<Plan>,
        /// The node's wall clock.
        wall_ms: u64,
    },
    /// Starts an attempt, if the previous one has ended.
    Start {
        /// The runner and its current incarnation.
        process: (NodeId, Incarnation),
        /// One more than the number of the previous attempt.
        number: u64,
        /// The attempt.
        attempt: Attempt,
    },
    /// Ends the running attempt with a backup.
    Complete {
        /// The number of the attempt.
        number: u64,
        /// The backup.
        backup: Completed,
    },
    /// Ends the running attempt without a backup.
    Fail {
        /// The number of the attempt.
        number: u64,
        /// What went wrong.
        failure: Failure,
    },
}

impl BackupChange {
    /// The name of the internal setting as which a change travels to the commander and through the Raft log. No operator can set it.
    pub const KEY: &'static str = "backup.change";

    /// The order that asks the commander for the change.
    pub fn to_order(&self) -> Order {
        Order::Configure { key: Self::KEY.into(), value: setting_value::encode(self) }
    }
}
