//! The adopted table of key groups, with what follows from it for each range.

use std::sync::Arc;

use keyval_engine::commands::groups::{Fence, GroupTable, Locator, ShardMap};
use keyval_engine::commands::{KeyMap, KeyScope};
use keyval_types::{Database, RangeId};

use super::ClearedKeys;
use keyval_dictionary::Dictionary;

/// What a store knows about where the keys of database 0 are. All of it comes from one dictionary.
#[derive(Clone, Debug)]
pub(crate) struct GroupView {
    /// Whether database 0 has, or has had, other ranges than the sharded ones. Otherwise no sender can be wrong about a key's range.
    is_active: bool,
    /// Copies from `table`, which every write reads.
    is_moving: bool,
    version: u64,
    table: Arc<GroupTable>,
    shards: Arc<ShardMap>,
    zero: KeyMap,
    sharded_ranges: usize,
    mesh_ranges: usize,
}

impl Default for GroupView {
    fn default() -> Self {
        Self {
            is_active: false,
            is_moving: false,
            version: 0,
            table: Arc::default(),
            shards: Arc::default(),
            zero: KeyMap::Sharded(0),
            sharded_ranges: 0,
            mesh_ranges: 0,
        }
    }
}

impl GroupView {
    pub fn new(dictionary: &Dictionary) -> Self {
        let (table, sharded_ranges) = (Arc::clone(dictionary.groups()), dictionary.sharded_ranges());
        // The pinned range of database 0 is the last before the groups' ranges. A sender may know a group before this node does.
        let has_other_ranges = dictionary.chains.len() > usize::from(Database::ZERO.pinned_range(sharded_ranges).0);
        Self {
            is_active: table.version() > 0 || dictionary.settings.pin_zero || has_other_ranges,
            is_moving: table.is_moving(),
            version: table.version(),
            table,
            shards: Arc::new(ShardMap::new(dictionary.ranges().map(|(range, _)| dictionary.shard_of(range)))),
            zero: dictionary.key_map(Database::ZERO),
            sharded_ranges,
            mesh_ranges: dictionary.chains.len(),
        }
    }

    #[inline(always)]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    #[inline]
    pub fn is_packed(&self) -> bool {
        self.shards.is_packed()
    }

    #[inline]
    pub fn is_moving(&self) -> bool {
        self.is_moving
    }

    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The locator of the database with this map.
    #[inline(always)]
    pub fn locator(&self, map: KeyMap) -> Locator<'_> {
        if self.version == 0 { map.into() } else { Locator::new(map, &self.table) }
    }

    #[inline]
    pub fn key_map(&self, database: Database) -> KeyMap {
        if database == Database::ZERO { self.zero } else { KeyMap::Pinned(database.pinned_range(self.sharded_ranges)) }
    }

    #[inline]
    pub fn database_of(&self, range: RangeId) -> Database {
        range.pinned_database(self.sharded_ranges).unwrap_or_default()
    }

    /// Whether a range holds one whole (pinned) database or a key group.
    #[inline]
    pub fn is_pinned(&self, range: RangeId) -> bool {
        usize::from(range.0) >= self.sharded_ranges
    }

    /// The database that is pinned to this range. None for a range that holds only a part of database 0.
    #[inline]
    pub fn pinned_database(&self, range: RangeId) -> Option<Database> {
        let database = range.pinned_database(self.sharded_ranges)?;
        (self.zero.is_pinned() || database != Database::ZERO).then_some(database)
    }

    /// The map of the database that a range belongs to.
    #[inline]
    pub fn key_map_of(&self, range: RangeId) -> KeyMap {
        self.key_map(self.database_of(range))
    }

    pub fn table(&self) -> &GroupTable {
        &self.table
    }

    /// The number of all ranges, of all databases.
    pub fn mesh_ranges(&self) -> usize {
        self.mesh_ranges
    }

    #[inline(always)]
    pub fn shards(&self) -> &ShardMap {
        &self.shards
    }

    /// Whether a range is one that database 0 may use.
    #[inline]
    pub fn holds_zero(&self, range: RangeId) -> bool {
        range.pinned_database(self.sharded_ranges).is_none_or(|database| database == Database::ZERO)
    }

    /// Whether a sender with this version of the table may disagree with this node about the keys of a range.
    pub fn differs_from(&self, version: u64, range: RangeId) -> bool {
        version != self.version && self.holds_zero(range)
    }

    /// Whether database 0 is not in this range, although no table says so: a release before 0.3.0 pinned or unpinned it.
    pub fn was_left_unversioned(&self, range: RangeId) -> bool {
        self.version == 0 && self.holds_zero(range) && !self.zero.ids().contains(&range.0)
    }

    /// The range to which the commands for a key of database 0 go.
    pub fn range_of(&self, key: &[u8]) -> RangeId {
        self.locator(self.zero).range_of(key)
    }

    /// Whether a key is moving to this range.
    pub fn is_arriving(&self, key: &[u8], range: RangeId) -> bool {
        let place = self.locator(self.zero).place_of(key);
        place.range == range && place.source.is_some()
    }

    /// Whether a key is moving away from this range.
    pub fn is_departing(&self, key: &[u8], range: RangeId) -> bool {
        self.locator(self.zero).place_of(key).source == Some(range)
    }

    /// The fence of a range. None if every command that reaches the range belongs there.
    pub fn fence<'a>(&'a self, range: RangeId, cleared: Option<&'a ClearedKeys>, wall_ms: u64) -> Option<Fence<'a>> {
        let is_fenced = self.is_active && self.holds_zero(range) && self.zero != KeyMap::Pinned(range);
        is_fenced.then(|| Fence {
            range,
            locator: self.locator(self.zero),
            cleared: cleared.map(Arc::as_ref),
            is_pin_disputed: self.zero.is_pinned() || range == Database::ZERO.pinned_range(self.sharded_ranges),
            wall_ms,
        })
    }

    /// The keys that the commands of a script or an `EXEC` may access in a range.
    pub fn scope<'a>(&'a self, range: RangeId, cleared: Option<&'a ClearedKeys>, wall_ms: u64) -> KeyScope<'a> {
        match (self.fence(range, cleared, wall_ms), KeyMap::of_range(range, self.sharded_ranges)) {
            (Some(fence), _) => KeyScope::Fenced(fence),
            (None, KeyMap::Sharded(ranges)) => KeyScope::Shard { range, ranges },
            (None, KeyMap::Pinned(_)) => KeyScope::Database,
        }
    }
}
