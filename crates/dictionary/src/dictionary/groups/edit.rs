//! Computes what a [`GroupChange`] does, on a copy of the table and of the memory rules.
//!
//! Every change is idempotent: applied to its own result, it does nothing. The commander relies on that to tell when an order is done.

use keyval_keymap::{Group, GroupOrigin, GroupTable, MAX_GROUPS, PIN_GROUP, Pattern, Rule, RuleState, group_range};
use keyval_types::{Database, FeatureLevel, RangeId};

use super::limits::{MAX_FORBIDDEN, MAX_REASON_CHARS, MAX_RULES, check_name, check_patterns};
use super::list;
use crate::dictionary::Dictionary;
use crate::groups::GroupChange;
use crate::memory_rules::{MemoryRule, MemoryRules, RuleEdit, Scope, Target};

/// The state of the key groups while a change is applied.
pub(super) struct Edit {
    sharded: usize,
    groups: Vec<Group>,
    forbidden: Vec<Pattern>,
    wants_pin: bool,
    /// Whether every node knows [`GroupOrigin::Absorbed`].
    can_absorb: bool,
    /// The value of `databases.pin_zero`.
    pub is_pinned: bool,
    /// A group that has one of these is never `Learned`.
    pub memory_rules: MemoryRules,
    /// The text of each event, with the range that it concerns. Empty if nothing has changed.
    pub events: Vec<(Option<RangeId>, String)>,
}

impl Edit {
    pub fn new(dictionary: &Dictionary) -> Self {
        let table = dictionary.groups();
        Self {
            sharded: dictionary.sharded_ranges(),
            groups: table.groups().to_vec(),
            forbidden: table.forbidden().to_vec(),
            wants_pin: table.wants_pin(),
            can_absorb: dictionary.feature_level() >= FeatureLevel::ABSORBED_GROUPS,
            is_pinned: dictionary.settings.pin_zero,
            memory_rules: dictionary.memory_rules().clone(),
            events: Vec::new(),
        }
    }

    /// The table that follows `old`.
    pub fn table(&self, old: &GroupTable) -> GroupTable {
        old.with_groups(self.groups.clone()).with_forbidden(self.forbidden.clone()).with_wants_pin(self.wants_pin)
    }

    /// The state after the change, or the reason for the operator why it is refused.
    pub fn apply(mut self, change: &GroupChange) -> Result<Self, String> {
        match change {
            GroupChange::Add { origin: GroupOrigin::Absorbed, .. }
            | GroupChange::Remove { origin: GroupOrigin::Absorbed, .. } => {
                return Err("only an operator or the commander changes a group".into());
            }
            GroupChange::Add { name, patterns, origin, reason } => self.add(name, patterns, *origin, reason)?,
            GroupChange::Remove { name, origin, reason } => self.remove(name, *origin, reason)?,
            GroupChange::Keep(name) => self.keep(name)?,
            GroupChange::Forbid(patterns) => self.forbid(patterns)?,
            GroupChange::Allow(patterns) => self.allow(patterns)?,
            GroupChange::Pin(true) => self.pin()?,
            GroupChange::Pin(false) => self.unpin(),
            GroupChange::Settle { name, version } => self.settle(name, *version),
            GroupChange::Memory(change) => self.change_memory_rule(change)?,
            // Footprints, affinities and the layout are no part of the table.
            GroupChange::Weigh(_)
            | GroupChange::Follow(..)
            | GroupChange::Unfollow(..)
            | GroupChange::Spread(_)
            | GroupChange::SpreadUrgently(_)
            | GroupChange::EndUrgency
            | GroupChange::LimitShards(_) => {}
        }
        Ok(self)
    }

    fn add(&mut self, name: &str, patterns: &[Pattern], origin: GroupOrigin, reason: &str) -> Result<(), String> {
        check_name(name)?;
        check_patterns(patterns)?;
        self.check_sharded()?;
        if origin == GroupOrigin::Learned {
            patterns.iter().try_for_each(|pattern| self.check_allowed(pattern))?;
        }
        let index = match self.position(name) {
            Some(index) => index,
            None => self.create(name, origin)?,
        };
        check_authority(&self.groups[index], origin)?;
        check_not_absorbed(&self.groups[index])?;
        let absorbs = self.can_absorb && origin != GroupOrigin::Learned;
        let mut joining = Vec::new();
        for pattern in patterns {
            if absorbs {
                self.absorb(index, pattern);
            }
            if self.join(index, pattern, absorbs)? {
                joining.push(pattern);
            }
        }
        if self.groups.iter().map(|group| group.rules.len()).sum::<usize>() > MAX_RULES {
            return Err(format!("all groups together may have {MAX_RULES} prefixes and keys at most"));
        }
        if !joining.is_empty() {
            self.set_reason(index, reason);
            self.note(index, &format!("is joined by {}: {}", list(joining), self.groups[index].reason));
        }
        if origin != GroupOrigin::Learned {
            self.take_from_commander(index);
        }
        Ok(())
    }

    /// Adds a group without rules, in the lowest range that is free, and returns its index.
    fn create(&mut self, name: &str, origin: GroupOrigin) -> Result<usize, String> {
        let mut ranges = (0..MAX_GROUPS).map(|index| group_range(self.sharded, index));
        let Some(range) = ranges.find(|range| self.groups.iter().all(|group| group.range != *range)) else {
            return Err(format!(
                "a mesh has {MAX_GROUPS} groups at most, including those that are leaving; remove one, or add the keys to one"
            ));
        };
        self.groups.push(Group { name: name.into(), range, rules: Vec::new(), origin, reason: String::new() });
        Ok(self.groups.len() - 1)
    }

    /// Dissolves the other learned groups that overlap an operator's pattern, whatever the state of their rules.
    fn absorb(&mut self, index: usize, pattern: &Pattern) {
        let reason = format!("an operator has added {pattern} to group {}", self.groups[index].name);
        for other in (0..self.groups.len()).filter(|other| *other != index) {
            let group = &mut self.groups[other];
            if group.origin == GroupOrigin::Learned && group.overlaps(pattern) {
                group.origin = GroupOrigin::Absorbed;
                group.rules.iter_mut().for_each(|rule| rule.state = RuleState::Leaving);
                self.set_reason(other, &reason);
                self.note(other, &format!("is being absorbed: {reason}"));
            }
        }
    }

    /// Lets a pattern join a group, or turn back. Returns false if it is joining or settled already. With `absorbs`, it may overlap
    /// absorbed groups.
    fn join(&mut self, index: usize, pattern: &Pattern, absorbs: bool) -> Result<bool, String> {
        if let Some(rule) = self.groups[index].rules.iter_mut().find(|rule| rule.pattern == *pattern) {
            let turns_back = rule.state == RuleState::Leaving;
            if turns_back {
                rule.state = RuleState::Joining;
            }
            return Ok(turns_back);
        }
        let is_obstacle = |(_, group): &(usize, &Group)| !absorbs || group.origin != GroupOrigin::Absorbed;
        for (other, group) in self.groups.iter().enumerate().filter(is_obstacle) {
            if let Some(rule) = group.rules.iter().find(|rule| rule.pattern.overlaps(pattern)) {
                return Err(describe_overlap(pattern, group, rule, other == index));
            }
        }
        self.groups[index].rules.push(Rule { pattern: pattern.clone(), state: RuleState::Joining, since: 0 });
        Ok(true)
    }

    fn remove(&mut self, name: &str, origin: GroupOrigin, reason: &str) -> Result<(), String> {
        let index = self.existing(name)?;
        check_authority(&self.groups[index], origin)?;
        self.dissolve(index, reason);
        // The traffic that made the commander learn the group goes on, so the group would return at once.
        let group = &self.groups[index];
        if origin != GroupOrigin::Learned && group.origin != GroupOrigin::Operator {
            let patterns: Vec<Pattern> = group.rules.iter().map(|rule| rule.pattern.clone()).collect();
            self.add_forbidden(&patterns)?;
        }
        Ok(())
    }

    fn keep(&mut self, name: &str) -> Result<(), String> {
        let index = self.existing(name)?;
        check_not_absorbed(&self.groups[index])?;
        if is_leaving(&self.groups[index]) {
            return Err(format!("group {name} is being dissolved; add its prefixes to it again to turn them back"));
        }
        self.take_from_commander(index);
        Ok(())
    }

    fn take_from_commander(&mut self, index: usize) {
        if self.groups[index].origin == GroupOrigin::Learned {
            self.groups[index].origin = GroupOrigin::Kept;
            self.note(index, "is kept: an operator has chosen that the commander no longer changes it");
        }
    }

    fn change_memory_rule(&mut self, change: &RuleEdit) -> Result<(), String> {
        let (scope, group) = self.resolve(&change.target)?;
        let rule = self.memory_rules.get(scope).unwrap_or_default().edited(change);
        if rule.limit == Some(0) {
            return Err("a memory limit must not be zero".into());
        }
        if let Some(index) = group.filter(|_| rule != MemoryRule::default()) {
            // The learner would otherwise move keys into the scope or out of it, and so change whether they may be evicted.
            let name = self.groups[index].name.clone();
            self.keep(&name)?;
        }
        self.set_memory_rule(scope, group, rule);
        Ok(())
    }

    /// The scope that a change names, and the index of its group if it is one.
    fn resolve(&self, target: &Target) -> Result<(Scope, Option<usize>), String> {
        let index = match target {
            Target::Scope(scope @ Scope::Database(_)) => return Ok((*scope, None)),
            Target::Scope(Scope::Group(range)) => {
                let found = self.groups.iter().position(|group| group.range == *range && group.name != PIN_GROUP);
                found.ok_or_else(|| format!("no group has range {range}"))?
            }
            Target::Group(name) => self.existing(name)?,
        };
        Ok((Scope::Group(self.groups[index].range), Some(index)))
    }

    /// `group` is the index of the scope's group, if it is one.
    fn set_memory_rule(&mut self, scope: Scope, group: Option<usize>, rule: MemoryRule) {
        if self.memory_rules.get(scope).unwrap_or_default() == rule {
            return;
        }
        self.memory_rules.set(scope, rule);
        if let Scope::Database(database) = scope {
            self.events.push((None, format!("database {database} has {rule} now")));
        } else if let Some(index) = group {
            self.note(index, &format!("has {rule} now"));
        }
    }

    fn forbid(&mut self, patterns: &[Pattern]) -> Result<(), String> {
        check_patterns(patterns)?;
        self.add_forbidden(patterns)?;
        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            let overlaps = |pattern: &&Pattern| group.overlaps(pattern);
            if let Some(pattern) = patterns.iter().find(overlaps).filter(|_| group.origin == GroupOrigin::Learned) {
                self.dissolve(index, &format!("an operator has forbidden {pattern}"));
            }
        }
        Ok(())
    }

    fn add_forbidden(&mut self, patterns: &[Pattern]) -> Result<(), String> {
        let known = self.forbidden.len();
        for pattern in patterns {
            if !self.forbidden.contains(pattern) {
                self.forbidden.push(pattern.clone());
            }
        }
        if self.forbidden.len() > MAX_FORBIDDEN {
            return Err(format!(
                "{MAX_FORBIDDEN} prefixes and keys can be forbidden at most; withdraw some with `keyval ctl group allow`"
            ));
        }
        if self.forbidden.len() > known {
            let patterns = list(&self.forbidden[known..]);
            self.events.push((None, format!("an operator has forbidden {patterns} to learned groups")));
        }
        Ok(())
    }

    fn allow(&mut self, patterns: &[Pattern]) -> Result<(), String> {
        check_patterns(patterns)?;
        let allowed: Vec<Pattern> = self.forbidden.extract_if(.., |pattern| patterns.contains(pattern)).collect();
        if !allowed.is_empty() {
            self.events.push((None, format!("an operator has allowed {} to learned groups", list(&allowed))));
        }
        Ok(())
    }

    fn pin(&mut self) -> Result<(), String> {
        if self.is_pinned || self.wants_pin {
            return Ok(());
        }
        if self.groups.iter().all(|group| group.name == PIN_GROUP) {
            self.move_database(RuleState::Joining);
            return Ok(());
        }
        let stays = |group: &&Group| group.origin != GroupOrigin::Learned && !is_leaving(group);
        let staying: Vec<&str> = self.groups.iter().filter(stays).map(|group| group.name.as_str()).collect();
        if !staying.is_empty() {
            return Err(format!(
                "database 0 cannot be pinned while it has an operator's groups: {}; remove them with `keyval ctl group remove`",
                staying.join(", ")
            ));
        }
        (0..self.groups.len()).for_each(|index| self.dissolve(index, "database 0 is to be pinned"));
        self.wants_pin = true;
        self.events.push((None, "database 0 is to be pinned once its key groups are gone".into()));
        Ok(())
    }

    fn unpin(&mut self) {
        if std::mem::take(&mut self.wants_pin) {
            self.events.push((None, "database 0 is no longer to be pinned".into()));
        }
        if std::mem::take(&mut self.is_pinned) || self.position(PIN_GROUP).is_some() {
            self.move_database(RuleState::Leaving);
        }
    }

    /// Lets all of database 0 move in this direction. No group but [`PIN_GROUP`] may exist.
    fn move_database(&mut self, state: RuleState) {
        if self.groups.iter().flat_map(|group| &group.rules).any(|rule| rule.state == state) {
            return;
        }
        let (what, reason) = match state {
            RuleState::Leaving => ("spreads all keys over the sharded ranges", "databases.pin_zero was set to false"),
            _ => ("gathers all keys in the pinned range", "databases.pin_zero was set to true"),
        };
        self.groups = vec![Group {
            name: PIN_GROUP.into(),
            range: Database::ZERO.pinned_range(self.sharded),
            rules: vec![Rule { pattern: Pattern::All, state, since: 0 }],
            origin: GroupOrigin::Operator,
            reason: reason.into(),
        }];
        self.note(0, &format!("{what}: {reason}"));
    }

    /// Ends the moves that a sweep has covered. A rule that has changed since the sweep began needs another one (guard K4 in
    /// docs/internals/protocol.md). So does a joining rule that overlaps an absorbed group, whose keys it has yet to get.
    fn settle(&mut self, name: &str, version: u64) {
        let Some(index) = self.position(name) else { return };
        let absorbed: Vec<Group> =
            self.groups.iter().filter(|group| group.origin == GroupOrigin::Absorbed).cloned().collect();
        let is_waiting = |rule: &Rule| absorbed.iter().any(|group| group.overlaps(&rule.pattern));
        let rules = &mut self.groups[index].rules;
        let is_swept = |rule: &Rule, state: RuleState| rule.state == state && rule.since <= version;
        let left: Vec<Rule> = rules.extract_if(.., |rule| is_swept(rule, RuleState::Leaving)).collect();
        let mut joined = Vec::new();
        for rule in rules.iter_mut().filter(|rule| is_swept(rule, RuleState::Joining) && !is_waiting(rule)) {
            rule.state = RuleState::Settled;
            joined.push(rule.pattern.clone());
        }
        let is_empty = rules.is_empty();
        if !joined.is_empty() && name == PIN_GROUP {
            self.note(index, "has gathered all keys: databases.pin_zero is true now");
            (self.groups, self.is_pinned) = (Vec::new(), true);
            return;
        }
        if !joined.is_empty() {
            self.note(index, &format!("has all keys of {} now: {}", list(&joined), self.groups[index].reason));
        }
        if is_empty {
            // The next group may get this range.
            self.set_memory_rule(Scope::Group(self.groups[index].range), Some(index), MemoryRule::default());
            self.note(index, &format!("is gone, and its keys are in their slots: {}", self.groups[index].reason));
            self.groups.remove(index);
        } else if !left.is_empty() {
            self.note(index, &format!("has no more keys of {}", list(left.iter().map(|rule| &rule.pattern))));
        }
        if self.groups.is_empty() && std::mem::take(&mut self.wants_pin) {
            self.move_database(RuleState::Joining);
        }
    }

    fn dissolve(&mut self, index: usize, reason: &str) {
        if !is_leaving(&self.groups[index]) {
            self.groups[index].rules.iter_mut().for_each(|rule| rule.state = RuleState::Leaving);
            self.set_reason(index, reason);
            self.note(index, &format!("is being dissolved: {}", self.groups[index].reason));
        }
    }

    fn set_reason(&mut self, index: usize, reason: &str) {
        self.groups[index].reason = reason.chars().take(MAX_REASON_CHARS).collect();
    }

    fn note(&mut self, index: usize, what: &str) {
        let group = &self.groups[index];
        self.events.push((Some(group.range), format!("group {} {what}", group.name)));
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.groups.iter().position(|group| group.name == name)
    }

    fn existing(&self, name: &str) -> Result<usize, String> {
        check_name(name)?;
        self.position(name).ok_or_else(|| format!("no group is named {name}; `keyval ctl group list` shows them"))
    }

    fn check_sharded(&self) -> Result<(), String> {
        if self.is_pinned || self.wants_pin {
            return Err("all keys of a pinned database 0 are together, so it has no groups; set databases.pin_zero to false first".into());
        }
        match self.position(PIN_GROUP) {
            Some(_) => Err("database 0 is being pinned or unpinned, and its keys are still moving; `keyval ctl group list` shows the progress".into()),
            None => Ok(()),
        }
    }

    fn check_allowed(&self, pattern: &Pattern) -> Result<(), String> {
        match self.forbidden.iter().find(|forbidden| forbidden.overlaps(pattern)) {
            Some(forbidden) => Err(format!("{pattern} overlaps {forbidden}, which is forbidden to learned groups")),
            None => Ok(()),
        }
    }
}

pub(super) fn is_leaving(group: &Group) -> bool {
    group.rules.iter().all(|rule| rule.state == RuleState::Leaving)
}

/// The commander changes only the groups that it has learned and that no operator has kept.
fn check_authority(group: &Group, changer: GroupOrigin) -> Result<(), String> {
    if changer == GroupOrigin::Learned && group.origin != GroupOrigin::Learned {
        return Err(format!("group {} belongs to an operator", group.name));
    }
    Ok(())
}

fn check_not_absorbed(group: &Group) -> Result<(), String> {
    if group.origin == GroupOrigin::Absorbed {
        return Err(format!(
            "group {} is being absorbed, because {}; change that group instead",
            group.name, group.reason
        ));
    }
    Ok(())
}

fn describe_overlap(pattern: &Pattern, group: &Group, rule: &Rule, is_same_group: bool) -> String {
    let name = &group.name;
    let advice = if rule.state == RuleState::Leaving {
        "whose keys are still moving out; try again when `keyval ctl group list` no longer shows them".to_owned()
    } else if is_same_group {
        "and the patterns of a group must not overlap either".to_owned()
    } else if group.origin == GroupOrigin::Learned {
        format!(
            "which was learned; dissolve it with `keyval ctl group remove {name}`, or keep it with `keyval ctl group keep {name}`"
        )
    } else {
        "and a key can be in one group only".to_owned()
    };
    format!("{pattern} overlaps {} of group {name}, {advice}", rule.pattern)
}
