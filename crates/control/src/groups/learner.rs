//! Learns key groups on the commander, from the evidence and the loads that the nodes report.
//!
//! Its driver takes the [`Candidate`]s, estimates the size of each, and orders what [`Learner::decide`] returns. Meanwhile it orders what
//! [`Learner::review`] returns. The learner remembers no orders: each decision follows from the table as it is.
//!
//! - Combinations that share a family or a group are joined. If the whole is refused, each is tried alone.
//! - Rare work is grouped only if it is periodic. It then must be small, and leaves half of the groups to frequent work.
//! - A group begins with at most half the size at which it is dissolved.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use keyval_keymap::{Group, GroupOrigin, GroupTable, Pattern};
use keyval_types::{Instant, NodeId};

use super::evidence::{Combination, Shape};
use super::family::{covers, disjoint, overlap, widen};
use super::plan::{Plan, Step, is_served, name_for, plan};
use super::policy::{Situation, patterns_of, show_bytes};
use super::review::{Cooldowns, MAKES_WAY, Review};
use super::trends::{Counts, SUSTAINED_SECONDS, Trend, Trends};
use super::{Evidence, GroupChange, Loads, NodeLoad, UngroupedWork};

/// The transactions a second that justify a new group, or dissolving one for a larger one.
const MIN_RATE: u32 = 5;

/// The transactions a second that justify more rules in a group.
const MIN_RATE_TO_EXTEND: u32 = 1;

/// About as many transactions as one core runs.
const MAX_RATE: f64 = 30_000.0;

/// A combination joins others only if it was used in this many seconds, so that a stray transaction links nothing.
const MIN_SECONDS_TO_JOIN: usize = 3;

/// The most that rare work may hold when it is grouped. It saves too little to justify a long move, or a large share of one node.
const MAX_RARE_BYTES: u64 = 1 << 20;

const MAX_CANDIDATES: usize = 8;
const MAX_EXAMPLES: usize = 256;
const MAX_REFUSALS: usize = 64;
const MAX_UNGROUPED: usize = 16;

/// How long a refused candidate is not examined again.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// Key families that deserve a group if they are small enough.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// They do not overlap.
    pub families: Vec<Pattern>,
    /// Keys that the transactions have used.
    pub examples: Vec<Bytes>,
    counts: Counts,
    is_periodic: bool,
}

impl Candidate {
    fn new(families: &[Pattern], trend: &Trend) -> Self {
        let is_periodic = trend.is_periodic() && trend.counts.seconds_with(1) >= MIN_SECONDS_TO_JOIN;
        Self {
            families: families.to_vec(),
            examples: trend.examples.keys().to_vec(),
            counts: trend.counts,
            is_periodic,
        }
    }

    /// Whether the work is frequent enough for this step. If not, why.
    fn check_rate(&self, step: &Step<'_>) -> Result<(), String> {
        let needed = if matches!(step, Step::Extend(_)) { MIN_RATE_TO_EXTEND } else { MIN_RATE };
        let seconds = self.counts.seconds_with(needed);
        if seconds < SUSTAINED_SECONDS {
            return Err(format!(
                "The work is too rare or too new: it has reached {needed} a second for {seconds} of the \
                 {SUSTAINED_SECONDS} seconds that a group needs."
            ));
        }
        Ok(())
    }

    fn absorb(&mut self, other: Self) {
        self.families = disjoint([std::mem::take(&mut self.families), other.families].concat());
        self.examples.extend(other.examples);
        self.examples.truncate(MAX_EXAMPLES);
        self.counts.add(&other.counts);
        self.is_periodic &= other.is_periodic;
    }
}

#[derive(Debug)]
struct Refusal {
    families: Vec<Pattern>,
    until: Instant,
    reason: String,
}

/// Decides which groups the commander adds, extends and dissolves.
#[derive(Debug, Default)]
pub struct Learner {
    trends: Trends,
    loads: Loads,
    review: Review,
    cooldowns: Cooldowns,
    refusals: Vec<Refusal>,
}

impl Learner {
    /// Takes a node's report.
    pub fn record(&mut self, now: Instant, node: NodeId, load: NodeLoad, evidence: Evidence) {
        self.loads.record(now, node, load);
        self.trends.record(now, evidence);
    }

    /// The newest loads of the nodes.
    pub fn loads(&self) -> &Loads {
        &self.loads
    }

    /// Lets time pass, and notes which groups are dissolved. Every node calls it for each new table, and at least once a second.
    pub fn observe(&mut self, now: Instant, table: &GroupTable) {
        self.trends.advance(now);
        self.loads.expire(now);
        self.cooldowns.observe(now, table);
        self.refusals.retain(|refusal| now < refusal.until);
    }

    /// Forgets what holds only while this node is the commander.
    pub fn step_down(&mut self) {
        *self = Self { cooldowns: std::mem::take(&mut self.cooldowns), ..Self::default() };
    }

    /// The learned groups that must be dissolved. Size and load count even if `groups.auto` is off.
    pub fn review(&mut self, now: Instant, situation: Situation<'_>) -> Vec<GroupChange> {
        self.review.run(now, situation, &self.loads)
    }

    /// The work that deserves a group, the most frequent first. No two candidates overlap.
    pub fn candidates(&self, situation: Situation<'_>) -> Vec<Candidate> {
        let mut singles = Vec::new();
        for (combination, trend) in self.trends.iter() {
            let Combination { shape, families } = combination;
            if *shape == Shape::Related
                && trend.counts.seconds_with(1) >= MIN_SECONDS_TO_JOIN
                && !is_served(families, situation)
                && self.check(families, situation).is_ok()
            {
                singles.push(Candidate::new(families, trend));
            }
        }
        singles.sort_by_key(|single| Reverse(single.counts.total()));
        let mut chosen: Vec<Candidate> = Vec::new();
        for candidate in join(&singles, situation).into_iter().chain(singles) {
            if chosen.len() < MAX_CANDIDATES
                && !chosen.iter().any(|other| overlap(&other.families, &candidate.families))
                && self.check_work(&candidate, situation).is_ok()
            {
                chosen.push(candidate);
            }
        }
        chosen
    }

    /// The change for a candidate whose keys outside all groups take about this many bytes, if it still deserves one.
    pub fn decide(
        &mut self,
        now: Instant,
        situation: Situation<'_>,
        candidate: &Candidate,
        bytes: u64,
    ) -> Option<GroupChange> {
        if is_served(&candidate.families, situation) {
            return None;
        }
        let Plan { step, new, touched } = self.check_work(candidate, situation).ok()?;
        // A group whose head has not reported yet may have any size.
        let sizes = touched.iter().map(|group| self.loads.range(group.range).map(|figures| figures.bytes));
        let grouped = sizes.collect::<Option<Vec<u64>>>()?.into_iter().fold(0, u64::saturating_add);
        if let Err(reason) = self.check_size(situation, grouped, bytes) {
            self.refuse(now, candidate, reason);
            return None;
        }
        let is_rare = candidate.check_rate(&step).is_err();
        if is_rare && bytes > MAX_RARE_BYTES {
            let reason = format!("The work is too rare for keys of about {}.", show_bytes(bytes));
            self.refuse(now, candidate, reason);
            return None;
        }
        let (rate, size) = (candidate.counts.per_second(), show_bytes(grouped.saturating_add(bytes)));
        let work = if is_rare { "Periodic transactions".into() } else { format!("{rate:.0} transactions a second") };
        let (origin, evidence) = (GroupOrigin::Learned, format!("{work} used"));
        let reason = format!("{evidence} its keys together across ranges. It held about {size} then.");
        Some(match step {
            Step::Create => GroupChange::Add { name: name_for(&new, situation), patterns: new, origin, reason },
            Step::Extend(group) => GroupChange::Add { name: group.name.clone(), patterns: new, origin, reason },
            Step::Dissolve(group) => {
                let reason = format!("{MAKES_WAY} of about {size}: {evidence} its keys together with others.");
                GroupChange::Remove { name: group.name.clone(), origin, reason }
            }
        })
    }

    /// Sets a candidate aside for a while, for a reason that operators see.
    pub fn refuse(&mut self, now: Instant, candidate: &Candidate, reason: String) {
        if self.refusals.len() >= MAX_REFUSALS {
            self.refusals.remove(0);
        }
        self.refusals.push(Refusal { families: candidate.families.clone(), until: now + REFUSAL_TIME, reason });
    }

    /// The most frequent cross-range work that no group serves, and why.
    pub fn ungrouped(&self, situation: Situation<'_>) -> Vec<UngroupedWork> {
        let is_open = |it: &Combination| it.shape == Shape::Tagged || !is_served(&it.families, situation);
        let mut open: Vec<_> = self.trends.iter().filter(|(combination, _)| is_open(combination)).collect();
        open.sort_by(|(_, one), (_, other)| other.counts.per_second().total_cmp(&one.counts.per_second()));
        let described = open.into_iter().take(MAX_UNGROUPED).map(|(combination, trend)| UngroupedWork {
            families: combination.families.iter().map(Pattern::to_string).collect(),
            per_second: trend.counts.per_second(),
            reason: self.explain(combination, trend, situation),
        });
        described.collect()
    }

    fn explain(&self, combination: &Combination, trend: &Trend, situation: Situation<'_>) -> String {
        match combination.shape {
            Shape::Tagged => "Keys with a hash tag are never grouped. Give them all the same tag, or none.".into(),
            Shape::Scattered => "The keys have no common family: their names share no prefix up to a delimiter.".into(),
            Shape::Uniform => "The keys are of one family and differ in a number or an id, as in a cache.".into(),
            Shape::Related => {
                let obstacle = self.check_work(&Candidate::new(&combination.families, trend), situation).err();
                obstacle.unwrap_or_else(|| "The commander is estimating the size of the keys.".into())
            }
        }
    }

    /// The plan for some families, however often they are used.
    fn check<'a>(&self, families: &[Pattern], situation: Situation<'a>) -> Result<Plan<'a>, String> {
        if let Some(obstacle) = situation.obstacle() {
            return Err(obstacle.into());
        }
        let planned = plan(families, situation, &self.loads)?;
        let is_included = |refused: &Pattern| families.iter().any(|family| covers(family, refused));
        let refusal = self.refusals.iter().find(|refusal| refusal.families.iter().all(is_included));
        match self.cooldowns.reason(families).or(refusal.map(|refusal| refusal.reason.as_str())) {
            Some(reason) => Err(reason.into()),
            None => Ok(planned),
        }
    }

    fn check_work<'a>(&self, candidate: &Candidate, situation: Situation<'a>) -> Result<Plan<'a>, String> {
        let planned = self.check(&candidate.families, situation)?;
        let has_room = match planned.step {
            Step::Create => situation.learned().count() < situation.policy.max_learned / 2,
            Step::Extend(_) => true,
            Step::Dissolve(_) => false,
        };
        if !(candidate.is_periodic && has_room) {
            candidate.check_rate(&planned.step)?;
        }
        let rate = candidate.counts.per_second();
        if rate > MAX_RATE {
            return Err(format!("{rate:.0} transactions a second are too many for the one core that runs a group."));
        }
        Ok(planned)
    }

    fn check_size(&self, situation: Situation<'_>, grouped: u64, new: u64) -> Result<(), String> {
        let (bytes, most) = (grouped.saturating_add(new), situation.max_group_bytes(&self.loads, grouped) / 2);
        if bytes > most {
            let (bytes, most) = (show_bytes(bytes), show_bytes(most));
            return Err(format!("The keys are too large: about {bytes}, and a learned group may begin with {most}."));
        }
        let sizes = situation.learned().filter_map(|group| self.loads.range(group.range)).map(|figures| figures.bytes);
        let (total, most) = (sizes.fold(new, u64::saturating_add), situation.max_total_bytes(&self.loads) / 2);
        if total > most {
            let (total, most) = (show_bytes(total), show_bytes(most));
            return Err(format!("The learned groups would hold {total} together, and none is added above {most}."));
        }
        Ok(())
    }
}

/// Joins the candidates that share a family or a group, the most frequent result first.
fn join(singles: &[Candidate], situation: Situation<'_>) -> Vec<Candidate> {
    // Each result, with its families and the patterns of the groups that they touch.
    let mut joined: Vec<(Candidate, Vec<Pattern>)> = Vec::new();
    for single in singles {
        let touched: Vec<&Group> = situation.touched_by(&single.families);
        let mut reach: Vec<Pattern> =
            touched.into_iter().flat_map(patterns_of).chain(single.families.clone()).collect();
        let mut whole = single.clone();
        let (linked, apart): (Vec<_>, Vec<_>) = joined.into_iter().partition(|(_, other)| overlap(other, &reach));
        for (mut earlier, earlier_reach) in linked {
            earlier.absorb(whole);
            whole = earlier;
            reach.extend(earlier_reach);
        }
        joined = apart;
        joined.push((whole, disjoint(reach)));
    }
    let is_free = |parent: &Pattern| {
        let parent = std::slice::from_ref(parent);
        situation.touched_by(parent).is_empty() && !overlap(parent, situation.table.forbidden())
    };
    let widened = |whole: Candidate| Candidate { families: widen(&whole.families, is_free), ..whole };
    let mut joined: Vec<Candidate> = joined.into_iter().map(|(whole, _)| widened(whole)).collect();
    joined.sort_by_key(|whole| Reverse(whole.counts.total()));
    joined
}
