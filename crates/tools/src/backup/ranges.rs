//! The ranges of a mesh, and which database each belongs to.

use bytes::Bytes;
use keyval_engine::commands::groups::MAX_GROUPS;
use keyval_engine::keyspace::readers;
use keyval_messages::follow::{FollowPosition, follow_command};
use keyval_messages::status::{Map, Status};
use keyval_types::{Database, FeatureLevel, RangeId, Sequence};

/// The most ranges that follow the sharded ones: one for each pinned database, and then one for each key group.
pub const MAX_UNSHARDED: usize = Database::COUNT + MAX_GROUPS;

/// How many ranges a mesh has. The `sharded` ones share the slots, and each of the rest holds a pinned database or a key group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub sharded: usize,
    /// A lower bound, without the ranges of key groups. `MESH STAMPS` reveals those.
    pub total: usize,
    /// Whether every node accepts `MESH FOLLOW range:N`. Older ones need a slot.
    pub are_named: bool,
    /// Whether the feature level allows key groups, which the commander may create at any time. `MESH FOLLOW` then states its level.
    pub keys_can_move: bool,
}

impl Ranges {
    pub fn of(status: &Status, map: &Map) -> Self {
        let level = status.feature_level.as_ref().map_or(FeatureLevel::BASE, |level| FeatureLevel(level.committed));
        let are_named = level >= FeatureLevel::TRANSACTIONS || !map.databases.is_empty();
        let keys_can_move = level >= FeatureLevel::KEY_GROUPS;
        Self { sharded: map.ranges, total: map.ranges + map.databases.len(), are_named, keys_can_move }
    }

    /// The `MESH FOLLOW` command for a range. See [`follow_command`].
    pub fn follow(self, range: RangeId, place: Option<&FollowPosition>, last: Option<Sequence>) -> Vec<Bytes> {
        let mut command = follow_command(range.slots(self.sharded).0, place, last);
        if self.keys_can_move {
            command[2] = readers::range_name(range);
        } else if self.are_named {
            command[2] = format!("range:{range}").into();
        }
        command
    }
}

/// The database that a range belongs to, in a mesh of `sharded` sharded ranges. Key groups belong to database 0.
pub fn database_of(range: RangeId, sharded: usize) -> Database {
    range.pinned_database(sharded).unwrap_or(Database::ZERO)
}
