//! The records that a node writes to its archive, and the archive's metadata about each range.
//!
//! After each record, the archive holds a range exactly as the node held it at one instant, never a state in between. So every
//! invariant of a replica in memory also holds for one loaded from the archive, which may only be older.

use serde::{Deserialize, Serialize};

use crate::changes::Changes;
use keyval_types::{Epoch, Generation, RangeId, Stamp};

/// The metadata of a node's archived copy of a range, available without reading the copy's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedCopy {
    /// The newest epoch of the range that the replica had adopted.
    pub epoch: Epoch,
    /// The range's generation in this copy. It rises when a range is reinitialized after the loss of all its replicas.
    pub generation: Generation,
    /// The epoch and sequence number of the last write in the copy.
    pub applied: Stamp,
    /// Whether the copy has all writes up to `applied`. False while it was still being streamed to the node.
    pub whole: bool,
}

/// The changes to a node's copy of a range since the previous record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The range whose copy changed.
    pub range: RangeId,
    /// The copy's metadata after the changes. None if the node no longer holds the range.
    pub copy: Option<ArchivedCopy>,
    /// The changes to the range's keys, in the order in which they were applied.
    pub changes: Changes,
}
