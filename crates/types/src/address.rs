//! Where a request goes.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Database, RangeId};

/// The receiver of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// The head of this range.
    Range(RangeId),
    /// The coordinator on the sender's own worker, for a cross-range transaction that starts in this database.
    Coordinator(Database),
}

impl Address {
    /// The range, unless this is the coordinator.
    #[inline]
    pub fn range(self) -> Option<RangeId> {
        match self {
            Self::Range(range) => Some(range),
            Self::Coordinator(_) => None,
        }
    }

    /// The database, if this is the coordinator.
    #[inline]
    pub fn coordinated_database(self) -> Option<Database> {
        match self {
            Self::Range(_) => None,
            Self::Coordinator(database) => Some(database),
        }
    }

    /// The range's id. A coordinator has an id that no range reaches.
    #[inline]
    pub fn id(self) -> RangeId {
        match self {
            Self::Range(range) => range,
            Self::Coordinator(database) => RangeId(u16::MAX - database.number() as u16),
        }
    }
}

impl From<RangeId> for Address {
    #[inline]
    fn from(range: RangeId) -> Self {
        Self::Range(range)
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.id().serialize(serializer)
    }
}

/// A request for the coordinator never leaves its node, so what a peer sends is always for a range.
impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        RangeId::deserialize(deserializer).map(Self::Range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_tells_coordinators_from_ranges() {
        let last = Database::new(15).unwrap();
        for (address, id) in [(Address::Coordinator(Database::ZERO), 65_535), (Address::Coordinator(last), 65_520)] {
            assert_eq!(address.id(), RangeId(id));
        }
    }
}
