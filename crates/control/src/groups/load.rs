//! What a head reports of the size and traffic of its range.

use keyval_types::RangeId;
use serde::{Deserialize, Serialize};

/// The size and traffic of a range. The totals are those of one node, so they may fall when the head changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeLoad {
    /// The range.
    pub range: RangeId,
    /// The number of its keys.
    pub keys: u64,
    /// The memory of its keys and values.
    pub bytes: u64,
    /// The data commands that it has run so far.
    pub commands: u64,
    /// The transactions, scripts and commands with several keys among them. They are counted only in a mesh that has had groups.
    pub multi_key: u64,
}
