//! Decides when a learned group is dissolved, and keeps its keys from being grouped again at once.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_keymap::{Group, GroupOrigin, GroupTable, Pattern, RuleState};
use keyval_types::Instant;

use super::family::overlap;
use super::policy::{Situation, has_state, patterns_of, show_bytes};
use super::{COMMANDS_PER_CORE, GroupChange, Loads, MoveProgress, RangeFigures};

/// A growing group is dissolved this many seconds before it would reach its bound.
const FORESIGHT_SECONDS: f64 = 2.0;

/// For this long after a move, a group's growth may be that of the move.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// A join whose sweep makes no progress for this long is reversed. Its destination may be out of memory, and a group that is half
/// moved is slower than none.
pub(super) const STALL_TIME: Duration = Duration::from_secs(60);

/// A busy group stays if at least this share of its commands would otherwise need a coordinator, because spreading it would be slower.
const MIN_SAVED_SHARE: f64 = 0.1;

const OVERLOAD_TIME: Duration = Duration::from_secs(10);
pub(super) const IDLE_TIME: Duration = Duration::from_secs(60 * 60);

/// How long the keys of a dissolved group stay spread.
pub(super) const COOLDOWN: Duration = Duration::from_secs(10 * 60);

const MAX_COOLDOWNS: usize = 128;

/// An order that has had no effect is repeated after this time.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// A group whose reason begins with one of these two may come back at once. Every node reads that from the table.
pub(super) const MAKES_WAY: &str = "It makes way for a larger group";
const WAS_IDLE: &str = "It has saved nothing";

/// The last times at which a group was seen in some condition.
#[derive(Debug)]
struct Watch {
    moving: Instant,
    saving: Instant,
    within_load: Instant,
    ordered: Option<Instant>,
    /// While the group joins: the last reported progress of its sweep, and since when that is unchanged.
    sweep: Option<(MoveProgress, Instant)>,
}

/// Watches the learned groups on the commander.
#[derive(Debug, Default)]
pub(super) struct Review {
    watches: BTreeMap<String, Watch>,
}

impl Review {
    /// The groups to dissolve now.
    pub fn run(&mut self, now: Instant, situation: Situation<'_>, loads: &Loads) -> Vec<GroupChange> {
        let is_staying = |group: &&Group| !has_state(group, RuleState::Leaving);
        let groups: Vec<&Group> =
            situation.learned().filter(is_staying).filter(|_| situation.frozen.is_none()).collect();
        self.watches.retain(|name, _| groups.iter().any(|group| group.name == *name));
        let excess = excess(&groups, situation, loads);
        let mut changes = Vec::new();
        for group in groups {
            let fresh = Watch { moving: now, saving: now, within_load: now, ordered: None, sweep: None };
            let (watch, figures) = (self.watches.entry(group.name.clone()).or_insert(fresh), loads.range(group.range));
            watch.update(now, group, figures);
            watch.follow_sweep(now, group, loads);
            let own = figures.and_then(|figures| watch.verdict(now, figures, situation, loads));
            let shared = excess.as_ref().filter(|(name, _)| *name == group.name).map(|(_, reason)| reason.clone());
            if let Some(reason) = own.or(shared).or_else(|| watch.stall(now))
                && watch.ordered.is_none_or(|ordered| now.since(ordered) >= RETRY_TIME)
            {
                watch.ordered = Some(now);
                changes.push(GroupChange::Remove { name: group.name.clone(), origin: GroupOrigin::Learned, reason });
            }
        }
        changes
    }
}

/// The largest group and the reason to dissolve it, if the groups are too large together.
fn excess(groups: &[&Group], situation: Situation<'_>, loads: &Loads) -> Option<(String, String)> {
    let bytes = |group: &Group| loads.range(group.range).map_or(0, |figures| figures.bytes);
    let total = groups.iter().map(|group| bytes(group)).fold(0, u64::saturating_add);
    let bound = situation.max_total_bytes(loads);
    let largest = groups.iter().max_by_key(|group| bytes(group)).filter(|_| total > bound)?;
    let (total, bound) = (show_bytes(total), show_bytes(bound));
    let reason = format!("It is the largest of the learned groups, which hold {total} together and may hold {bound}.");
    Some((largest.name.clone(), reason))
}

impl Watch {
    fn update(&mut self, now: Instant, group: &Group, figures: Option<RangeFigures>) {
        let rates = figures.and_then(|figures| figures.commands_per_second.zip(figures.multi_key_per_second));
        if has_state(group, RuleState::Joining) {
            self.moving = now;
        }
        if rates.is_none_or(|(_, saved)| saved > 0.0) {
            self.saving = now;
        }
        if rates.is_none_or(|(all, saved)| all <= COMMANDS_PER_CORE || saved >= all * MIN_SAVED_SHARE) {
            self.within_load = now;
        }
    }

    /// A sweep that no head reports is not stalled: the next head begins a new one.
    fn follow_sweep(&mut self, now: Instant, group: &Group, loads: &Loads) {
        let progress = loads.progress(group.range).filter(|_| has_state(group, RuleState::Joining));
        if progress != self.sweep.map(|(known, _)| known) {
            self.sweep = progress.map(|progress| (progress, now));
        }
    }

    /// Why the group's join must be reversed, if so.
    fn stall(&self, now: Instant) -> Option<String> {
        let ((_, since), seconds) = (self.sweep?, STALL_TIME.as_secs());
        (now.since(since) >= STALL_TIME)
            .then(|| format!("Its move has made no progress for {seconds} seconds. A node may be at memory.max."))
    }

    /// Why the group must be dissolved, if so.
    fn verdict(&self, now: Instant, figures: RangeFigures, situation: Situation<'_>, loads: &Loads) -> Option<String> {
        let (bytes, bound) = (figures.bytes, situation.max_group_bytes(loads, figures.bytes));
        let growth = figures.growth_per_second.filter(|_| now.since(self.moving) >= SETTLING_TIME).unwrap_or(0.0);
        let (size, limit) = (show_bytes(bytes), show_bytes(bound));
        if bytes > bound {
            Some(format!("It has grown to {size}, and a learned group may hold {limit}."))
        } else if bytes > bound / 2 && bytes as f64 + growth * FORESIGHT_SECONDS > bound as f64 {
            let growth = show_bytes(growth as u64);
            Some(format!("It holds {size} and grows by {growth} a second, and a learned group may hold {limit}."))
        } else if now.since(self.within_load) >= OVERLOAD_TIME {
            let (all, saved) = figures.commands_per_second.zip(figures.multi_key_per_second)?;
            Some(format!("It runs {all:.0} commands a second on one core, and only {saved:.0} use several keys."))
        } else {
            let is_idle = situation.policy.auto && now.since(self.saving) >= IDLE_TIME;
            is_idle.then(|| format!("{WAS_IDLE} for {} minutes.", IDLE_TIME.as_secs() / 60))
        }
    }
}

#[derive(Debug)]
struct Cooldown {
    patterns: Vec<Pattern>,
    until: Instant,
    reason: String,
}

/// The learned groups that were dissolved lately. Every node keeps them, so that they outlast a change of commander.
#[derive(Debug, Default)]
pub(super) struct Cooldowns(Vec<Cooldown>);

impl Cooldowns {
    pub fn observe(&mut self, now: Instant, table: &GroupTable) {
        let leaving = table.groups().iter().filter(|group| has_state(group, RuleState::Leaving) && !table.wants_pin());
        for group in leaving.filter(|group| group.origin != GroupOrigin::Operator) {
            if ![MAKES_WAY, WAS_IDLE].into_iter().any(|start| group.reason.starts_with(start)) {
                let (patterns, minutes) = (patterns_of(group), COOLDOWN.as_secs() / 60);
                let reason =
                    format!("The group {} was dissolved in the last {minutes} minutes. {}", group.name, group.reason);
                self.0.retain(|known| known.patterns != patterns);
                self.0.push(Cooldown { patterns, until: now + COOLDOWN, reason });
            }
        }
        // What an operator forbids and then allows may be learned at once.
        self.0.retain(|known| now < known.until && !overlap(&known.patterns, table.forbidden()));
        self.0.drain(..self.0.len().saturating_sub(MAX_COOLDOWNS));
    }

    /// Why these keys must stay spread for now, if so.
    pub fn reason(&self, patterns: &[Pattern]) -> Option<&str> {
        self.0.iter().find(|known| overlap(&known.patterns, patterns)).map(|known| known.reason.as_str())
    }
}
