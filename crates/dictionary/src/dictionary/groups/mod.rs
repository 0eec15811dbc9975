//! The key groups in the dictionary. `edit` computes what a change does, and `limits` says what a table may contain.

mod affinities;
mod edit;
mod limits;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use keyval_keymap::{Group, GroupOrigin, GroupTable, Locator, MAX_GROUPS, PIN_GROUP, Pattern, RuleState, group_range};
use keyval_messages::events::{Event, EventKind};
use keyval_types::{Database, FeatureLevel, RangeId};

use crate::dictionary::{Dictionary, TAKE_OVER_JUMP};
use crate::groups::{Footprints, GroupChange, show_bytes};
use crate::memory_rules::Scope;
use edit::{Edit, is_leaving};
pub(super) use limits::check_table;

const PIN_ZERO: &str = "databases.pin_zero";

/// An event or reply names this many patterns, and counts the others.
const MAX_LISTED: usize = 8;

impl Dictionary {
    /// The key groups. The `Arc` is shared between dictionary versions until they change.
    #[inline]
    pub fn groups(&self) -> &Arc<GroupTable> {
        &self.groups
    }

    /// A copy for the reports that anyone may read, in which no name or reason of a group comes from its keys.
    #[must_use]
    pub fn with_public_names(&self) -> Self {
        Self { groups: Arc::new(self.groups.with_public_names()), ..self.clone() }
    }

    /// The figures by which ranges are placed.
    pub fn footprints(&self) -> &Arc<Footprints> {
        &self.footprints
    }

    /// Finds the ranges of a database's keys. Unlike [`Dictionary::key_map`], it knows the key groups.
    #[inline]
    pub fn locator(&self, database: Database) -> Locator<'_> {
        Locator::new(self.key_map(database), &self.groups)
    }

    /// Whether a range is one of those for key groups, whether or not a group has it now.
    #[inline]
    pub fn is_group_range(&self, range: RangeId) -> bool {
        (group_range(self.sharded_ranges(), 0)..group_range(self.sharded_ranges(), MAX_GROUPS)).contains(&range)
    }

    /// The database whose keys a range holds.
    #[inline]
    pub fn database_of(&self, range: RangeId) -> Database {
        self.pinned_database(range).unwrap_or_default()
    }

    /// Whether a range holds no keys now, and is kept for a key group or a pinned database 0.
    pub fn is_spare_range(&self, range: RangeId) -> bool {
        let is_unpinned_zero = !self.settings.pin_zero && self.pinned_database(range) == Some(Database::ZERO);
        (self.is_group_range(range) || is_unpinned_zero) && self.groups.of_range(range).is_none()
    }

    /// Whether database 0 is on its way into its pinned range, or out of it.
    pub fn is_changing_pin(&self) -> bool {
        self.groups.wants_pin() || self.groups.named(PIN_GROUP).is_some()
    }

    /// The change of the key groups that setting `databases.pin_zero` asks for. None for any other
    /// setting, and for that one until the mesh can move keys.
    pub fn group_change(&self, key: &str, value: &str) -> Option<Result<GroupChange, String>> {
        let pin = || value.parse().map_err(|_| format!("{key} must be true or false, not {value}"));
        (key == PIN_ZERO && self.feature_level >= FeatureLevel::KEY_GROUPS).then(|| pin().map(GroupChange::Pin))
    }

    /// Whether a change of the key groups would have any effect.
    ///
    /// # Errors
    /// The reason for the operator, if the change is refused.
    pub fn would_change_groups(&self, change: &GroupChange) -> Result<bool, String> {
        let edit = self.edit_groups(change)?;
        Ok(match change {
            GroupChange::Weigh(footprints) => *footprints != *self.footprints,
            GroupChange::Follow(range, affinity) => self.affinities.get(range) != Some(affinity),
            GroupChange::Unfollow(range, _) => self.affinities.contains_key(range),
            GroupChange::Spread(_) | GroupChange::SpreadUrgently(_) => self.may_spread(),
            GroupChange::EndUrgency => self.is_spreading_urgently(),
            GroupChange::LimitShards(ranges) => self.max_shard_ranges() != usize::from(ranges.get()),
            _ => !edit.events.is_empty(),
        })
    }

    /// The range of the group to which a change adds keys. It may not exist yet.
    pub fn destination_of(&self, change: &GroupChange) -> Option<RangeId> {
        let GroupChange::Add { name, .. } = change else { return None };
        Some(self.edit_groups(change).ok()?.table(&self.groups).named(name)?.range)
    }

    /// The reply to an operator whose change is in this dictionary.
    pub fn describe_group_change(&self, change: &GroupChange) -> Vec<String> {
        match change {
            GroupChange::Add { name, patterns, .. } => {
                let is_absorbed = |group: &&Group| {
                    group.origin == GroupOrigin::Absorbed && patterns.iter().any(|pattern| group.overlaps(pattern))
                };
                let absorbed = self.groups.groups().iter().filter(is_absorbed);
                let others = absorbed.map(|group| format!("it absorbs the learned group {}", group.name));
                std::iter::once(self.describe_group(name)).chain(others).collect()
            }
            GroupChange::Keep(name) | GroupChange::Settle { name, .. } => vec![self.describe_group(name)],
            GroupChange::Remove { name, origin, .. } => {
                let group = self.groups.named(name);
                let was_learned = group.is_some_and(|group| group.origin != GroupOrigin::Operator);
                let advice = "its keys are forbidden to learned groups now; `keyval ctl group allow` withdraws that";
                let advice = (was_learned && *origin != GroupOrigin::Learned).then(|| advice.to_owned());
                let rule = group.and_then(|group| self.memory_rules.get(Scope::Group(group.range)));
                let warning = rule.map(|_| {
                    "its memory rule ends with it: its keys get the policy and limit of database 0".to_owned()
                });
                group.map(describe).into_iter().chain(advice).chain(warning).collect()
            }
            GroupChange::Forbid(patterns) => {
                let overlapping = self.groups.groups().iter().filter(|group| {
                    group.rules.iter().any(|rule| patterns.iter().any(|pattern| pattern.overlaps(&rule.pattern)))
                });
                let first = format!("forbidden to learned groups: {}", list(patterns));
                std::iter::once(first).chain(overlapping.map(describe)).collect()
            }
            GroupChange::Allow(patterns) => {
                let line = |pattern: &Pattern| match self.groups.forbidden().iter().find(|it| it.overlaps(pattern)) {
                    Some(other) => format!("{pattern} overlaps {other}, which is still forbidden"),
                    None => format!("{pattern} may be learned"),
                };
                patterns.iter().map(line).collect()
            }
            GroupChange::Weigh(footprints) => vec![describe_footprints(footprints)],
            GroupChange::Follow(range, _) | GroupChange::Unfollow(range, _) => {
                self.describe_affinity(*range).into_iter().collect()
            }
            GroupChange::Spread(_)
            | GroupChange::SpreadUrgently(_)
            | GroupChange::EndUrgency
            | GroupChange::LimitShards(_) => Vec::new(),
            GroupChange::Memory(change) => self.describe_memory_rule(&change.target),
            GroupChange::Pin(pins) => vec![match (self.is_changing_pin(), *pins) {
                (false, _) => format!("{PIN_ZERO} is {pins}"),
                (true, true) => format!("database 0 is moving to its pinned range; {PIN_ZERO} becomes true at the end"),
                (true, false) => format!("{PIN_ZERO} is false; database 0 is moving to the sharded ranges"),
            }],
        }
    }

    fn describe_group(&self, name: &str) -> String {
        self.groups.named(name).map_or_else(|| format!("group {name} is gone"), describe)
    }

    pub(super) fn change_groups(&mut self, change: &GroupChange) -> Result<Vec<Event>, String> {
        let edit = self.edit_groups(change)?;
        match change {
            GroupChange::Weigh(footprints) => return self.set_footprints(footprints),
            GroupChange::Follow(range, affinity) => return self.follow(*range, *affinity),
            GroupChange::Unfollow(range, reason) => return self.unfollow(*range, reason),
            GroupChange::Spread(reason) => return self.spread_for(reason),
            GroupChange::SpreadUrgently(reason) => return self.spread_urgently_for(reason),
            GroupChange::EndUrgency => return self.end_urgency(),
            GroupChange::LimitShards(ranges) => return self.limit_shards(*ranges),
            _ => {}
        }
        if edit.events.is_empty() {
            let subject = if matches!(change, GroupChange::Memory(_)) { "memory rules" } else { "key groups" };
            return Err(format!("the {subject} are like that already"));
        }
        let table = edit.table(&self.groups);
        if table != *self.groups {
            self.groups = Arc::new(table);
        }
        self.memory_rules = Arc::new(edit.memory_rules);
        self.settings.pin_zero = edit.is_pinned;
        let event = |(range, text): (Option<RangeId>, String)| {
            self.event(EventKind::SettingChanged, None, range.into_iter().collect(), text)
        };
        Ok(edit.events.into_iter().map(event).collect())
    }

    fn set_footprints(&mut self, footprints: &Footprints) -> Result<Vec<Event>, String> {
        if *footprints == *self.footprints {
            return Err("the footprints are like that already".into());
        }
        self.footprints = Arc::new(footprints.clone());
        let ranges = footprints.ranges.keys().copied().collect();
        Ok(vec![self.event(EventKind::SettingChanged, None, ranges, describe_footprints(footprints))])
    }

    /// Raises the table's version above any that the lost nodes have used, even if this node never saw a group.
    pub(super) fn jump_groups_for_take_over(&mut self) {
        if self.feature_level >= FeatureLevel::KEY_GROUPS {
            self.groups = Arc::new(self.groups.jumped(TAKE_OVER_JUMP));
        }
    }

    fn edit_groups(&self, change: &GroupChange) -> Result<Edit, String> {
        let subject = if matches!(change, GroupChange::Memory(_)) { "a memory rule" } else { "a key group" };
        self.require_feature_level(FeatureLevel::KEY_GROUPS).map_err(|why| format!("{subject} {why}"))?;
        match change {
            GroupChange::Weigh(footprints) => footprints.check(self.sharded_ranges()..self.chains.len())?,
            GroupChange::Follow(range, _) => self.check_affinity(*range)?,
            GroupChange::LimitShards(_) => {
                self.require_feature_level(FeatureLevel::SHARDS).map_err(|why| format!("a limit for shards {why}"))?;
            }
            _ => {}
        }
        Edit::new(self).apply(change)
    }
}

/// A group's state and patterns, in one line.
fn describe(group: &Group) -> String {
    let is_dissolved = is_leaving(group);
    let rules = group.rules.iter().filter(|rule| is_dissolved || rule.state != RuleState::Leaving);
    let is_joining = group.rules.iter().any(|rule| rule.state == RuleState::Joining);
    let state = match (is_dissolved, is_joining) {
        (true, _) => "leaving",
        (false, true) => "joining",
        (false, false) => "settled",
    };
    let kept = if group.origin == GroupOrigin::Kept && !is_dissolved { "kept and " } else { "" };
    format!("group {} is {kept}{state}: {}", group.name, list(rules.map(|rule| &rule.pattern)))
}

fn describe_footprints(footprints: &Footprints) -> String {
    if footprints.is_unused() {
        return "ranges are placed by count, because no key group or pinned database is large or busy".into();
    }
    let bytes = footprints.ranges.values().map(|it| it.bytes).sum();
    let commands: u64 = footprints.ranges.values().map(|it| it.commands).sum();
    format!(
        "ranges are placed by size and traffic: about {} and {commands} commands a second in key groups and pinned databases, \
         {} and {} in the sharded ranges",
        show_bytes(bytes),
        show_bytes(footprints.sharded.bytes),
        footprints.sharded.commands
    )
}

fn list<'a>(patterns: impl IntoIterator<Item = &'a Pattern>) -> String {
    let mut patterns = patterns.into_iter();
    let listed = patterns.by_ref().take(MAX_LISTED).map(Pattern::to_string).collect::<Vec<_>>().join(", ");
    match patterns.count() {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}
