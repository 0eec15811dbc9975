//! The numbered databases of `SELECT`, and the ranges that hold the pinned ones.
//!
//! Database 0 is sharded over the first `mesh.ranges` ranges. The pinned ranges follow them: those of databases 1 to 15, then the one
//! that database 0 uses with `databases.pin_zero`. These ids are stored in archives, so they never change.

use std::fmt;

use crate::RangeId;

/// A database number, from 0 to 15.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

impl Database {
    /// How many databases there are.
    pub const COUNT: usize = 16;

    /// The database of a new connection.
    pub const ZERO: Self = Self(0);

    /// The database with this number, if there is one.
    pub fn new(number: i64) -> Option<Self> {
        (0..Self::COUNT as i64).contains(&number).then_some(Self(number as u8))
    }

    /// Its number.
    pub fn number(self) -> usize {
        self.0.into()
    }

    /// The range that holds it when it is pinned, in a mesh of `sharded` sharded ranges.
    #[inline]
    pub fn pinned_range(self, sharded: usize) -> RangeId {
        RangeId((sharded + (self.number() + Self::COUNT - 1) % Self::COUNT) as u16)
    }
}

impl RangeId {
    /// The database that is pinned to this range. None for the first `sharded` ranges, and for an id beyond the pinned ones.
    #[inline]
    pub fn pinned_database(self, sharded: usize) -> Option<Database> {
        let index = usize::from(self.0).checked_sub(sharded).filter(|index| *index < Database::COUNT)?;
        Some(Database(((index + 1) % Database::COUNT) as u8))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_ranges_follow_the_sharded_ones_with_database_zero_last() {
        let range = |number| Database::new(number).map(|database| database.pinned_range(1024).0);
        assert_eq!([-1, 0, 1, 15, 16].map(range), [None, Some(1039), Some(1024), Some(1038), None]);
        let database = |range| RangeId(range).pinned_database(1024).map(Database::number);
        assert_eq!([1023, 1024, 1038, 1039, 1040].map(database), [None, Some(1), Some(15), Some(0), None]);
    }
}
