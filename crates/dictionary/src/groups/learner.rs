//! Learns key groups on the commander, from the evidence and the loads that the nodes report.
//!
//! Once a second its driver answers the [`Questions`] of [`Learner::prepare`], if there are any,
//! and orders what [`Learner::decide`] returns. Meanwhile it examines the [`Doubt`]s of
//! [`Learner::review`]. An order that is lost follows again from the evidence and the table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_keymap::{GroupTable, Pattern};
use keyval_messages::node::evidence::{EvidenceReport, KeyUse, Shape};
use keyval_types::{Instant, NodeId, RangeId};

use super::cost::Survey;
use super::evidence::{Counts, Window, Work};
use super::family::{disjoint, next_prefix};
use super::plan::{Plan, Planner, Proposal};
use super::review::{Cooldowns, Review};
use super::{Doubt, GroupChange, KeySize, Loads, NodeLoad, Situation, UngroupedWork};

const MAX_EXAMPLES: usize = 256;

/// For this long, a survey may refuse work. A group is added only after a new one.
const SURVEY_LIFETIME: Duration = Duration::from_secs(20);

/// How long a proposal waits for its removals, and how long a refused one is not made again.
const PATIENCE: Duration = Duration::from_secs(60);

/// The keys whose sizes and plain commands the learner must know before it decides.
#[derive(Clone, Debug)]
pub struct Questions {
    /// They do not overlap.
    pub patterns: Vec<Pattern>,
    /// Keys that the transactions have used. A sample would miss a large one.
    pub examples: Vec<Bytes>,
}

/// Decides which groups the commander adds, extends and dissolves.
#[derive(Debug, Default)]
pub struct Learner {
    window: Window,
    loads: Loads,
    review: Review,
    cooldowns: Cooldowns,
    /// The work in the window at the last [`Learner::prepare`].
    works: Vec<Work>,
    survey: Survey,
    survey_expires: Instant,
    /// Whether the survey was made for `works`.
    is_surveyed: bool,
    /// A proposal whose removals were ordered, and when it is given up. No other is made meanwhile.
    waiting: Option<(Proposal, Instant)>,
    ungrouped: Vec<UngroupedWork>,
}

impl Learner {
    /// Takes a node's report.
    pub fn record(&mut self, now: Instant, node: NodeId, load: NodeLoad, evidence: EvidenceReport) {
        self.loads.record(now, node, load);
        self.window.record(now, evidence);
    }

    /// The newest loads of the nodes.
    pub fn loads(&self) -> &Loads {
        &self.loads
    }

    /// The most frequent cross-range work that no group serves, and why.
    pub fn ungrouped(&self) -> &[UngroupedWork] {
        &self.ungrouped
    }

    /// The ranges of the groups that have exceeded their share, and stay.
    pub fn backlogs(&self) -> Vec<RangeId> {
        self.review.backlogs()
    }

    /// Lets time pass, and notes which groups are dissolved. Every node calls it for each new table, and at least once a second.
    pub fn observe(&mut self, now: Instant, table: &GroupTable) {
        self.loads.expire(now);
        self.cooldowns.observe(now, table);
        self.waiting.take_if(|(_, until)| now >= *until);
    }

    /// Forgets what holds only while this node is the commander.
    pub fn step_down(&mut self) {
        *self = Self { cooldowns: std::mem::take(&mut self.cooldowns), ..Self::default() };
    }

    /// The learned groups that may have to be dissolved. Size and load count even if `groups.auto`
    /// is off.
    pub fn review(&mut self, now: Instant, situation: Situation<'_>) -> Vec<Doubt> {
        self.review.run(now, situation, &self.loads)
    }

    /// The change that dissolves a doubted group, unless that would gain nothing. `uses` are those
    /// of its head, and `sizes` those of [`Doubt::keys_to_measure`].
    pub fn conclude(&mut self, doubt: Doubt, uses: &[KeyUse], sizes: Vec<(Bytes, u64)>) -> Option<GroupChange> {
        self.review.conclude(doubt, uses, sizes)
    }

    /// Begins a round. Returns questions if some work may deserve a group.
    pub fn prepare(&mut self, now: Instant, situation: Situation<'_>) -> Option<Questions> {
        self.works = self.window.works(now);
        self.is_surveyed = false;
        let is_needed = self.plan(situation).is_some() || now >= self.survey_expires;
        if !is_needed || self.waiting.is_some() || situation.obstacle().is_some() {
            return None;
        }
        let patterns = roots(&self.works, situation);
        let is_asked = |key: &&Bytes| patterns.iter().any(|pattern| pattern.matches(key));
        let mut seen = BTreeSet::new();
        let distinct = self.window.examples().filter(|key| seen.insert(*key));
        let examples = distinct.filter(is_asked).take(MAX_EXAMPLES).cloned().collect();
        (!patterns.is_empty()).then_some(Questions { patterns, examples })
    }

    /// Takes the answers to this round's questions.
    pub fn answer(&mut self, now: Instant, table: &GroupTable, sizes: Vec<KeySize>, uses: Vec<KeyUse>) {
        self.survey = Survey::new(table, sizes, uses);
        self.survey_expires = now + SURVEY_LIFETIME;
        self.is_surveyed = true;
    }

    /// The next changes of this round. The driver calls it again once they are in the table.
    pub fn decide(&mut self, now: Instant, situation: Situation<'_>) -> Vec<GroupChange> {
        if self.waiting.is_some() {
            let is_pending = |removal: &GroupChange| matches!(removal, GroupChange::Remove { name, .. } if situation.table.named(name).is_some());
            let ready = self.waiting.take_if(|(proposal, _)| !proposal.removals.iter().any(is_pending));
            return ready.filter(|_| situation.obstacle().is_none()).map(|(it, _)| it.addition).into_iter().collect();
        }
        let Some(proposal) = self.is_surveyed.then(|| self.plan(situation)).flatten() else { return Vec::new() };
        if proposal.removals.is_empty() {
            return vec![proposal.addition];
        }
        let removals = proposal.removals.clone();
        self.waiting = Some((proposal, now + PATIENCE));
        removals
    }

    /// Sets the keys of a refused change aside for a while, for a reason that operators see.
    pub fn refuse(&mut self, now: Instant, change: GroupChange, reason: String) {
        let addition = self.waiting.take().map_or(change, |(proposal, _)| proposal.addition);
        if let GroupChange::Add { patterns, .. } = addition {
            self.cooldowns.add(patterns, now + PATIENCE, reason);
        }
    }

    fn plan(&mut self, situation: Situation<'_>) -> Option<Proposal> {
        let Self { loads, survey, review, cooldowns, .. } = &*self;
        let Plan { proposal, ungrouped } = Planner { situation, loads, survey, review, cooldowns }.plan(&self.works);
        self.ungrouped = ungrouped;
        proposal
    }
}

/// The shortest prefixes with sustained work that no group serves. They cover every pattern that a
/// plan can add.
fn roots(works: &[Work], situation: Situation<'_>) -> Vec<Pattern> {
    let is_open = |it: &&Work| it.combination.shape == Shape::Related && !situation.is_served(&it.combination.families);
    let mut by_root: BTreeMap<Pattern, Vec<Counts>> = BTreeMap::new();
    for work in works.iter().filter(is_open) {
        for family in &work.combination.families {
            let prefix = next_prefix(family.start(), 0).map(|start| Pattern::Prefix(Bytes::copy_from_slice(start)));
            by_root.entry(prefix.unwrap_or_else(|| family.clone())).or_default().push(work.counts);
        }
    }
    by_root.retain(|_, counts| counts.drain(..).sum::<Counts>().sustained() > 0.0);
    disjoint(by_root.into_keys().collect())
}
