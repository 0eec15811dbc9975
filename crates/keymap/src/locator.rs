//! Finds the range of a key in a database that may have key groups.

use keyval_types::{RangeId, ShardId, Slot};

use crate::groups::{GroupTable, RuleState};
use crate::{KeyMap, ShardMap};

/// Where a key belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The range to which its commands go.
    pub range: RangeId,
    /// While the key's rule is joining or leaving: the range in which the key may still be.
    pub source: Option<RangeId>,
}

/// A database's [`KeyMap`], with the groups that take precedence over it.
#[derive(Clone, Copy, Debug)]
pub struct Locator<'a> {
    map: KeyMap,
    /// Present only for a sharded database that has groups.
    groups: Option<&'a GroupTable>,
    /// Present only if commands may use several ranges of a shard, and some shard has several.
    shards: Option<&'a ShardMap>,
}

impl From<KeyMap> for Locator<'_> {
    /// The locator of a database without groups.
    #[inline]
    fn from(map: KeyMap) -> Self {
        Self { map, groups: None, shards: None }
    }
}

impl<'a> Locator<'a> {
    /// The locator of the database with this map. Groups concern only a sharded one.
    #[inline]
    pub fn new(map: KeyMap, table: &'a GroupTable) -> Self {
        Self { map, groups: (!map.is_pinned() && !table.groups().is_empty()).then_some(table), shards: None }
    }

    /// The same for commands that may use all ranges of a shard together.
    #[inline]
    pub fn with_shards(self, shards: &'a ShardMap) -> Self {
        Self { shards: (!shards.is_empty()).then_some(shards), ..self }
    }

    /// The id of a range's shard, if a command may use other ranges of it too.
    #[inline]
    pub fn shard_of(self, range: RangeId) -> Option<ShardId> {
        self.shards?.shard_of(range)
    }

    /// Whether a command may use all ranges of the mesh together.
    #[inline]
    pub fn is_packed(self) -> bool {
        self.shards.is_some_and(ShardMap::is_packed)
    }

    /// How the keys map to ranges that belong to no group.
    #[inline]
    pub fn map(self) -> KeyMap {
        self.map
    }

    /// The table, if the database has groups.
    #[inline]
    pub fn groups(self) -> Option<&'a GroupTable> {
        self.groups
    }

    /// Whether all keys are in one range.
    #[inline]
    pub fn is_pinned(self) -> bool {
        self.map.is_pinned()
    }

    /// Whether some keys of the database are moving.
    #[inline]
    pub fn is_moving(self) -> bool {
        self.groups.is_some_and(GroupTable::is_moving)
    }

    /// The range to which the commands for a key go.
    #[inline(always)]
    pub fn range_of(self, key: &[u8]) -> RangeId {
        match self.groups.and_then(|groups| groups.find(key)) {
            Some((group, rule)) if rule.state != RuleState::Leaving => group.range,
            _ => self.map.range_of(key),
        }
    }

    /// Where a key belongs, and where else it may be.
    #[inline]
    pub fn place_of(self, key: &[u8]) -> Place {
        match self.groups.and_then(|groups| groups.find(key)).map(|(group, rule)| (group.range, rule.state)) {
            None => Place { range: self.map.range_of(key), source: None },
            Some((range, RuleState::Settled)) => Place { range, source: None },
            Some((range, RuleState::Joining)) => Place { range, source: Some(self.map.range_of(key)) },
            Some((range, RuleState::Leaving)) => Place { range: self.map.range_of(key), source: Some(range) },
        }
    }

    /// A test for the keys with which `first` can be used without a coordinator: those of its
    /// shard, its group or its pinned database, or else those of its slot that are in its range.
    #[inline]
    pub fn companions_of(self, first: &[u8]) -> impl Fn(&[u8]) -> bool + use<'a> {
        let shard = self.shards.and_then(|shards| shards.shard_of(self.range_of(first)));
        let range = self.groups.map(|_| self.range_of(first));
        let needs_slot =
            shard.is_none() && !self.is_pinned() && range.is_none_or(|range| self.map.ids().contains(&range.0));
        let slot = needs_slot.then(|| Slot::of_key(first));
        move |key: &[u8]| {
            if shard.is_some() {
                return self.is_packed() || self.shard_of(self.range_of(key)) == shard;
            }
            slot.is_none_or(|slot| Slot::of_key(key) == slot) && range.is_none_or(|range| self.range_of(key) == range)
        }
    }

    /// Whether a key is kept together with related ones: in a pinned database, in a settled group or by a hash tag. Only then do the
    /// earlier runs of a script show that it stays within its range. Otherwise they may have done so by chance.
    pub fn keeps_together(self, key: &[u8]) -> bool {
        match self.groups.and_then(|groups| groups.find(key)) {
            Some((_, rule)) => rule.state == RuleState::Settled,
            None => self.is_pinned() || key.contains(&b'{'),
        }
    }

    /// Whether a range of this database is a group's or the pinned one, rather than one of the sharded ranges.
    #[inline]
    pub fn is_dedicated(self, range: RangeId) -> bool {
        self.is_pinned() || !self.map.ids().contains(&range.0)
    }

    /// All ranges that may have keys of the database, in ascending order.
    pub fn ranges(self) -> impl Iterator<Item = RangeId> + use<'a> {
        self.map.ranges().chain(self.groups.into_iter().flat_map(GroupTable::groups).map(|group| group.range))
    }
}
