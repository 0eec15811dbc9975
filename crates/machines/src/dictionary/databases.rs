//! Which ranges belong to which database.

use keyval_engine::commands::KeyMap;
use keyval_types::{Database, RangeId};

use crate::dictionary::Dictionary;

impl Dictionary {
    /// How many ranges the slots are divided into. The ranges of pinned databases follow them in [`Dictionary::chains`].
    #[inline]
    pub fn sharded_ranges(&self) -> usize {
        self.settings.ranges.into()
    }

    /// How the keys of a database map to ranges. A pinned range has no chain before its first use.
    #[inline]
    pub fn key_map(&self, database: Database) -> KeyMap {
        KeyMap::of_database(database, self.sharded_ranges(), false)
    }

    /// The map of the database that a range belongs to.
    #[inline]
    pub fn key_map_of(&self, range: RangeId) -> KeyMap {
        KeyMap::of_range(range, self.sharded_ranges())
    }
}
