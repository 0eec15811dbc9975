//! The bounds on learned groups, and the state of the mesh to which they apply.

use keyval_keymap::{Group, GroupOrigin, GroupTable, PIN_GROUP, Pattern, RuleState};
use keyval_types::Database;

use super::family::covers;
use super::{Loads, NodeLoad};
use crate::dictionary::Dictionary;
use crate::memory_rules::Scope;

/// The most learned groups, whatever `groups.max_learned` is. The other ranges are left to operators.
pub const MAX_LEARNED: usize = 48;

/// The most rules of a learned group.
pub(super) const MAX_RULES: usize = 32;

/// A group's share if neither `groups.max_bytes` nor a memory limit gives one.
const DEFAULT_MAX_BYTES: u64 = 512 << 20;

/// A group's *share* is one part in this many of a drone's memory limit. It may grow beyond that
/// only while memory does not lack.
const MEMORY_SHARE: u64 = 8;

/// All learned groups together have this many times the share of one.
const TOTAL_FACTOR: u64 = 3;

/// Memory lacks from this part of a limit on. The rest is for the writes that arrive while a group's
/// keys leave.
const TIGHT_FILL: f64 = 0.75;

/// The commander's `[groups]` settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether groups are learned.
    pub auto: bool,
    /// The most learned groups.
    pub max_learned: usize,
    /// The bound on a learned group's size, unless that is mostly a few large keys. Zero if only
    /// the memory limits decide.
    pub max_bytes: u64,
}

impl Policy {
    /// The share of a learned group, given the bytes that it has in its range already. A drone that is nearly full
    /// lowers it, to a quarter at most, because an evicting cache is always full.
    fn max_group_bytes(&self, loads: &Loads, own_bytes: u64) -> u64 {
        self.bound(loads, |share, free| (free.saturating_add(own_bytes) / 2).clamp(share / 4, share))
    }

    /// The bound on all learned groups together.
    fn max_total_bytes(&self, loads: &Loads) -> u64 {
        let unlimited = Self { max_bytes: u64::MAX, ..*self };
        unlimited.bound(loads, |share, _| share).saturating_mul(TOTAL_FACTOR)
    }

    /// `allowed` maps a drone's share for one group, and its free memory, to what that drone allows.
    fn bound(&self, loads: &Loads, allowed: impl Fn(u64, u64) -> u64) -> u64 {
        let by_drones = loads.nodes().filter(|(_, load)| load.memory_limit > 0).map(|(_, load)| {
            allowed(load.memory_limit / MEMORY_SHARE, load.memory_limit.saturating_sub(load.memory_used))
        });
        by_drones.chain((self.max_bytes > 0).then_some(self.max_bytes)).min().unwrap_or(DEFAULT_MAX_BYTES)
    }
}

/// What the learner needs to know of the mesh.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The commander's settings.
    pub policy: Policy,
    /// The groups.
    pub table: &'a GroupTable,
    /// Why the table cannot change now, if so.
    pub frozen: Option<&'static str>,
    /// The memory limit of database 0 on each node, toward which learned groups count.
    pub database_limit: Option<u64>,
}

impl<'a> Situation<'a> {
    /// The situation in a mesh with this dictionary. A packed one learns groups only if it
    /// `will_spread`, so that their keys move before they are in different shards.
    pub fn new(dictionary: &'a Dictionary, policy: Policy, will_spread: bool) -> Self {
        let table: &GroupTable = dictionary.groups();
        let frozen = if dictionary.is_packed() && !will_spread {
            Some("The mesh is packed into one shard, so no work needs a group.")
        } else if dictionary.settings.pin_zero || table.wants_pin() || table.named(PIN_GROUP).is_some() {
            Some("Database 0 is pinned, or is moving into or out of its pinned range.")
        } else {
            dictionary.paused.is_some().then_some("Writes are paused.")
        };
        let database_limit = dictionary.memory_rules().get(Scope::Database(Database::ZERO)).and_then(|rule| rule.limit);
        Self { policy, table, frozen, database_limit }
    }

    /// The share of a learned group, given the bytes that it has in its range already.
    pub(super) fn max_group_bytes(&self, loads: &Loads, own_bytes: u64) -> u64 {
        self.policy.max_group_bytes(loads, own_bytes).min(self.database_share())
    }

    /// The size to which a group with these bytes could grow before memory lacks. A drone that uses
    /// far less cannot have the group. One that has it may report a little less, from an earlier moment.
    pub(super) fn room_for_group(&self, loads: &Loads, own_bytes: u64) -> u64 {
        let room = |limit: u64, used: u64| {
            let others = used.saturating_sub(own_bytes);
            ((limit as f64 * TIGHT_FILL) as u64).saturating_sub(others)
        };
        let may_have_it = |load: &NodeLoad| {
            load.memory_used >= own_bytes / 2 || load.ranges.iter().any(|range| range.bytes >= own_bytes)
        };
        let drones = loads.nodes().filter(|(_, load)| load.memory_limit > 0 && may_have_it(load));
        let in_database = self.database_limit.map(|limit| room(limit, loads.most_in_database_zero()));
        drones.map(|(_, load)| room(load.memory_limit, load.memory_used)).chain(in_database).min().unwrap_or(u64::MAX)
    }

    /// The size at which a learned group is dissolved, given the bytes that it has in its range already.
    pub(super) fn max_kept_bytes(&self, loads: &Loads, own_bytes: u64) -> u64 {
        let bound = self.max_group_bytes(loads, own_bytes).max(self.room_for_group(loads, own_bytes));
        if self.policy.max_bytes > 0 { bound.min(self.policy.max_bytes) } else { bound }
    }

    /// The bound on all learned groups together.
    pub(super) fn max_total_bytes(&self, loads: &Loads) -> u64 {
        self.policy.max_total_bytes(loads).min(self.database_share().saturating_mul(TOTAL_FACTOR))
    }

    /// A group gathers its keys on a few nodes, where they must not fill database 0's limit.
    fn database_share(&self) -> u64 {
        self.database_limit.map_or(u64::MAX, |limit| limit / MEMORY_SHARE)
    }

    /// Why no group is learned now, if so.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        self.frozen.or((!self.policy.auto).then_some("groups.auto is off on the commander."))
    }

    /// The groups that the commander may change.
    pub(super) fn learned(&self) -> impl Iterator<Item = &'a Group> + use<'a> {
        self.table.groups().iter().filter(|group| group.origin == GroupOrigin::Learned)
    }

    /// The group with a rule that covers a pattern.
    pub(super) fn group_of(&self, pattern: &Pattern) -> Option<&'a Group> {
        let claim = self.table.claimant(pattern.start());
        claim.filter(|(_, rule)| covers(&rule.pattern, pattern)).map(|(group, _)| group)
    }

    /// Whether one group has all these families, or is taking them in.
    pub(super) fn is_served(&self, families: &[Pattern]) -> bool {
        let Some(group) = families.first().and_then(|family| self.group_of(family)) else { return false };
        let is_inside = |family: &Pattern| self.group_of(family).is_some_and(|it| it.range == group.range);
        !has_state(group, RuleState::Leaving) && families.iter().all(is_inside)
    }

    /// The groups with a rule that overlaps one of the patterns.
    pub(super) fn touched_by(&self, patterns: &[Pattern]) -> Vec<&'a Group> {
        let touches =
            |group: &&Group| group.rules.iter().any(|rule| patterns.iter().any(|it| it.overlaps(&rule.pattern)));
        self.table.groups().iter().filter(touches).collect()
    }
}

pub(super) fn patterns_of(group: &Group) -> Vec<Pattern> {
    group.rules.iter().map(|rule| rule.pattern.clone()).collect()
}

pub(super) fn has_state(group: &Group, state: RuleState) -> bool {
    group.rules.iter().any(|rule| rule.state == state)
}

/// A size for operators, such as `1.5 MiB`.
pub fn show_bytes(bytes: u64) -> String {
    match [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)].into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} bytes"),
    }
}
