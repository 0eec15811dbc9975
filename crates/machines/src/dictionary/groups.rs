//! The key groups in the dictionary.

use std::sync::Arc;

use keyval_engine::commands::groups::{GroupTable, Locator, MAX_GROUPS, group_range};
use keyval_types::{Database, RangeId};

use crate::dictionary::Dictionary;

impl Dictionary {
    /// The key groups. The `Arc` is shared between dictionary versions until they change.
    #[doc(hidden)]
    #[inline]
    pub fn groups(&self) -> &Arc<GroupTable> {
        &self.groups
    }

    /// Finds the ranges of a database's keys. Unlike [`Dictionary::key_map`], it knows the key groups.
    #[doc(hidden)]
    #[inline]
    pub fn locator(&self, database: Database) -> Locator<'_> {
        Locator::new(self.key_map(database), &self.groups)
    }

    /// Whether a range is one of those for key groups, whether or not a group has it now.
    #[doc(hidden)]
    #[inline]
    pub fn is_group_range(&self, range: RangeId) -> bool {
        (group_range(self.sharded_ranges(), 0)..group_range(self.sharded_ranges(), MAX_GROUPS)).contains(&range)
    }

    /// The database whose keys a range holds.
    #[doc(hidden)]
    #[inline]
    pub fn database_of(&self, range: RangeId) -> Database {
        self.pinned_database(range).unwrap_or_default()
    }
}
