//! The messages and the change of the dictionary that split and merge shards.

use keyval_types::{Epoch, RangeId, ShardId, Stamp};
use serde::{Deserialize, Serialize};

/// Replaces sealed shards that have the same chain by other shards of the same ranges. A split has
/// one parent, and a merge one child. One of each moves a shard to another worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Regroup {
    /// The id of each shard that ends, with the stamp of its seal. The stamp's epoch must be the
    /// shard's current one.
    pub parents: Vec<(ShardId, Stamp)>,
    /// The ranges of each new shard, in ascending order.
    pub children: Vec<Vec<RangeId>>,
}

/// What the commander and the drones exchange about shards. Needs feature level 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardMessage {
    /// To a head: end the shard's log. Repeated until the head reports the seal.
    Seal {
        /// The id of the shard.
        shard: ShardId,
        /// The epoch for which the request is valid.
        epoch: Epoch,
    },
    /// To the commander: every replica has the shard's last write. Repeated until the epoch changes.
    Sealed {
        /// The id of the shard.
        shard: ShardId,
        /// The stamp of that write.
        seal: Stamp,
    },
    /// To the commander: the sender wants this many workers for shards. Repeated until the dictionary
    /// says so.
    Workers(u16),
}
