//! What a shard's log remembers about each of its ranges.
//!
//! Archives, full copies and followers work range by range, so each range has a stamp of its own.
//! The shard's stamp is the highest of them, and is stored nowhere else.

use std::sync::Arc;

use keyval_messages::writes::{Ending, Target};
use keyval_types::{RangeId, Stamp};

use crate::chain::context::Context;
use crate::chain::replication::Replication;
use crate::chain::replication::archive::RangeArchive;
use crate::chain::replication::backlog::Backlog;

#[derive(Clone, Debug, Default)]
pub(super) struct RangeLog {
    /// The last entry that concerned the range: a write to it, a seal, or the first entry of an
    /// epoch. It is the same on all replicas that have the same entries.
    pub stamp: Stamp,
    /// The stamp that followers see. Only a write to the range changes it, so a follower that is
    /// up to date stays so through a split or merge.
    pub last_write: Stamp,
    /// The backlog has all writes to the range after this one.
    pub kept_after: Stamp,
    /// Whether the copy lacks this range, because the archive had no intact copy of it.
    pub is_missing: bool,
    pub archive: RangeArchive,
    /// Just after a split or merge, for a continuous backup: the backlog of the earlier shard, and its `kept_after`.
    pub earlier: Option<(Arc<Backlog>, Stamp)>,
}

impl RangeLog {
    /// Makes the range's history begin at this stamp, because its keys were loaded or discarded.
    pub fn begin_at(&mut self, stamp: Stamp) {
        self.stamp = stamp;
        self.last_write = stamp;
        self.kept_after = stamp;
        self.is_missing = false;
        self.earlier = None;
    }
}

impl Replication {
    /// The ranges of the shard, in ascending order.
    #[inline]
    pub fn ranges(&self) -> &[RangeId] {
        self.ranges.ranges()
    }

    /// The stamp of a range in the archive.
    pub fn stamp_of(&self, range: RangeId) -> Stamp {
        self.ranges[range].stamp
    }

    /// Updates the ranges' stamps for the entry that follows `previous`.
    ///
    /// The first entry of an epoch concerns every range (guard S8). So the newest copies of single
    /// ranges, from whichever archives, are all from one head's history, and have each write to
    /// several ranges whole or not at all.
    #[inline]
    pub(super) fn note_entry(&mut self, previous: Stamp, stamp: Stamp, target: Target, ctx: &mut Context) {
        if target.ending != Ending::Seal {
            let log = &mut self.ranges[target.range];
            log.stamp = stamp;
            log.last_write = stamp;
        }
        let is_first = previous.epoch != stamp.epoch || previous == self.base;
        if is_first && self.ranges.len() > 1 || target.ending == Ending::Seal {
            self.ranges.values_mut().iter_mut().for_each(|log| log.stamp = stamp);
            self.schedule_flush(ctx);
        }
    }

    /// Empties the backlog. The next entry must follow `applied`.
    pub(super) fn restart_backlog(&mut self) {
        self.backlog.begin_after(self.applied);
        self.ranges.values_mut().iter_mut().for_each(|log| log.kept_after = log.last_write);
    }
}
