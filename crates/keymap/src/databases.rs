//! How the keys of a database map to ranges.

use std::ops::Range;

use keyval_messages::client::Reply;
use keyval_types::{Database, RangeId, Slot};

/// Keys of several slots in a command that cannot be split.
pub fn cross_slot() -> Reply {
    Reply::error("CROSSSLOT Keys in request don't hash to the same slot")
}

/// How the keys of a database map to ranges. A connection has the map of its selected database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyMap {
    /// By slot, over this many ranges. The keys of one atomic operation must share a slot.
    Sharded(usize),
    /// All keys are in this range, so any of them work together.
    Pinned(RangeId),
}

impl KeyMap {
    /// The map of a database, in a mesh of `sharded` sharded ranges.
    #[inline]
    pub fn of_database(database: Database, sharded: usize, pin_zero: bool) -> Self {
        match database {
            Database::ZERO if !pin_zero => Self::Sharded(sharded),
            _ => Self::Pinned(database.pinned_range(sharded)),
        }
    }

    /// The map of the database that a range belongs to, in a mesh of `sharded` sharded ranges.
    #[inline]
    pub fn of_range(range: RangeId, sharded: usize) -> Self {
        if usize::from(range.0) < sharded { Self::Sharded(sharded) } else { Self::Pinned(range) }
    }

    /// Whether all keys are in one range.
    #[inline]
    pub fn is_pinned(self) -> bool {
        matches!(self, Self::Pinned(_))
    }

    /// The range of a key.
    #[inline(always)]
    pub fn range_of(self, key: &[u8]) -> RangeId {
        match self {
            Self::Sharded(ranges) => RangeId::of_key(key, ranges),
            Self::Pinned(range) => range,
        }
    }

    /// The range in which an atomic operation on these keys runs. Without keys, that is the database's first range.
    ///
    /// # Errors
    /// [`cross_slot`], when the database is sharded and the keys are in several slots.
    pub fn shared_range<K: AsRef<[u8]>>(self, keys: impl IntoIterator<Item = K>) -> Result<RangeId, Reply> {
        let ranges = match self {
            Self::Sharded(ranges) => ranges,
            Self::Pinned(range) => return Ok(range),
        };
        let mut slots = keys.into_iter().map(|key| Slot::of_key(key.as_ref()));
        let first = slots.next().unwrap_or(Slot(0));
        if slots.all(|slot| slot == first) { Ok(first.range(ranges)) } else { Err(cross_slot()) }
    }

    /// All ranges of the database, in order.
    pub fn ranges(self) -> impl Iterator<Item = RangeId> {
        self.ids().map(RangeId)
    }

    /// The numbers of these ranges.
    pub fn ids(self) -> Range<u16> {
        match self {
            Self::Sharded(ranges) => 0..ranges as u16,
            Self::Pinned(range) => range.0..range.0 + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_several_slots_share_a_range_only_in_a_pinned_database() {
        let (sharded, pinned) = (KeyMap::Sharded(16), KeyMap::Pinned(RangeId(16)));
        assert_eq!(sharded.shared_range(["{a}1", "{a}2"]), Ok(sharded.range_of(b"a")));
        assert_eq!(sharded.shared_range(["a", "b"]), Err(cross_slot()));
        assert_eq!(pinned.shared_range(["a", "b"]), Ok(RangeId(16)));
        assert_eq!(sharded.shared_range([""; 0]), Ok(RangeId(0)));
    }
}
