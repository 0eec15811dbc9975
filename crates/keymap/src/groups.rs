//! The table of key groups, and the search for the rule that matches a key.

use bytes::Bytes;
use keyval_messages::node::group_change::{GroupOrigin, Pattern};
use keyval_types::{Database, RangeId};
use serde::{Deserialize, Serialize};

/// The most groups of a mesh, besides [`PIN_GROUP`].
pub const MAX_GROUPS: usize = 64;

/// The name of the group that moves all of database 0 into its pinned range, or out of it. It exists only during that move.
pub const PIN_GROUP: &str = "database-0";

/// The range with this index among those for groups. They follow the ranges of the pinned databases.
pub fn group_range(sharded: usize, index: usize) -> RangeId {
    RangeId((sharded + Database::COUNT + index) as u16)
}

/// Where the keys of a rule are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RuleState {
    /// They move from the ranges of their slots to the group's range.
    Joining,
    /// They are in the group's range.
    Settled,
    /// They move from the group's range to the ranges of their slots. The rule is then deleted.
    Leaving,
}

/// Some keys of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The keys. It overlaps no other rule of the table, unless exactly one of the two groups is [absorbed](GroupOrigin::Absorbed).
    pub pattern: Pattern,
    /// Where they are.
    pub state: RuleState,
    /// The version of the table with which this state began.
    pub since: u64,
}

/// Keys that live in one range. A group is deleted with its last rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Unique in the table.
    pub name: String,
    /// A [`group_range`] that no other group has, or for [`PIN_GROUP`] the pinned range of database 0.
    pub range: RangeId,
    /// At least one.
    pub rules: Vec<Rule>,
    /// Who has made it.
    pub origin: GroupOrigin,
    /// Why it exists or is dissolved, for operators.
    pub reason: String,
}

/// The name of a group for those who may not see its keys. A learned group is named after its keys, and keeps that name when an operator
/// keeps or restores it.
pub fn public_name(name: &str, range: RangeId) -> String {
    if name.starts_with("auto-") { format!("auto-range-{range}") } else { name.to_owned() }
}

impl Group {
    /// Whether some key could belong both to the pattern and to a rule of the group.
    pub fn overlaps(&self, pattern: &Pattern) -> bool {
        self.rules.iter().any(|rule| rule.pattern.overlaps(pattern))
    }
}

/// What is stored of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    version: u64,
    departures: u64,
    groups: Vec<Group>,
    forbidden: Vec<Pattern>,
    wants_pin: bool,
}

/// The start of each pattern with the indexes of its group and rule, in ascending order. No two of the patterns overlap.
type RuleIndex = Vec<(Bytes, u16, u16)>;

/// The key groups of a mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct GroupTable {
    stored: Stored,
    /// The rules of the groups that are not absorbed.
    sorted: RuleIndex,
    absorbed: RuleIndex,
    /// A bit for each byte with which a matching key can begin.
    first_bytes: [u64; 4],
    is_moving: bool,
}

impl From<Stored> for GroupTable {
    fn from(stored: Stored) -> Self {
        let mut table = Self { stored, ..Self::default() };
        for (group, Group { rules, origin, .. }) in (0..).zip(&table.stored.groups) {
            let sorted = if *origin == GroupOrigin::Absorbed { &mut table.absorbed } else { &mut table.sorted };
            for (index, Rule { pattern, state, .. }) in (0..).zip(rules) {
                sorted.push((Bytes::copy_from_slice(pattern.start()), group, index));
                table.is_moving |= *state != RuleState::Settled;
                match pattern.start().first() {
                    Some(byte) => table.first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64),
                    None => table.first_bytes = [u64::MAX; 4],
                }
            }
        }
        table.sorted.sort();
        table.absorbed.sort();
        table
    }
}

impl From<GroupTable> for Stored {
    fn from(table: GroupTable) -> Self {
        table.stored
    }
}

impl GroupTable {
    /// Rises whenever a rule appears, disappears or changes its state. Zero if there never was one.
    #[inline]
    pub fn version(&self) -> u64 {
        self.stored.version
    }

    /// Rises whenever rules begin to leave or turn back, and when database 0 becomes pinned. Keys may then move behind the cursor of a `SCAN`.
    pub fn departures(&self) -> u64 {
        self.stored.departures
    }

    /// The groups, in the order of their ranges.
    #[inline]
    pub fn groups(&self) -> &[Group] {
        &self.stored.groups
    }

    /// The same table with the [public names](public_name), and without the reasons, which quote keys. It locates keys as before.
    #[must_use]
    pub fn with_public_names(&self) -> Self {
        let mut table = self.clone();
        for group in &mut table.stored.groups {
            group.name = public_name(&group.name, group.range);
            group.reason.clear();
        }
        table
    }

    /// The group with this name.
    pub fn named(&self, name: &str) -> Option<&Group> {
        self.groups().iter().find(|group| group.name == name)
    }

    /// The group that has this range.
    pub fn of_range(&self, range: RangeId) -> Option<&Group> {
        self.groups().iter().find(|group| group.range == range)
    }

    /// The patterns that no learned group may overlap.
    pub fn forbidden(&self) -> &[Pattern] {
        &self.stored.forbidden
    }

    /// Whether database 0 is to be pinned once the other groups are gone.
    pub fn wants_pin(&self) -> bool {
        self.stored.wants_pin
    }

    /// Whether any rule is joining or leaving.
    #[inline]
    pub fn is_moving(&self) -> bool {
        self.is_moving
    }

    /// Whether nothing was ever stored in the table.
    pub fn is_unused(&self) -> bool {
        self.stored == Stored::default()
    }

    /// The rule that matches a key, with its group.
    #[inline]
    pub fn find(&self, key: &[u8]) -> Option<(&Group, &Rule)> {
        let byte = key.first().copied().unwrap_or(0);
        if self.first_bytes[usize::from(byte / 64)] & 1 << (byte % 64) == 0 {
            return None;
        }
        let matching = |index: &RuleIndex| self.nearest(index, key).filter(|(_, rule)| rule.pattern.matches(key));
        if self.absorbed.is_empty() {
            matching(&self.sorted)
        } else {
            matching(&self.absorbed).or_else(|| matching(&self.sorted))
        }
    }

    /// The rule that names a key, with its group. Unlike [`GroupTable::find`], it does not tell where the key is: it looks past
    /// absorbed groups, and a prefix also names the keys with a hash tag.
    #[inline]
    pub fn claimant(&self, key: &[u8]) -> Option<(&Group, &Rule)> {
        self.nearest(&self.sorted, key).filter(|(_, rule)| match &rule.pattern {
            Pattern::Prefix(prefix) => key.starts_with(prefix),
            other => other.matches(key),
        })
    }

    /// The only rule of an index that can match a key. No pattern begins with a prefix of the same index, so that is the last one that
    /// does not sort behind the key.
    #[inline]
    fn nearest(&self, index: &RuleIndex, key: &[u8]) -> Option<(&Group, &Rule)> {
        let (_, group, rule) = index[..index.partition_point(|(start, ..)| start[..] <= *key)].last()?;
        let group = &self.stored.groups[usize::from(*group)];
        Some((group, &group.rules[usize::from(*rule)]))
    }

    /// The table with other groups, which the caller has validated. The versions follow from what has changed: a rule that is new or
    /// has another state gets the new version as its `since`. So does one that inherits the keys of an absorbed group that is gone.
    #[must_use]
    pub fn with_groups(&self, mut groups: Vec<Group>) -> Self {
        groups.retain(|group| !group.rules.is_empty());
        groups.sort_by_key(|group| group.range);
        let count = |groups: &[Group]| groups.iter().map(|group| group.rules.len()).sum::<usize>();
        let (mut has_changed, mut has_departure) = (count(&groups) != count(self.groups()), false);
        let is_gone =
            |old: &&Group| old.origin == GroupOrigin::Absorbed && groups.iter().all(|it| it.range != old.range);
        let gone: Vec<&Group> = self.groups().iter().filter(is_gone).collect();
        for Group { range, rules, .. } in &mut groups {
            for rule in rules {
                let old =
                    self.of_range(*range).and_then(|old| old.rules.iter().find(|old| old.pattern == rule.pattern));
                let inherits = gone.iter().any(|group| group.overlaps(&rule.pattern));
                let is_same = old.is_some_and(|old| old.state == rule.state) && !inherits;
                rule.since = old.filter(|_| is_same).map_or(self.version() + 1, |old| old.since);
                has_changed |= !is_same;
                has_departure |=
                    !is_same && [Some(&*rule), old].iter().flatten().any(|it| it.state == RuleState::Leaving);
            }
        }
        let is_pinning = |pin: &Group| pin.rules.iter().any(|rule| rule.state != RuleState::Leaving);
        has_departure |= groups.is_empty() && self.named(PIN_GROUP).is_some_and(is_pinning);
        let (version, departures) =
            (self.version() + u64::from(has_changed), self.departures() + u64::from(has_departure));
        Stored { version, departures, groups, ..self.stored.clone() }.into()
    }

    /// The table with its counters raised by `jump`, after later versions of it may have been lost. Every rule starts again, so that
    /// no sweep under a lost version settles it.
    #[must_use]
    pub fn jumped(&self, jump: u64) -> Self {
        let mut stored = self.stored.clone();
        let version = stored.version + jump;
        (stored.version, stored.departures) = (version, stored.departures + jump);
        stored.groups.iter_mut().flat_map(|group| &mut group.rules).for_each(|rule| rule.since = version);
        stored.into()
    }

    /// The table with other forbidden patterns.
    #[must_use]
    pub fn with_forbidden(&self, forbidden: Vec<Pattern>) -> Self {
        Stored { forbidden, ..self.stored.clone() }.into()
    }

    /// The table with another [`GroupTable::wants_pin`].
    #[must_use]
    pub fn with_wants_pin(&self, wants_pin: bool) -> Self {
        Stored { wants_pin, ..self.stored.clone() }.into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn group(index: usize, pattern: Pattern, state: RuleState) -> Group {
        let rules = vec![Rule { pattern, state, since: 0 }];
        Group {
            name: index.to_string(),
            range: group_range(16, index),
            rules,
            origin: GroupOrigin::Operator,
            reason: String::new(),
        }
    }

    #[test]
    fn only_a_change_of_the_rules_raises_the_version() {
        let with = |table: &GroupTable, state| table.with_groups(vec![group(0, Pattern::Prefix("a".into()), state)]);
        let joining = with(&GroupTable::default(), RuleState::Joining);
        let settled = with(&with(&joining, RuleState::Joining), RuleState::Settled);
        let leaving = with(&settled, RuleState::Leaving);
        let (back, gone) = (with(&leaving, RuleState::Joining), leaving.with_groups(Vec::new()));
        let versions =
            [joining, settled, leaving, back, gone].map(|it| (it.version(), it.departures(), it.is_moving()));
        assert_eq!(versions, [(1, 0, true), (2, 0, false), (3, 1, true), (4, 2, true), (4, 1, false)]);
    }

    proptest! {
        #[test]
        fn the_search_finds_the_only_rule_that_matches(
            patterns in vec((vec(select(&b"ab"[..]), 1..4), any::<bool>()), 0..8),
            key in vec(select(&b"ab{}"[..]), 0..6),
        ) {
            let mut groups: Vec<Group> = Vec::new();
            for (bytes, is_prefix) in patterns {
                let pattern = if is_prefix { Pattern::Prefix(bytes.into()) } else { Pattern::Key(bytes.into()) };
                if groups.iter().all(|group| !group.rules[0].pattern.overlaps(&pattern)) {
                    groups.push(group(groups.len(), pattern, RuleState::Settled));
                }
            }
            let matching: Vec<_> = groups.iter().filter(|it| it.rules[0].pattern.matches(&key)).map(|it| it.range).collect();
            let table = GroupTable::default().with_groups(groups);
            prop_assert_eq!(table.find(&key).map(|(group, _)| group.range).into_iter().collect::<Vec<_>>(), matching);
        }
    }
}
