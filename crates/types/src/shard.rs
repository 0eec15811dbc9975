//! The id of a shard.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::RangeId;

/// Identifies a shard: some ranges that share a chain and a log. It has the number and the encoding
/// of the shard's lowest range. The dictionary knows which shard has a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardId(RangeId);

impl ShardId {
    /// The id of the shard whose lowest range this is.
    #[inline]
    pub const fn starting_at(first: RangeId) -> Self {
        Self(first)
    }

    /// The lowest range. It stands for the shard in the released messages, which name only ranges.
    #[inline]
    pub const fn first_range(self) -> RangeId {
        self.0
    }

    /// The shard's position in a table that has an entry for each range.
    #[inline]
    pub const fn index(self) -> usize {
        self.0.0 as usize
    }
}

impl AsRef<RangeId> for ShardId {
    fn as_ref(&self) -> &RangeId {
        &self.0
    }
}

impl From<ShardId> for RangeId {
    #[inline]
    fn from(shard: ShardId) -> Self {
        shard.0
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
