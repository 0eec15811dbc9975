//! The ranges of a mesh, and which database each belongs to.

use bytes::Bytes;
use keyval_messages::follow::{FollowPosition, follow_command};
use keyval_messages::status::{Map, Status};
use keyval_types::{Database, FeatureLevel, RangeId, Sequence};

/// How many ranges a mesh has. The `sharded` ones share the slots, and each of the rest holds one pinned database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub sharded: usize,
    pub total: usize,
    /// Whether every node accepts `MESH FOLLOW range:N`. Older ones need a slot.
    pub are_named: bool,
}

impl Ranges {
    pub fn of(status: &Status, map: &Map) -> Self {
        let level = status.feature_level.as_ref().map_or(FeatureLevel::BASE, |level| FeatureLevel(level.committed));
        let are_named = level >= FeatureLevel::TRANSACTIONS || !map.databases.is_empty();
        Self { sharded: map.ranges, total: map.ranges + map.databases.len(), are_named }
    }

    /// The `MESH FOLLOW` command for a range. See [`follow_command`].
    pub fn follow(self, range: RangeId, place: Option<&FollowPosition>, last: Option<Sequence>) -> Vec<Bytes> {
        let mut command = follow_command(range.slots(self.sharded).0, place, last);
        if self.are_named {
            command[2] = format!("range:{range}").into();
        }
        command
    }
}

/// The database that a range belongs to, in a mesh of `sharded` sharded ranges.
pub fn database_of(range: RangeId, sharded: usize) -> Database {
    range.pinned_database(sharded).unwrap_or(Database::ZERO)
}
