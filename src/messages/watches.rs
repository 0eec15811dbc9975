//! The keys that clients watch, as one head passes them to the next.

use keyval_types::{Epoch, RangeId, ShardId};
use serde::{Deserialize, Serialize};

/// What a head that hands its shard over tells the other replicas, once it accepts no more writes
/// (guard G34 in docs/internals/protocol.md). It may be lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchHandover {
    /// The id of the shard.
    pub shard: ShardId,
    /// The epoch in which the sender is the head.
    pub epoch: Epoch,
    /// The keys that are unchanged up to the last write of that epoch.
    pub watched: WatchedKeys,
}

/// The watched keys of some ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedKeys {
    /// The version of the key groups under which the keys belong to their ranges.
    pub groups_version: u64,
    /// The keys.
    pub keys: Vec<WatchedKey>,
}

/// A key that has not changed since a `WATCH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedKey {
    /// The key's range.
    pub range: RangeId,
    /// The key's XXH3 hash.
    pub hash: u64,
    /// The epoch and the serial number in the token of that `WATCH`.
    pub since: (Epoch, u64),
    /// How many clients watch the key.
    pub watchers: u32,
    /// Whether the key existed when it was watched.
    pub exists: bool,
}
