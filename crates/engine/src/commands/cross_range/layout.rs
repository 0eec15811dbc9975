//! Where the keys of a transaction are.

use keyval_types::{Database, FeatureLevel, KeyspaceEvents, RangeId};

use crate::commands::groups::{GroupTable, Locator, group_range};
use crate::commands::{KeyMap, Options};

/// What a transaction knows of the mesh.
#[derive(Clone, Copy, Debug)]
pub struct Layout<'a> {
    /// The number of sharded ranges.
    pub sharded: usize,
    /// The number of ranges that exist, pinned ones included.
    pub total: usize,
    /// Whether database 0 is pinned.
    pub pin_zero: bool,
    /// The keyspace notifications that are wanted.
    pub events: KeyspaceEvents,
    /// The feature level that the mesh has committed.
    pub level: FeatureLevel,
    /// See [`Options::follows_redis_8`].
    pub follows_redis_8: bool,
    /// The key groups, if the mesh has ever had one. An attempt uses one table throughout.
    pub groups: Option<&'a GroupTable>,
}

impl<'a> Layout<'a> {
    /// Finds the ranges of a database's keys.
    pub fn locator(&self, database: Database) -> Locator<'a> {
        let map = KeyMap::of_database(database, self.sharded, self.pin_zero);
        self.groups.map_or_else(|| map.into(), |groups| Locator::new(map, groups))
    }

    /// The options of a keyspace that stands in for a whole database.
    pub(super) fn options(&self, database: Database) -> Options {
        let Self { level, events, follows_redis_8, .. } = *self;
        Options { level, pinned: Some(database), events, follows_redis_8, ..Options::default() }
    }

    /// Whether a range is one of those that database 0 may use.
    pub(super) fn is_of_database_zero(&self, range: RangeId) -> bool {
        usize::from(range.0) < self.sharded
            || range == Database::ZERO.pinned_range(self.sharded)
            || range >= group_range(self.sharded, 0)
    }
}
