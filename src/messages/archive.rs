//! What an archive is told of the copies that a node holds, and what it says of them.
//!
//! An archive is a mirror: with each record it holds a copy as its node held it at one instant, and never anything in between.
//! So whatever is true of a copy in memory is true of what comes back from the archive, but for its age.

use serde::{Deserialize, Serialize};

use crate::changes::Changes;
use keyval_types::{Epoch, Generation, RangeId, Stamp};

/// What is known of an archived copy without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The newest epoch of the range that its holder had adopted.
    pub epoch: Epoch,
    /// The generation that the copy belongs to.
    pub generation: Generation,
    /// The last write in it.
    pub applied: Stamp,
    /// Whether it is all that was written up to there. Not so while it was being streamed.
    pub whole: bool,
}

/// What became of a copy since the record before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Of which range.
    pub range: RangeId,
    /// What it is now; none when this node holds nothing of the range any more.
    pub copy: Option<Archived>,
    /// What changed, in order.
    pub changes: Changes,
}
