//! The replicated record of one incident.

use serde::{Deserialize, Serialize};

use super::Trigger;
use super::coverage::Coverage;
use keyval_types::{NodeId, RangeId};

/// The most nodes that an incident names.
pub(super) const MAX_SUBJECTS: usize = 16;

/// Longer evidence is cut. The event has all of it.
pub(super) const MAX_EVIDENCE_CHARS: usize = 200;

/// The most runs of event numbers that an incident keeps. Beyond that it keeps the first and the last ones.
const MAX_RUNS: usize = 32;

/// Triggers that are recorded within this time of each other count as simultaneous.
pub(super) const SIMULTANEOUS_MS: u64 = 10_000;

/// Whether an incident was planned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Something broke.
    #[default]
    Failure,
    /// A join, a drain, an orderly restart or a rebalance.
    Change,
}

impl Kind {
    pub(super) fn of(trigger: Trigger) -> Self {
        match trigger {
            Trigger::Exited | Trigger::Silent | Trigger::Link | Trigger::Archive | Trigger::Disk => Self::Failure,
            Trigger::Restarted | Trigger::Dropped | Trigger::Commander => Self::Failure,
            Trigger::Join | Trigger::Drain | Trigger::Shutdown | Trigger::Handover | Trigger::Rebalance => Self::Change,
        }
    }
}

/// How a node's absence, join or drain ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The same process is in contact with the commander.
    Up,
    /// A new process of the node was admitted.
    Restarted,
    /// An operator dropped the node.
    Dropped,
    /// The node was absent for longer than `node_expiry`.
    Expired,
    /// A new node took its name and address.
    Replaced,
    /// The node finished draining.
    Drained,
    /// Its drain was cancelled.
    Cancelled,
}

/// A node's part in an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subject {
    /// None for a rebalance.
    pub node: Option<NodeId>,
    /// Stored because the node may leave the roster.
    pub name: String,
    pub trigger: Trigger,
    pub evidence: String,
    pub was_commander: bool,
    /// How often the node went away.
    pub absences: u32,
    /// The node is away, joining or draining.
    pub is_pending: bool,
    pub outcome: Option<Outcome>,
}

impl Subject {
    pub fn new(node: Option<NodeId>, name: String, trigger: Trigger, evidence: &str) -> Self {
        Self {
            node,
            name,
            trigger,
            evidence: evidence.chars().take(MAX_EVIDENCE_CHARS).collect(),
            was_commander: trigger == Trigger::Commander,
            absences: 0,
            is_pending: false,
            outcome: None,
        }
    }

    pub fn is_away(&self) -> bool {
        self.is_pending && !matches!(self.trigger, Trigger::Join | Trigger::Drain)
    }

    /// A node that restarts and fails again before it is up has gone away twice.
    pub fn go_away(&mut self) {
        if !self.is_pending || self.outcome.is_some() {
            self.absences = self.absences.saturating_add(1);
        }
        (self.is_pending, self.outcome) = (true, None);
    }

    pub fn resolve(&mut self, outcome: Outcome) {
        self.is_pending = false;
        if outcome == Outcome::Up && self.outcome.is_some() {
            return;
        }
        self.outcome = Some(outcome);
        // Closed connections look like an exit, until the same process returns.
        if (self.trigger, outcome) == (Trigger::Exited, Outcome::Up) {
            self.trigger = Trigger::Link;
        }
    }
}

/// For how long any ranges were in some bad state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Exposure {
    /// The most ranges at one time.
    pub ranges: usize,
    /// The total of the periods that have ended.
    ended_ms: u64,
    /// The start of the current period.
    pub since_ms: Option<u64>,
}

impl Exposure {
    fn update(&mut self, ranges: usize, onset_ms: u64, now_ms: u64) {
        self.ranges = self.ranges.max(ranges);
        if ranges > 0 {
            self.since_ms.get_or_insert(onset_ms);
        } else {
            (self.ended_ms, self.since_ms) = (self.total_ms(now_ms), None);
        }
    }

    pub fn total_ms(&self, now_ms: u64) -> u64 {
        self.ended_ms.saturating_add(self.since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)))
    }
}

/// How many ranges lost all their replicas, by what they continued from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// From the archive of a last replica, or the shared one. Writes that were not synced yet may be lost.
    pub from_archive: usize,
    /// From the copy of a former replica. The writes since it left the chain are lost.
    pub from_older_copy: usize,
    /// From nothing.
    pub emptied: usize,
    /// From a copy that is known to have every acknowledged write.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub intact: usize,
}

impl Losses {
    /// Whether a range has or may have lost writes.
    pub fn has_loss(self) -> bool {
        self.from_archive + self.from_older_copy + self.emptied > 0
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// A spread that `placement.spread = auto` has announced or begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SpreadNotice {
    pub has_begun: bool,
    pub reason: String,
}

/// One failure, several that overlap, or a planned change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incident {
    /// The number of the event that opened it.
    pub id: u64,
    pub kind: Kind,
    pub began_ms: u64,
    /// None while a subject is pending or ranges are exposed, and for a change while ranges move.
    pub ended_ms: Option<u64>,
    /// When the latest trigger was recorded.
    pub triggered_ms: u64,
    /// When the latest event other than a remark was recorded.
    pub active_ms: u64,
    /// When a fault happened whose effect on the ranges the dictionary does not show yet. An exposure counts from then.
    pub onset_ms: Option<u64>,
    pub subjects: Vec<Subject>,
    pub has_more_subjects: bool,
    pub is_whole_mesh: bool,
    pub unserved: Exposure,
    pub under_replicated: Exposure,
    /// The longest time without a commander.
    pub leaderless_ms: u64,
    pub losses: Losses,
    /// Replicas that were filled on nodes other than the subjects while ranges were exposed.
    pub copies_elsewhere: usize,
    /// All replicas that were filled.
    pub copies: usize,
    /// At its end, the roster had fewer drones than the replication factor.
    pub lacks_drones: bool,
    pub event_count: u64,
    /// The numbers of its events, as inclusive runs in ascending order.
    pub runs: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<SpreadNotice>,
    /// The first shards that have or may have lost writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lossy_shards: Vec<RangeId>,
}

impl Incident {
    pub fn is_failure(&self) -> bool {
        self.kind == Kind::Failure
    }

    pub fn announces_spread(&self) -> bool {
        self.spread.as_ref().is_some_and(|spread| !spread.has_begun)
    }

    pub fn is_exposed(&self) -> bool {
        self.unserved.since_ms.is_some() || self.under_replicated.since_ms.is_some()
    }

    pub fn names(&self, node: NodeId) -> bool {
        self.subjects.iter().any(|subject| subject.node == Some(node))
    }

    pub fn is_active_within(&self, span_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.active_ms) <= span_ms
    }

    pub fn was_just_triggered(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.triggered_ms) <= SIMULTANEOUS_MS
    }

    pub fn has_event(&self, number: u64) -> bool {
        self.runs.iter().any(|(first, last)| (*first..=*last).contains(&number))
    }

    pub fn add_event(&mut self, number: u64) {
        self.event_count += 1;
        match self.runs.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => self.runs.push((number, number)),
        }
        if self.runs.len() > MAX_RUNS {
            self.runs.remove(MAX_RUNS / 2);
        }
    }

    /// Adds a subject that happened at `at_ms`, or updates the one that it repeats. None if the incident names too many already.
    pub fn add_subject(&mut self, new: Subject, at_ms: u64, now_ms: u64) -> Option<&mut Subject> {
        let is_failure = self.is_failure();
        let earlier_ms = self.onset_ms.filter(|_| self.was_just_triggered(now_ms));
        self.onset_ms = is_failure.then(|| earlier_ms.map_or(at_ms, |earlier_ms| earlier_ms.min(at_ms)));
        (self.began_ms, self.triggered_ms) = (self.began_ms.min(at_ms), now_ms);
        let is_same = |old: &Subject| old.node == new.node && (is_failure || old.trigger == new.trigger);
        let Some(index) = self.subjects.iter().position(is_same) else {
            if self.subjects.len() == MAX_SUBJECTS {
                self.has_more_subjects = true;
                return None;
            }
            self.subjects.push(new);
            return self.subjects.last_mut();
        };
        let old = &mut self.subjects[index];
        old.was_commander |= new.was_commander;
        // A lost commander is only a symptom, and so is whatever is reported about a node that is away.
        if new.trigger != Trigger::Commander && !old.is_pending {
            (old.trigger, old.evidence, old.outcome) = (new.trigger, new.evidence, None);
        }
        Some(old)
    }

    /// Updates the exposures and the end, given the part of the mesh's state that this incident accounts for.
    pub fn settle(&mut self, coverage: Coverage, now_ms: u64) {
        let onset_ms = if coverage.is_exposed() { self.onset_ms.take() } else { None };
        let onset_ms = onset_ms.filter(|_| self.was_just_triggered(now_ms)).unwrap_or(now_ms);
        self.unserved.update(coverage.unserved, onset_ms, now_ms);
        self.under_replicated.update(coverage.under_replicated, onset_ms, now_ms);
        let is_pending = self.is_exposed() || self.subjects.iter().any(|subject| subject.is_pending);
        let ended_ms = match self.kind {
            _ if is_pending => None,
            // The moves that give a returned node its share again are part of the incident, but not of its duration.
            Kind::Failure => Some(self.ended_ms.unwrap_or(now_ms)),
            Kind::Change => (!coverage.is_moving).then_some(self.active_ms),
        };
        if self.ended_ms.is_none() {
            self.lacks_drones = coverage.lacks_drones;
        }
        self.ended_ms = ended_ms;
    }

    /// The size charged against the limit of its kind, in bytes.
    pub fn size(&self) -> usize {
        let subjects = self.subjects.iter().map(|subject| 112 + subject.name.len() + subject.evidence.len());
        let spread = self.spread.as_ref().map_or(0, |spread| spread.reason.len());
        384 + spread + subjects.sum::<usize>() + 12 * self.runs.len()
    }
}
