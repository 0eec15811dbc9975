//! Folds the mesh's events into incidents, from feature level 9.
//!
//! An incident is a failure with its repair, or a planned change with its moves. The incidents are replicated as part of the
//! [`History`](crate::history::History), and are updated from each committed entry and the dictionary after it. So all nodes have the
//! same ones, and an incident keeps its figures when its events are gone. No decision depends on them.
//!
//! - A node that fails while ranges are still exposed (without a head, or short of copies) joins the incident that exposed them.
//! - A node that fails again within ten minutes joins its earlier incident.
//! - Exposure is measured for the whole mesh, and counts for one incident at a time.
//! - An event belongs to at most one incident.
//! - From feature level 10, what clients suffer without a failure is a `disturbance`, which each node's `detector` reports.
//! - A spread that the mesh has decided on is an incident of its own, and so is its announcement.
//! - The problems in status are reported in the same way (`alarms`).
//! - `flushes` tells one flush from another.
//! - Failures and changes each have their own size limit, and events displace neither.
//!
//! These rules are part of the state machine: builds that differ in them show different incidents.

mod alarms;
mod coverage;
mod detector;
mod disturbance;
pub mod evidence;
mod flushes;
mod incident;
mod report;
#[cfg(test)]
mod tests;
mod wording;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::dictionary::Dictionary;
use crate::event_log::RecordedEvent;
use crate::groups::GroupChange;
use crate::spread::ANNOUNCEMENT;
use coverage::Coverage;
use disturbance::Disturbances;
use flushes::Flushes;
use incident::{Incident, MAX_EVIDENCE_CHARS, SIMULTANEOUS_MS, SpreadNotice, Subject};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::Proposal;
use keyval_messages::node::report::{Disturbance, FlushReport, Report, Symptom};
use keyval_messages::ownership::{Cause, Command, MemberState, SetChain};
use keyval_types::{FeatureLevel, NodeId, Term};

pub use alarms::{is_alarming, is_explained};
pub use detector::{Detector, Reading, Sample};
pub use incident::{Kind, Losses, Outcome};
pub use keyval_messages::node::Trigger;
pub use report::{
    Data, FlushStatus, IncidentDetails, IncidentList, IncidentStatus, NodePart, RangeTime, Reporter, SpreadStatus,
    State,
};
pub use wording::span;

/// A node that fails again within this time is flapping.
const FLAPPING_MS: u64 = 10 * 60_000;

/// Moves and planned changes that follow an incident's last step within this time continue it.
const CONTINUES_MS: u64 = 30_000;

/// An incident names this many shards that have lost writes.
const MAX_NAMED_SHARDS: usize = 32;

/// The most bytes kept of each kind: about 200 failures and 60 changes of one node each.
const LIMITS: [(Kind, usize); 2] = [(Kind::Failure, 128 << 10), (Kind::Change, 32 << 10)];

/// The newest incidents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incidents {
    /// In the order of their ids.
    all: Vec<Arc<Incident>>,
    /// The id of the incident that had the latest event other than a remark.
    current: Option<u64>,
    /// Whether ranges were moving after that event.
    is_moving: bool,
    /// The nodes that have restarted since ranges became exposed.
    restarted: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "Disturbances::is_empty")]
    disturbances: Disturbances,
    #[serde(default, skip_serializing_if = "Flushes::is_empty")]
    flushes: Flushes,
}

/// An event of a committed entry, with what is known when it is recorded.
#[derive(Clone, Copy)]
struct Step<'a> {
    number: u64,
    event: &'a Event,
    /// The time of the entry.
    now_ms: u64,
    /// When the event, or the fault that it reports, happened.
    at_ms: u64,
    /// Whether ranges were exposed before the entry. Its first event may already end that.
    was_exposed: bool,
    dictionary: &'a Dictionary,
}

impl Incidents {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.disturbances.is_empty() && self.flushes.is_empty()
    }

    /// Returns the time and title of each incident that the report opens. Their ids begin with `number`.
    pub(crate) fn on_flushes(&mut self, number: u64, report: &FlushReport) -> Vec<(u64, String)> {
        self.flushes.add(number, report)
    }

    /// Takes the report of the node `name`. If it opens an incident, that gets the id `number`, and its title is returned.
    pub(crate) fn on_disturbance(&mut self, number: u64, report: &Disturbance, name: String) -> Option<String> {
        // A failover makes commands slow, and has an incident already.
        let explains = |it: &Incident| {
            it.is_failure()
                && it.began_ms.abs_diff(report.began_ms).min(it.triggered_ms.abs_diff(report.began_ms))
                    <= SIMULTANEOUS_MS
        };
        let is_brief = report.last_ms.saturating_sub(report.began_ms) <= SIMULTANEOUS_MS;
        let is_explained = report.symptom == Symptom::Latency && is_brief && self.newest(explains).is_some();
        self.disturbances.add((!is_explained).then_some(number), report, name)
    }

    /// Takes the events that applying `proposal` produced, numbered from `first`. `dictionary` is the result.
    pub(crate) fn on_applied(
        &mut self,
        now_ms: u64,
        proposal: &Proposal,
        first: u64,
        events: &[Event],
        dictionary: &Dictionary,
    ) {
        let (mut coverage, was_exposed) = (None, self.exposed().is_some());
        for (number, event) in (first..).zip(events) {
            let step = Step { number, event, now_ms, at_ms: now_ms, was_exposed, dictionary };
            let index = match proposal {
                Proposal::Report(report) if matches!(**report, Report::Shutdown(_)) => {
                    Some(self.begin(step, Trigger::Shutdown, "", |_| {}))
                }
                Proposal::Groups(GroupChange::Spread(reason) | GroupChange::SpreadUrgently(reason)) => {
                    // The moves begin only after a split. With one drone there are none.
                    coverage =
                        Some(Coverage { is_moving: dictionary.drones().count() > 1, ..Coverage::of(dictionary) });
                    Some(self.add_spread(step, true, reason))
                }
                _ => proposal.command().and_then(|command| self.on_command(step, command)),
            };
            match index {
                Some(index) => self.advance(index, step, *coverage.get_or_insert_with(|| Coverage::of(dictionary))),
                None => self.on_remark(step),
            }
        }
        self.trim();
    }

    /// Takes the observed events from number `first` on, which an entry of `term` has added to `history`.
    pub(crate) fn on_observed(
        &mut self,
        now_ms: u64,
        term: Term,
        first: u64,
        history: &VecDeque<Arc<RecordedEvent>>,
        dictionary: &Dictionary,
    ) {
        let was_exposed = self.exposed().is_some();
        for recorded in history.range(history.partition_point(|recorded| recorded.number < first)..) {
            let event = &recorded.event;
            let step =
                Step { number: recorded.number, event, now_ms, at_ms: recorded.wall_ms, was_exposed, dictionary };
            if let Some(reason) = event.text.strip_prefix(ANNOUNCEMENT).filter(|_| event.kind == EventKind::Noticed) {
                self.announce_spread(step, reason);
                continue;
            }
            let index = match event.kind {
                EventKind::CommanderLost => self.on_commander_lost(step, term, history),
                EventKind::Noticed => evidence::of_problem(&event.text)
                    .filter(|_| event.node.is_some())
                    .map(|trigger| self.begin(step, trigger, &event.text, |_| {})),
                _ => None,
            };
            match index {
                Some(index) => self.advance(index, step, Coverage::of(dictionary)),
                None => self.on_remark(step),
            }
        }
        self.trim();
    }

    /// Returns the index of the incident that the event advances, as do the other handlers.
    fn on_command(&mut self, step: Step<'_>, command: &Command) -> Option<usize> {
        let text = step.event.text.as_str();
        let index = match command {
            Command::Admit(node) if evidence::of_admission(text) == Some(Trigger::Restarted) => {
                self.restarted.insert(node.id);
                let index = self.on_absence(step, node.id, Trigger::Restarted, "");
                let subjects = self.edit(index).subjects.iter_mut();
                for subject in subjects.filter(|it| it.node == Some(node.id) && it.is_away()) {
                    subject.outcome = Some(Outcome::Restarted);
                }
                Some(index)
            }
            Command::Admit(_) => evidence::of_admission(text).map(|trigger| self.begin_pending(step, trigger)),
            Command::Stand { node, standing: MemberState::Suspect, evidence, .. } => {
                let step = Step { at_ms: step.now_ms.saturating_sub(evidence::silence_ms(evidence)), ..step };
                Some(self.on_absence(step, *node, evidence::of_suspicion(evidence), evidence))
            }
            Command::Stand { node, standing: MemberState::Up | MemberState::Draining, .. } => {
                self.resolve(*node, Outcome::Up, |it| it.trigger != Trigger::Drain)
            }
            Command::Bury { node, cause, .. } if step.dictionary.member(*node).is_some_and(|it| it.is_dead()) => {
                let trigger = match cause {
                    Cause::Dropped(_) => Trigger::Dropped,
                    Cause::Expired(_) => Trigger::Silent,
                    _ => Trigger::Exited,
                };
                self.absence_of(*node).or_else(|| Some(self.on_absence(step, *node, trigger, "")))
            }
            Command::Remove { node, cause } => {
                let outcome = match cause {
                    Cause::Dropped(_) => Outcome::Dropped,
                    Cause::Drained(_) => Outcome::Drained,
                    Cause::Restarted(_) => Outcome::Replaced,
                    _ => Outcome::Expired,
                };
                self.resolve(*node, outcome, |_| true)
            }
            Command::Drain { drains: true, .. } => Some(self.begin_pending(step, Trigger::Drain)),
            Command::Drain { node, .. } => self.resolve(*node, Outcome::Cancelled, |it| it.trigger == Trigger::Drain),
            Command::SetChains(changes) => {
                // All ranges of one event have the same cause.
                let change = changes.iter().find(|change| step.event.ranges.first() == Some(&change.range))?;
                // A split or merge that is called off moves nothing, and so begins no incident.
                let may_be_regroup =
                    change.cause == Cause::CalledOff && step.dictionary.feature_level() >= FeatureLevel::SHARDS;
                if may_be_regroup && self.exposed().or_else(|| self.continued(CONTINUES_MS, step.now_ms)).is_none() {
                    return None;
                }
                Some(self.on_chains(step, change))
            }
            Command::Assign { .. } => Some(self.begin_rebalance(step, text)),
            Command::Configure { key, .. } if key == "replication.factor" => Some(self.begin_rebalance(step, text)),
            _ => None,
        };
        // An exposure may end with the return or removal of a node that its incident had no room to name.
        let may_end_exposure = matches!(step.event.kind, EventKind::NodeUp | EventKind::NodeRemoved);
        index.or_else(|| self.exposed().filter(|_| may_end_exposure))
    }

    fn on_absence(&mut self, step: Step<'_>, node: NodeId, trigger: Trigger, evidence: &str) -> usize {
        let is_shutdown = |it: &Subject| it.trigger == Trigger::Shutdown && it.outcome.is_none();
        let is_known = |it: &Subject| it.node == Some(node) && (it.is_away() || is_shutdown(it));
        let announced = || {
            let is_recent = |it: &Incident| it.is_active_within(FLAPPING_MS, step.now_ms);
            let index = self.newest(|it| is_recent(it) && it.subjects.iter().any(is_known))?;
            let mut replicas = step.dictionary.chains.iter().flat_map(|chain| &chain.holders);
            replicas.all(|replica| replica.node != node).then_some(index)
        };
        let Some(index) = self.absence_of(node).or_else(announced) else {
            return self.begin(step, trigger, evidence, Subject::go_away);
        };
        self.edit(index).subjects.iter_mut().filter(|it| is_known(it)).for_each(Subject::go_away);
        index
    }

    fn on_chains(&mut self, step: Step<'_>, change: &SetChain) -> usize {
        let ranges = step.event.ranges.len();
        match &change.cause {
            Cause::Lost { evidence, .. } => match evidence::of_problem(evidence) {
                Some(trigger) => self.begin(step, trigger, evidence, |_| {}),
                None => self.on_move(step),
            },
            Cause::Recalled { is_intact: true, .. } => {
                let index = self.on_recovery(step);
                self.edit(index).losses.intact += ranges;
                index
            }
            Cause::Recalled { damaged, .. } if !damaged.is_empty() => self.on_loss(step, |it| &mut it.from_older_copy),
            Cause::Recalled { from, lost, .. } => {
                let is_archived = lost.contains(from) || step.dictionary.member(*from).is_some_and(|it| it.node.shares);
                self.on_loss(step, |it| if is_archived { &mut it.from_archive } else { &mut it.from_older_copy })
            }
            Cause::BegunAnew { from: Some(_), .. } => self.on_loss(step, |it| &mut it.from_older_copy),
            Cause::BegunAnew { from: None, .. } => self.on_loss(step, |it| &mut it.emptied),
            Cause::Left(node) | Cause::HandedOver { from: node, .. } if self.is_shutdown(step, *node, change) => {
                self.begin_for(step, Some(*node), Trigger::Shutdown, "", |_| {})
            }
            Cause::CaughtUp(node) => {
                let index = self.on_move(step);
                let incident = self.edit(index);
                incident.copies += ranges;
                if step.was_exposed && !incident.names(*node) {
                    incident.copies_elsewhere += ranges;
                }
                index
            }
            _ => self.on_move(step),
        }
    }

    /// Whether a node has left a chain without a replacement. Only one that shuts down does, unless links or archives are failing.
    fn is_shutdown(&self, step: Step<'_>, node: NodeId, change: &SetChain) -> bool {
        let is_impaired = |it: &Incident| {
            it.is_active_within(CONTINUES_MS, step.now_ms)
                && it.subjects.iter().any(|it| matches!(it.trigger, Trigger::Link | Trigger::Archive))
        };
        change.holders.iter().all(|replica| replica.node != node)
            && change.holders.iter().filter(|replica| replica.state.serves()).count()
                < coverage::wanted_copies(step.dictionary)
            && !step.dictionary.is_draining(node)
            && self.newest(is_impaired).is_none()
    }

    fn on_move(&mut self, step: Step<'_>) -> usize {
        let continued = self.exposed().or_else(|| self.continued(CONTINUES_MS, step.now_ms));
        continued.unwrap_or_else(|| self.begin_rebalance(step, ""))
    }

    fn on_recovery(&mut self, step: Step<'_>) -> usize {
        let continued = self.exposed().or_else(|| self.continued(CONTINUES_MS, step.now_ms));
        let failure = continued.filter(|index| self.all[*index].is_failure());
        failure.unwrap_or_else(|| self.begin(step, Trigger::Restarted, "", |_| {}))
    }

    fn on_loss(&mut self, step: Step<'_>, counter: impl FnOnce(&mut Losses) -> &mut usize) -> usize {
        let index = self.on_recovery(step);
        let incident = self.edit(index);
        *counter(&mut incident.losses) += step.event.ranges.len();
        let shards = &mut incident.lossy_shards;
        shards.extend(step.event.ranges.iter().map(|range| step.dictionary.shard_of(*range).first_range()));
        shards.sort_unstable();
        shards.dedup();
        shards.truncate(MAX_NAMED_SHARDS + 1);
        index
    }

    fn on_commander_lost(
        &mut self,
        step: Step<'_>,
        term: Term,
        history: &VecDeque<Arc<RecordedEvent>>,
    ) -> Option<usize> {
        let event = step.event;
        let own_report = evidence::of_lost_leadership(&event.text);
        if own_report == Some(Trigger::Handover) {
            return Some(self.begin(step, Trigger::Handover, "", |_| {}));
        }
        // A follower's report in the commander's own term shows only that this follower missed it.
        let was_replaced = event.term < term;
        if !was_replaced && own_report.is_none() {
            return None;
        }
        let index = self.begin(step, Trigger::Commander, &event.text, |_| {});
        if was_replaced {
            let elected =
                history.iter().find(|it| it.event.kind == EventKind::CommanderElected && it.event.term > event.term);
            let leaderless_ms = elected.map_or(step.now_ms, |it| it.wall_ms).saturating_sub(step.at_ms);
            let incident = self.edit(index);
            incident.leaderless_ms = incident.leaderless_ms.max(leaderless_ms);
        }
        Some(index)
    }

    /// Lists an event that advances no incident under the one that it accompanies, if any.
    fn on_remark(&mut self, step: Step<'_>) {
        if matches!(step.event.kind, EventKind::SettingChanged | EventKind::ClockSkew) {
            return;
        }
        let absence = step.event.node.and_then(|node| self.absence_of(node));
        if let Some(index) = absence.or_else(|| self.exposed()).or_else(|| self.continued(SIMULTANEOUS_MS, step.now_ms))
        {
            self.edit(index).add_event(step.number);
        }
    }

    /// An announcement takes in no later events. Only the commander's forecast tells that it lasts.
    fn announce_spread(&mut self, step: Step<'_>, reason: &str) {
        let index = self.add_spread(step, false, reason);
        let incident = self.edit(index);
        incident.add_event(step.number);
        incident.ended_ms = Some(step.now_ms);
    }

    fn add_spread(&mut self, step: Step<'_>, has_begun: bool, reason: &str) -> usize {
        self.all.push(Arc::new(Incident {
            id: step.number,
            kind: Kind::Change,
            began_ms: step.at_ms,
            subjects: vec![Subject::new(None, String::new(), Trigger::Rebalance, &step.event.text)],
            spread: Some(SpreadNotice { has_begun, reason: reason.chars().take(MAX_EVIDENCE_CHARS).collect() }),
            ..Incident::default()
        }));
        self.all.len() - 1
    }

    fn begin_pending(&mut self, step: Step<'_>, trigger: Trigger) -> usize {
        self.begin(step, trigger, "", |subject| subject.is_pending = true)
    }

    fn begin_rebalance(&mut self, step: Step<'_>, reason: &str) -> usize {
        self.begin_for(step, None, Trigger::Rebalance, reason, |_| {})
    }

    fn begin(&mut self, step: Step<'_>, trigger: Trigger, evidence: &str, then: impl FnOnce(&mut Subject)) -> usize {
        self.begin_for(step, step.event.node, trigger, evidence, then)
    }

    /// Adds a subject to the incident that it overlaps or repeats, or else to a new one.
    fn begin_for(
        &mut self,
        step: Step<'_>,
        node: Option<NodeId>,
        trigger: Trigger,
        evidence: &str,
        then: impl FnOnce(&mut Subject),
    ) -> usize {
        let kind = Kind::of(trigger);
        let joined = match kind {
            Kind::Failure => self.failure_to_join(node, step.now_ms),
            Kind::Change => self.continued(CONTINUES_MS, step.now_ms).filter(|index| !self.all[*index].is_failure()),
        };
        let index = joined.unwrap_or_else(|| {
            self.all.push(Arc::new(Incident { id: step.number, kind, began_ms: step.at_ms, ..Incident::default() }));
            self.all.len() - 1
        });
        let name = node.map(|node| step.dictionary.name_of(node)).unwrap_or_default();
        let subject = Subject::new(node, name, trigger, evidence);
        if let Some(subject) = self.edit(index).add_subject(subject, step.at_ms, step.now_ms) {
            then(subject);
        }
        index
    }

    fn failure_to_join(&self, node: Option<NodeId>, now_ms: u64) -> Option<usize> {
        let is_repeated = |it: &Incident| {
            node.is_some_and(|node| it.names(node))
                && (it.ended_ms.is_none() || it.is_active_within(FLAPPING_MS, now_ms))
        };
        // A fault whose effect is yet to come, such as a lost commander, overlaps with those that are found right after it.
        let is_starting = |it: &Incident| it.onset_ms.is_some() && it.was_just_triggered(now_ms);
        self.newest(|it| it.is_failure() && it.is_exposed())
            .or_else(|| self.newest(|it| it.is_failure() && (is_repeated(it) || is_starting(it))))
    }

    /// Ends what is pending for a node in every incident. Returns the newest of those.
    fn resolve(&mut self, node: NodeId, outcome: Outcome, applies: impl Fn(&Subject) -> bool) -> Option<usize> {
        let is_due = |it: &Subject| it.node == Some(node) && it.is_pending && applies(it);
        let mut newest = None;
        for (index, incident) in self.all.iter_mut().enumerate() {
            if incident.subjects.iter().any(is_due) {
                let subjects = Arc::make_mut(incident).subjects.iter_mut();
                subjects.filter(|it| is_due(it)).for_each(|it| it.resolve(outcome));
                newest = Some(index);
            }
        }
        newest
    }

    /// Adds the event to an incident, and brings all unfinished incidents up to date.
    fn advance(&mut self, current: usize, step: Step<'_>, coverage: Coverage) {
        let have_all_restarted = step.dictionary.drones().all(|member| self.restarted.contains(&member.node.id));
        let incident = self.edit(current);
        incident.add_event(step.number);
        incident.active_ms = step.now_ms;
        // Nodes that restart one after the other leave each range a replica.
        incident.is_whole_mesh |= have_all_restarted && incident.losses != Losses::default();
        let (id, is_new_fault) = (incident.id, incident.onset_ms.is_some() && incident.triggered_ms == step.now_ms);
        let accountable =
            self.exposed().filter(|index| self.all[*index].is_failure() || !is_new_fault).unwrap_or(current);
        for (index, incident) in self.all.iter_mut().enumerate() {
            if incident.ended_ms.is_none() || index == current {
                let share = if index == accountable {
                    coverage
                } else {
                    Coverage { unserved: 0, under_replicated: 0, ..coverage }
                };
                let is_moving = coverage.is_moving && index == current;
                Arc::make_mut(incident).settle(Coverage { is_moving, ..share }, step.now_ms);
            }
        }
        (self.current, self.is_moving) = (Some(id), coverage.is_moving);
        if !coverage.is_exposed() {
            self.restarted.clear();
        }
    }

    /// Drops the oldest incidents of a kind that is over its limit, finished ones first.
    fn trim(&mut self) {
        for (kind, limit) in LIMITS {
            while self.all.iter().filter(|it| it.kind == kind).map(|it| it.size()).sum::<usize>() > limit
                && let Some(index) = (0..self.all.len())
                    .filter(|index| self.all[*index].kind == kind)
                    .min_by_key(|index| self.all[*index].ended_ms.is_none())
            {
                self.all.remove(index);
            }
        }
    }

    fn newest(&self, matches: impl Fn(&Incident) -> bool) -> Option<usize> {
        self.all.iter().rposition(|incident| matches(incident))
    }

    fn exposed(&self) -> Option<usize> {
        self.newest(Incident::is_exposed)
    }

    fn absence_of(&self, node: NodeId) -> Option<usize> {
        self.newest(|incident| incident.subjects.iter().any(|it| it.node == Some(node) && it.is_away()))
    }

    /// The current incident, if its ranges are still moving or its last step was recent.
    fn continued(&self, within_ms: u64, now_ms: u64) -> Option<usize> {
        self.newest(|it| Some(it.id) == self.current && (self.is_moving || it.is_active_within(within_ms, now_ms)))
    }

    fn edit(&mut self, index: usize) -> &mut Incident {
        Arc::make_mut(&mut self.all[index])
    }
}
