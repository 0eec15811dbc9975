//! The change of the dictionary that splits and merges shards.

use keyval_types::{RangeId, Stamp};
use serde::{Deserialize, Serialize};

/// Replaces sealed shards that have the same chain by other shards of the same ranges. A split has
/// one parent, and a merge one child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Regroup {
    /// The id of each shard that ends, with the stamp of its seal. The stamp's epoch must be the
    /// shard's current one.
    pub parents: Vec<(RangeId, Stamp)>,
    /// The ranges of each new shard, in ascending order.
    pub children: Vec<Vec<RangeId>>,
}
