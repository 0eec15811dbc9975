//! Which ranges hold shards of database 0, which hold a whole (*pinned*) database, and which are unused.

use std::ops::Range;

use keyval_control::dictionary::Dictionary;
use keyval_types::{Database, FeatureLevel, RangeId};

/// How the adopted dictionary maps databases to ranges. It is cached here because every command needs it.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseLayout {
    /// The number of sharded ranges. Each range from this number on holds one whole (pinned) database or a key group.
    sharded_ranges: usize,
    /// Whether database 0 is pinned to a single range instead of being sharded.
    pin_zero: bool,
    /// The ranges that database 0 would use if `pin_zero` had the opposite value. None from feature level 9 on, where `groups` fences them.
    unused_ranges: Range<u16>,
}

impl Default for DatabaseLayout {
    fn default() -> Self {
        Self { sharded_ranges: usize::MAX, pin_zero: false, unused_ranges: 0..0 }
    }
}

impl DatabaseLayout {
    pub fn new(dictionary: &Dictionary) -> Self {
        let is_fenced = dictionary.feature_level() >= FeatureLevel::KEY_GROUPS;
        Self {
            sharded_ranges: dictionary.sharded_ranges(),
            pin_zero: dictionary.settings.pin_zero,
            unused_ranges: if is_fenced { 0..0 } else { dictionary.unused_by_zero().ids() },
        }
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

    /// Whether database 0 has moved away from a range, which then refuses commands on keys.
    #[inline]
    pub fn is_unused(&self, range: RangeId) -> bool {
        self.unused_ranges.contains(&range.0)
    }
}
