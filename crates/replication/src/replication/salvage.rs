//! Completes a copy from a damaged archive with the ranges of another replica (guard D5 in docs/internals/protocol.md).

use keyval_engine::keyspace::Keyspace;
use keyval_types::{RangeId, Stamp};

use super::Replication;
use crate::context::Context;
use crate::dataset::Dataset;

impl Replication {
    /// The ranges that this copy lacks, if it has others.
    pub fn missing_ranges(&self) -> impl Iterator<Item = RangeId> {
        self.ranges().iter().copied().filter(|range| self.copy.is_whole() && self.log.is_missing(*range))
    }

    /// Takes a missing range. Without a stamp, it may be from another instant than the other ranges, so the copy stays inexact.
    pub fn install_range(
        &mut self,
        dataset: &mut impl Dataset,
        (range, stamp): (RangeId, Option<Stamp>),
        keyspace: Keyspace,
        ctx: &mut impl Context,
    ) {
        assert!(!self.membership.is_member() && self.log.is_missing(range), "{self}: {range} is not missing");
        *dataset.keyspace_mut(range) = keyspace;
        ctx.reindex(range);
        self.log.begin_range_at(range, stamp.unwrap_or(self.membership.incomplete_stamp()));
        self.rearchive(dataset, range, ctx);
        self.resume_from_ranges();
        self.log.mark_all_dirty();
    }
}
