//! Resumes an interrupted full copy at its first unconfirmed range (guard G18 in
//! docs/internals/protocol.md).
//!
//! After a broken link, a stall or a new epoch, the joiner keeps the ranges that are complete, and
//! the source remembers a [`Checkpoint`]: what the joiner has confirmed. Both last only while the
//! two stay neighbours in one generation, so the kept ranges are from this source's history.
//!
//! The next copy then opens with an empty `Streamed` message in place of a chunk. Its frame names
//! the first range to be sent. Once the joiner has confirmed that, the writes since the checkpoint
//! follow, and then the remaining ranges. A joiner that lacks the earlier ranges refuses, and the
//! source then starts from the first range.

use keyval_types::{RangeId, Sequence, Stamp};

use crate::chain::context::Context;
use crate::chain::replication::{Dataset, Replication};

/// How far a copy has got.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checkpoint {
    /// The number of complete ranges. It is not zero, and only in a rewind that of all ranges.
    pub ranges: usize,
    /// The last write that those ranges reflect.
    pub sent: Stamp,
}

/// The complete ranges of a joiner's partial copy. They may be ahead of the source's checkpoint,
/// because confirmations can be lost.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeptRanges {
    pub count: usize,
    /// The last write that was streamed into them. A resumed copy may send it again.
    pub streamed: Sequence,
}

impl Replication {
    /// Handles the first message of a copy that continues an earlier one at `range`.
    pub(super) fn on_resumption(
        &mut self,
        dataset: &mut impl Dataset,
        range: RangeId,
        streaming: u32,
        ctx: &mut Context,
    ) {
        let position = self.ranges().partition_point(|other| *other < range);
        let Some(predecessor) = self.predecessor.as_mut().filter(|it| streaming > it.transfer.number()) else { return };
        predecessor.is_synced = false;
        if predecessor.transfer.resume(streaming, position) {
            assert!(!self.whole, "{}: resumes a complete copy: {}", self.id, self.describe());
            self.drop_ranges_from(dataset, position, ctx);
            self.finish_part(false, ctx);
        } else {
            predecessor.transfer.abandon();
            self.drop_partial_copy(dataset, ctx);
            self.send_hello(ctx);
        }
    }

    /// Whether this replica has complete ranges of a partial copy.
    pub(in crate::chain::replication) fn has_kept_ranges(&self) -> bool {
        self.predecessor.as_ref().is_some_and(|predecessor| predecessor.transfer.has_kept_ranges())
    }

    /// Keeps a partial copy whose transfer has ended if it can be resumed, and drops it otherwise.
    pub(in crate::chain::replication) fn suspend_partial_copy(
        &mut self,
        dataset: &mut impl Dataset,
        ctx: &mut Context,
    ) {
        if !self.has_kept_ranges() {
            self.drop_partial_copy(dataset, ctx);
        }
    }
}
