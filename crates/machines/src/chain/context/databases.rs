//! Which ranges hold a part of database 0, and which hold a whole (*pinned*) database.

use keyval_control::dictionary::Dictionary;
use keyval_types::{Database, RangeId};

/// How the adopted dictionary maps databases to ranges. It is cached here because every command needs it.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseLayout {
    /// The number of sharded ranges. Each range from this number on holds one whole (pinned) database or a key group.
    sharded_ranges: usize,
    /// Whether database 0 is pinned to a single range instead of being sharded.
    pin_zero: bool,
}

impl Default for DatabaseLayout {
    fn default() -> Self {
        Self { sharded_ranges: usize::MAX, pin_zero: false }
    }
}

impl DatabaseLayout {
    pub fn new(dictionary: &Dictionary) -> Self {
        Self { sharded_ranges: dictionary.sharded_ranges(), pin_zero: dictionary.settings.pin_zero }
    }

    #[inline]
    pub fn is_zero_pinned(&self) -> bool {
        self.pin_zero
    }

    /// Whether a range holds one whole (pinned) database or a key group, rather than a shard.
    #[inline]
    pub fn is_pinned(&self, range: RangeId) -> bool {
        usize::from(range.0) >= self.sharded_ranges
    }

    /// The database that is pinned to this range. None for a range that holds only a part of database 0.
    #[inline]
    pub fn pinned_database(&self, range: RangeId) -> Option<Database> {
        range.pinned_database(self.sharded_ranges).filter(|database| self.pin_zero || *database != Database::ZERO)
    }
}
