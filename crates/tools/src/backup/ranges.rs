//! The ranges of a mesh, and which database each belongs to.

use keyval_engine::commands::groups::MAX_GROUPS;
use keyval_messages::status::{Map, Status};
use keyval_types::{Database, FeatureLevel, RangeId};

/// The most ranges that follow the sharded ones: one for each pinned database, and then one for each key group.
pub const MAX_UNSHARDED: usize = Database::COUNT + MAX_GROUPS;

/// How many ranges a mesh has. The `sharded` ones share the slots, and each of the rest holds a pinned database or a key group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub sharded: usize,
    /// A lower bound, without the ranges of key groups. `MESH STAMPS` reveals those.
    pub total: usize,
}

impl Ranges {
    pub fn of(map: &Map) -> Self {
        Self { sharded: map.ranges, total: map.ranges + map.databases.len() }
    }
}

/// Checks that this build's tools can copy from a mesh, whose nodes are of the previous release or later.
pub fn check_level(status: &Status) -> Result<(), String> {
    let level = status.feature_level.as_ref().map_or(FeatureLevel::BASE, |level| FeatureLevel(level.supported));
    if level < FeatureLevel::OLDEST_LIVE {
        return Err(
            "this node is of a release before 0.7.0; use the keyval of that release, or upgrade the mesh".into()
        );
    }
    Ok(())
}

/// The database that a range belongs to, in a mesh of `sharded` sharded ranges. Key groups belong to database 0.
pub fn database_of(range: RangeId, sharded: usize) -> Database {
    range.pinned_database(sharded).unwrap_or(Database::ZERO)
}
