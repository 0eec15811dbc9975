//! Decides when a learned group is dissolved, and keeps its keys from being grouped again at once.
//!
//! The loads only raise a [`Doubt`]. Spreading divides no key, so a group stays if its size or its
//! traffic turns out to be that of a few keys, as with a queue whose consumers are behind. If each job
//! of such a queue is a key, the group stays until memory lacks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_keymap::{Group, GroupOrigin, GroupTable, Pattern, RuleState};
use keyval_messages::node::evidence::KeyUse;
use keyval_types::{Instant, RangeId};

use super::cost::{Burden, INCUMBENT_FACTOR, savings};
use super::family::overlap;
use super::policy::{Situation, has_state, patterns_of, show_bytes};
use super::{COMMANDS_PER_CORE, GroupChange, Loads, MoveProgress, RangeFigures};

/// A growing group is dissolved this many seconds before it would reach its bound.
const FORESIGHT_SECONDS: f64 = 2.0;

/// For this long after a move, a group's figures may be those of the move.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// A join whose sweep makes no progress for this long is reversed. Its destination may be out of memory, and a group that is half
/// moved is slower than none.
pub(super) const STALL_TIME: Duration = Duration::from_secs(60);

/// A group's savings are those of its last peak, and fade by a factor of e in this many seconds.
const FADING_SECONDS: f64 = 300.0;

/// Any group may have so many plain commands a second, so that it outlasts a dashboard that polls
/// an idle queue.
const HARMLESS_COMMANDS: f64 = 200.0;

/// How long a group may cost more than it saves.
const LOSS_TIME: Duration = Duration::from_secs(10);
pub(super) const IDLE_TIME: Duration = Duration::from_secs(60 * 60);

/// So many keys are not worth spreading, unless they threaten to fill a node or a core.
const FEW_KEYS: usize = 8;

/// How long the keys of a dissolved group stay spread.
pub(super) const COOLDOWN: Duration = Duration::from_secs(10 * 60);

/// The cooldown of a group whose reason begins with `DID_NOT_PAY`. The comparison keeps its costly
/// keys out, and the others should soon have a group again.
const SHORT_COOLDOWN: Duration = Duration::from_secs(60);
const DID_NOT_PAY: &str = "It gathers";

const MAX_COOLDOWNS: usize = 128;

/// A group that is still there is doubted again after this time.
const RETRY_TIME: Duration = Duration::from_secs(2);

/// A group whose reason begins with one of these two may come back at once. Every node reads that from the table.
pub(super) const MAKES_WAY: &str = "It makes way for";
const WAS_IDLE: &str = "It has saved nothing";

#[derive(Clone, Copy, Debug)]
enum Cause {
    /// `is_critical` tells that the group alone exceeds the bound on all groups together.
    Size { bytes: u64, is_critical: bool },
    /// The plain commands a second, and how many of them the group's savings pay for.
    Traffic { plain: f64, paid: f64 },
    /// The group is idle, or its move has stalled.
    Useless,
}

/// A learned group that is dissolved, unless a look at its keys shows that this would gain nothing.
#[derive(Debug)]
pub struct Doubt {
    /// The group's range.
    pub range: RangeId,
    name: String,
    patterns: Vec<Pattern>,
    cause: Cause,
    reason: String,
    /// The largest keys of the last measurement.
    large_keys: Vec<Bytes>,
}

impl Doubt {
    /// The keys that may hold most of the group's bytes: those that it names, those that were large
    /// before, and the busiest, because a key grows by commands.
    pub fn keys_to_measure(&self, uses: &[KeyUse]) -> Vec<Bytes> {
        if !matches!(self.cause, Cause::Size { .. }) {
            return Vec::new();
        }
        let named = self.patterns.iter().filter_map(|it| if let Pattern::Key(key) = it { Some(key) } else { None });
        let busiest = self.own_uses(uses).into_iter().take(4 * FEW_KEYS).map(|it| &it.key);
        let keys: BTreeSet<&Bytes> = named.chain(&self.large_keys).chain(busiest).collect();
        keys.into_iter().cloned().collect()
    }

    /// The uses of the group's keys, the busiest first.
    fn own_uses<'a>(&self, uses: &'a [KeyUse]) -> Vec<&'a KeyUse> {
        let mut own: Vec<&KeyUse> = uses.iter().filter(|it| self.patterns.iter().any(|p| p.matches(&it.key))).collect();
        own.sort_by_key(|it| Reverse(it.count));
        own
    }
}

/// What the commander remembers of a group. Each instant is the last at which it was so.
#[derive(Debug, Default)]
struct Watch {
    name: String,
    figures: Option<RangeFigures>,
    updated: Instant,
    moving: Instant,
    saving: Instant,
    paying: Instant,
    doubted: Option<Instant>,
    /// In plain commands a second.
    savings: f64,
    /// While the group joins: the last reported progress of its sweep, and since when that is unchanged.
    sweep: Option<(MoveProgress, Instant)>,
    /// The largest keys of the last measurement.
    large_keys: Vec<Bytes>,
    /// The bytes of those keys if they are why the group stays, and otherwise zero.
    backlog: u64,
    /// Whether the group exceeds its share, and stays because memory does not lack.
    is_oversized: bool,
}

/// Watches the learned groups on the commander.
#[derive(Debug, Default)]
pub(super) struct Review {
    watches: BTreeMap<RangeId, Watch>,
}

impl Review {
    pub fn run(&mut self, now: Instant, situation: Situation<'_>, loads: &Loads) -> Vec<Doubt> {
        let is_staying = |group: &&Group| !has_state(group, RuleState::Leaving);
        let groups: Vec<&Group> =
            situation.learned().filter(is_staying).filter(|_| situation.frozen.is_none()).collect();
        self.watches.retain(|range, it| groups.iter().any(|group| group.range == *range && group.name == it.name));
        let total = groups.iter().map(|group| self.divisible_bytes(group, loads)).fold(0, u64::saturating_add);
        let largest = groups.iter().copied().max_by_key(|group| self.divisible_bytes(group, loads));
        let mut doubts = Vec::new();
        for group in groups {
            let fresh = Watch { name: group.name.clone(), moving: now, saving: now, paying: now, ..Watch::default() };
            let watch = self.watches.entry(group.range).or_insert(fresh);
            watch.update(now, group, situation, loads);
            let total = if Some(group) == largest { total } else { 0 };
            if let Some((cause, reason)) =
                watch.check_size(total, situation, loads).or_else(|| watch.check_use(situation))
                && watch.doubted.is_none_or(|doubted| now.since(doubted) >= RETRY_TIME)
            {
                watch.doubted = Some(now);
                let name = group.name.clone();
                let large_keys = watch.large_keys.clone();
                doubts.push(Doubt {
                    range: group.range,
                    name,
                    patterns: patterns_of(group),
                    cause,
                    reason,
                    large_keys,
                });
            }
        }
        doubts
    }

    pub fn conclude(&mut self, doubt: Doubt, uses: &[KeyUse], mut sizes: Vec<(Bytes, u64)>) -> Option<GroupChange> {
        let watch = self.watches.get_mut(&doubt.range).filter(|watch| watch.name == doubt.name)?;
        let few = |is_critical: bool| if is_critical { 1 } else { FEW_KEYS };
        let stays = match doubt.cause {
            Cause::Size { bytes, is_critical } => {
                sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
                let large = sizes.iter().take(few(is_critical)).map(|(_, bytes)| *bytes);
                let large = large.fold(0, u64::saturating_add);
                watch.large_keys = sizes.into_iter().take(FEW_KEYS).map(|(key, _)| key).collect();
                let before = std::mem::replace(&mut watch.backlog, if large >= bytes / 2 { large } else { 0 });
                // The group's size is older than the measurement, so a backlog that has just been
                // consumed looks like many small keys. The next report tells.
                watch.backlog > 0 || before > 0
            }
            Cause::Traffic { plain, paid } => {
                let is_critical = plain > COMMANDS_PER_CORE;
                let counts: Vec<f64> = doubt.own_uses(uses).iter().map(|it| it.count as f64).collect();
                let all: f64 = counts.iter().sum();
                let divisible: f64 = counts.iter().skip(few(is_critical)).sum();
                if all > 0.0 { plain * divisible / all <= paid } else { !is_critical }
            }
            Cause::Useless => false,
        };
        (!stays).then_some(GroupChange::Remove { name: doubt.name, origin: GroupOrigin::Learned, reason: doubt.reason })
    }

    /// A group's bytes without its backlog. All of an oversized group counts as one.
    pub fn divisible_bytes(&self, group: &Group, loads: &Loads) -> u64 {
        let watch = self.watches.get(&group.range);
        let backlog = watch.map_or(0, |watch| if watch.is_oversized { u64::MAX } else { watch.backlog });
        loads.range(group.range).map_or(0, |figures| figures.bytes.saturating_sub(backlog))
    }

    pub fn backlogs(&self) -> Vec<RangeId> {
        self.watches
            .iter()
            .filter(|(_, watch)| watch.backlog > 0 || watch.is_oversized)
            .map(|(range, _)| *range)
            .collect()
    }

    /// What a group has saved lately. None until it has had the time to show that.
    pub fn savings(&self, group: &Group) -> Option<f64> {
        let watch = self.watches.get(&group.range)?;
        (watch.updated.since(watch.moving) >= LOSS_TIME).then_some(watch.savings)
    }
}

impl Watch {
    fn update(&mut self, now: Instant, group: &Group, situation: Situation<'_>, loads: &Loads) {
        let figures = loads.range(group.range);
        let transactions = figures.and_then(|figures| figures.multi_key_per_second);
        let is_joining = has_state(group, RuleState::Joining);
        let faded = self.savings * (-now.since(self.updated).as_secs_f64() / FADING_SECONDS).exp();
        self.savings = faded.max(savings(transactions.unwrap_or(0.0)));
        self.updated = now;
        self.figures = figures;
        self.backlog = self.backlog.min(figures.map_or(u64::MAX, |figures| figures.bytes));
        if let Some(RangeFigures { bytes, .. }) = figures {
            self.is_oversized =
                bytes > situation.max_group_bytes(loads, bytes) && bytes <= situation.max_kept_bytes(loads, bytes);
        }
        if is_joining {
            self.moving = now;
        }
        if transactions.is_none_or(|transactions| transactions > 0.0) {
            self.saving = now;
        }
        if is_joining || self.traffic().is_none_or(|(plain, paid)| plain <= paid) {
            self.paying = now;
        }
        // A sweep that no head reports is not stalled: the next head begins a new one.
        let progress = loads.progress(group.range).filter(|_| is_joining);
        if progress != self.sweep.map(|(known, _)| known) {
            self.sweep = progress.map(|progress| (progress, now));
        }
    }

    /// The group's plain commands a second, and how many it may have. Its keys count in its favour,
    /// because dissolving it would move them again.
    fn traffic(&self) -> Option<(f64, f64)> {
        let figures = self.figures?;
        let plain = figures.commands_per_second? - figures.multi_key_per_second?;
        Some((
            plain,
            HARMLESS_COMMANDS + INCUMBENT_FACTOR * self.savings + Burden::of_group(self.figures).cost_of_keys(),
        ))
    }

    /// `total` has the bytes of all learned groups if this is the largest.
    fn check_size(&self, total: u64, situation: Situation<'_>, loads: &Loads) -> Option<(Cause, String)> {
        let figures = self.figures?;
        let bytes = figures.bytes;
        let bound = situation.max_kept_bytes(loads, bytes);
        let total_bound = situation.max_total_bytes(loads);
        let is_settled = self.updated.since(self.moving) >= SETTLING_TIME;
        let growth = figures.growth_per_second.filter(|_| is_settled).unwrap_or(0.0);
        let size = show_bytes(bytes);
        let limit = show_bytes(bound);
        let reason = if bytes > bound {
            format!("It has grown to {size}, and a learned group may hold {limit}.")
        } else if bytes > bound / 2 && bytes as f64 + growth * FORESIGHT_SECONDS > bound as f64 {
            let growth = show_bytes(growth as u64);
            format!("It holds {size} and grows by {growth} a second, and a learned group may hold {limit}.")
        } else if total > total_bound && bytes > situation.room_for_group(loads, bytes) {
            let total = show_bytes(total);
            let limit = show_bytes(total_bound);
            format!("It is the largest of the learned groups, which hold {total} together and may hold {limit}.")
        } else {
            return None;
        };
        Some((Cause::Size { bytes, is_critical: bytes > total_bound }, reason))
    }

    fn check_use(&self, situation: Situation<'_>) -> Option<(Cause, String)> {
        let now = self.updated;
        if self.sweep.is_some_and(|(_, since)| now.since(since) >= STALL_TIME) {
            let seconds = STALL_TIME.as_secs();
            let reason = format!("Its move has made no progress for {seconds} seconds. A node may be at memory.max.");
            Some((Cause::Useless, reason))
        } else if situation.policy.auto && now.since(self.saving) >= IDLE_TIME {
            Some((Cause::Useless, format!("{WAS_IDLE} for {} minutes.", IDLE_TIME.as_secs() / 60)))
        } else {
            let (plain, paid) = self.traffic().filter(|_| now.since(self.paying) >= LOSS_TIME)?;
            let reason = format!(
                "{DID_NOT_PAY} {plain:.0} plain commands a second on one core, and its savings pay for {paid:.0}."
            );
            Some((Cause::Traffic { plain, paid }, reason))
        }
    }
}

#[derive(Debug)]
struct Cooldown {
    patterns: Vec<Pattern>,
    until: Instant,
    reason: String,
}

/// The learned groups that were dissolved or refused lately. Every node keeps the dissolved ones,
/// so that they outlast a change of commander.
#[derive(Debug, Default)]
pub(super) struct Cooldowns(Vec<Cooldown>);

impl Cooldowns {
    pub fn observe(&mut self, now: Instant, table: &GroupTable) {
        let leaving = table.groups().iter().filter(|group| has_state(group, RuleState::Leaving) && !table.wants_pin());
        for group in leaving.filter(|group| group.origin != GroupOrigin::Operator) {
            if ![MAKES_WAY, WAS_IDLE].into_iter().any(|start| group.reason.starts_with(start)) {
                let time = if group.reason.starts_with(DID_NOT_PAY) { SHORT_COOLDOWN } else { COOLDOWN };
                let minutes = time.as_secs() / 60;
                let reason =
                    format!("The group {} was dissolved in the last {minutes} min. {}", group.name, group.reason);
                self.add(patterns_of(group), now + time, reason);
            }
        }
        // What an operator forbids and then allows may be learned at once.
        self.0.retain(|known| now < known.until && !overlap(&known.patterns, table.forbidden()));
        self.0.drain(..self.0.len().saturating_sub(MAX_COOLDOWNS));
    }

    pub fn add(&mut self, patterns: Vec<Pattern>, until: Instant, reason: String) {
        self.0.retain(|known| known.patterns != patterns);
        self.0.push(Cooldown { patterns, until, reason });
    }

    /// Why these keys must stay spread for now, if so.
    pub fn reason(&self, patterns: &[Pattern]) -> Option<&str> {
        self.0.iter().find(|known| overlap(&known.patterns, patterns)).map(|known| known.reason.as_str())
    }
}
