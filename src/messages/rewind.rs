//! Rewinds a joining replica whose last writes its source does not have, so that it needs no full
//! copy (guard G35 in docs/internals/protocol.md). Feature level 12.

use bytes::Bytes;
use keyval_types::{Epoch, RangeId, ShardId, Stamp};
use serde::{Deserialize, Serialize};

use crate::chain::Change;
use crate::peer::Lane;

/// A message between a joining replica and its source. It is fenced like a
/// [`ChainFrame`](crate::chain::ChainFrame).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RewindFrame {
    /// The id of the shard.
    pub shard: ShardId,
    /// The sender's epoch of the shard.
    pub epoch: Epoch,
    /// The content of the frame.
    pub message: RewindMessage,
}

impl RewindFrame {
    /// The connection for this frame. A patch shares that of the writes that follow it.
    pub fn lane(&self) -> Lane {
        if matches!(self.message, RewindMessage::Patch(_) | RewindMessage::RangePart(_)) {
            Lane::Bulk
        } else {
            Lane::Data
        }
    }
}

/// The steps of a rewind in their order, the refusal of a full copy, and the exchange of damaged ranges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RewindMessage {
    /// To the joiner: the last stamp of each epoch in the source's backlog, in ascending order.
    History(Vec<Stamp>),
    /// To the source: what the joiner has changed alone. None if it needs a full copy.
    Divergence(Option<Box<Divergence>>),
    /// To the joiner: the source's version of those records.
    Patch(Box<Patch>),
    /// To a replica that sends a full copy: the joiner takes its copy from another one, and wants no
    /// transfer up to this number. Feature level 13.
    Declined(u32),
    /// To a replica of a shard that has lost its memory: asks for the next records of a range that is damaged in the sender's
    /// archive (guard D5). Feature level 14.
    ReadRange {
        /// The damaged range.
        range: RangeId,
        /// The last record that the sender has, and whether it is an element of a collection.
        after: Option<(Bytes, bool)>,
    },
    /// The reply to `ReadRange`.
    RangePart(Box<RangePart>),
}

/// Consecutive records of a range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RangePart {
    /// The range of the request.
    pub range: RangeId,
    /// The position of the request.
    pub after: Option<(Bytes, bool)>,
    /// The stamp of the sender's copy. None if it has no copy of the range.
    pub stamp: Option<Stamp>,
    /// A put for each record.
    pub records: Vec<Change>,
    /// The position for the next request. None after the last record.
    pub next: Option<(Bytes, bool)>,
}

/// What a joiner has changed since its log parted from that of its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The joiner's last write.
    pub applied: Stamp,
    /// The last write that both logs have.
    pub common: Stamp,
    /// The records that the joiner has changed after `common`.
    pub ranges: Vec<(RangeId, ChangedRecords)>,
}

/// The records of one range that may differ from the source's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangedRecords {
    /// Any of them: the range was flushed, or the joiner no longer has the writes to it.
    All,
    /// Only these.
    Listed {
        /// The keys.
        keys: Vec<Bytes>,
        /// The keys of elements of large collections.
        elements: Vec<Bytes>,
    },
}

/// The first message of a transfer that replaces no range. The source's writes from `common` to
/// `until` follow as [`Streamed`](crate::chain::ChainMessage::Streamed) messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Patch {
    /// The number of the transfer, which is counted together with the full copies of the epoch.
    pub streaming: u32,
    /// The joiner's last write, from its [`Divergence`]. The patch fits no other copy.
    pub applied: Stamp,
    /// The last write that both logs have.
    pub common: Stamp,
    /// The source's last write, which the patch reflects.
    pub until: Stamp,
    /// The stamp of each range of the shard at that write.
    pub stamps: Vec<Stamp>,
    /// A put or a deletion for each listed record, or a `Clear` and all records of the range.
    pub ranges: Vec<(RangeId, Vec<Change>)>,
}
