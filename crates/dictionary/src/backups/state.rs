//! The replicated state of the scheduled backups.

use std::collections::BTreeMap;

use keyval_messages::ownership::{Member, MemberState};
use keyval_types::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::{Attempt, Completed, Failure, Plan, Schedule};
use crate::dictionary::Dictionary;

/// After this many failures in a row another node tries, in case the cause is the runner's own disk, network or credentials.
const FAILURES_PER_RUNNER: u32 = 3;

/// A stored time that is further ahead than this comes from a wrong clock. No backup waits for it.
const MAX_CLOCK_LEAD_MS: u64 = 30_000;

/// The part of the dictionary about scheduled backups. Fields are numbered in snapshots, so new ones go last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// May include nodes that have left the roster.
    pub plans: BTreeMap<NodeId, Plan>,
    /// When the first plan was registered. Earlier scheduled times do not count as missed.
    pub(crate) since_ms: u64,
    /// The number of the latest attempt.
    pub attempts: u64,
    /// The process that made the latest attempt.
    pub runner: Option<(NodeId, Incarnation)>,
    /// The latest attempt, until it has ended.
    pub running: Option<Attempt>,
    /// The last backup that was completed.
    pub last: Option<Completed>,
    /// The last failure, until a backup is completed.
    pub failure: Option<Failure>,
    /// How many backups have been completed.
    pub completed_total: u64,
    /// How many attempts have failed.
    pub failed_total: u64,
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

    /// The nodes that have a plan, and could start an attempt.
    pub fn ready_nodes(&self, dictionary: &Dictionary) -> Vec<NodeId> {
        let is_ready = |member: &Member| member.serves() && member.standing == MemberState::Up && !member.drains;
        self.plans.keys().copied().filter(|node| dictionary.member(*node).is_some_and(is_ready)).collect()
    }

    /// The node whose turn it is to start an attempt. None if no node with a plan is up.
    pub fn next_runner(&self, dictionary: &Dictionary, commander: Option<NodeId>) -> Option<NodeId> {
        let ready = self.ready_nodes(dictionary);
        let has_had_its_turn = self.running.is_none()
            && self.failure.as_ref().is_some_and(|failure| failure.count.is_multiple_of(FAILURES_PER_RUNNER));
        match self.runner.and_then(|(previous, _)| ready.iter().position(|node| *node == previous)) {
            Some(index) => Some(ready[(index + usize::from(has_had_its_turn)) % ready.len()]),
            None => commander.filter(|node| ready.contains(node)).or(ready.first().copied()),
        }
    }

    /// The first scheduled time that no backup covers.
    pub fn due_ms(&self, schedule: &Schedule, now_ms: u64) -> u64 {
        let covered = self.last.as_ref().map_or(0, |last| last.cut_ms.max(last.scheduled_ms));
        let since_ms = if is_plausible(self.since_ms, now_ms) { self.since_ms } else { 0 };
        if is_plausible(covered, now_ms) { schedule.next_after(covered.max(since_ms)) } else { now_ms }
    }

    /// When the next attempt starts.
    pub fn next_attempt_ms(&self, schedule: &Schedule, now_ms: u64) -> u64 {
        match &self.failure {
            Some(failure) if is_plausible(failure.failed_ms, now_ms) => failure.retry_ms,
            Some(_) => now_ms,
            None => self.due_ms(schedule, now_ms),
        }
    }

    /// How many attempts have failed since the last backup.
    pub fn failures_in_a_row(&self) -> u32 {
        self.failure.as_ref().map_or(0, |failure| failure.count)
    }

    /// How long the last backup took. Zero if there is none.
    pub fn last_duration_ms(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.duration_ms)
    }
}

fn is_plausible(time_ms: u64, now_ms: u64) -> bool {
    time_ms <= now_ms.saturating_add(MAX_CLOCK_LEAD_MS)
}
