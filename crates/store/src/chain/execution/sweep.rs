//! Removes the large collections whose key is gone, and the elements that tombstones hide.
//!
//! Deleting, overwriting, expiring or evicting a key takes O(1): it only turns the elements into orphans. The head then *drops* the
//! collection with one change, and each replica frees its leaves. A new head continues where the old one stopped, because the orphans
//! are part of the replicated data. Removing a long run of elements, as `LTRIM` does, writes a tombstone over it, and those elements
//! count as orphans too. The head deletes them one by one, a few in each turn. It does the same with a collection while
//! a follower of an older release would not understand a drop.
//!
//! While there are orphans, a write that puts elements has as many deleted out of turn. So orphans cannot pile up, however fast
//! clients create and delete collections.
//!
//! Elements that a transaction has staged have no key either, but are spared (guard T17 in docs/internals/protocol.md).

use std::time::Duration;

use keyval_engine::commands::cross_range::Garbage;
use keyval_engine::keyspace::Amount;
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::collections::{Serial, drop_collection};
use keyval_types::{FeatureLevel, Instant, RangeId, Sequence};

use crate::chain::context::{Context, garbage};
use crate::chain::execution::{Executor, RangeData};
use keyval_replication::Replication;

/// The head deletes elements of deleted collections ahead of its turn only once `Sweep::debt` has reached this.
const MIN_DEBT: usize = 64;

/// The head skips its turns once this many batches are unacknowledged. The shard's other writes wait behind them, and a replica
/// applies all that have reached it in one step.
const MAX_UNACKNOWLEDGED_BATCHES: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Sweep {
    /// When the range may next delete a batch of orphans (elements of deleted collections).
    turn: Option<Instant>,
    /// The number of orphaned elements to delete ahead of the next turn: one for each element that clients have written meanwhile.
    debt: usize,
    /// The write of the last batch.
    last_batch: Sequence,
    /// The number of batches since all earlier ones were found acknowledged.
    unacknowledged_batches: usize,
    /// The collections to drop next, in ascending order.
    noticed: Vec<Serial>,
    /// The write by which those had lost their keys.
    noticed_after: Sequence,
}

impl Sweep {
    /// The drops that are due. A collection waits until all replicas have the loss of its key, or a
    /// rewind of this head would have to fetch it again.
    fn take_drops(&mut self, garbage: &Garbage<'_>, replication: &Replication, limit: usize) -> Vec<Change> {
        let mut drops = Vec::new();
        if replication.is_clean() {
            drops.extend(garbage.collections().take(limit));
        } else if replication.is_replicating(self.noticed_after) {
            return Vec::new();
        } else {
            drops.extend(garbage.collections().filter(|serial| self.noticed.binary_search(serial).is_ok()));
        }
        self.noticed =
            garbage.collections().filter(|serial| drops.binary_search(serial).is_err()).take(limit).collect();
        self.noticed_after = Sequence(replication.log().next_sequence().0 - 1);
        drops.into_iter().map(drop_collection).collect()
    }
}

impl RangeData {
    /// Counts the elements that a client's write has added, so that as many elements of deleted collections are removed soon.
    #[inline]
    pub(super) fn charge_sweep<'a>(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) {
        if self.keyspace.orphan_count() > 0 {
            self.sweep.debt += changes.filter(|change| matches!(change, ChangeRef::PutElement(..))).count();
        }
    }

    /// Has the range swept ahead of its turn, because a client has added a whole collection.
    pub(super) fn hasten_sweep(&mut self) {
        self.sweep.debt += MIN_DEBT;
    }

    /// Whether the range must be touched, to start deleting the elements of deleted collections, or to keep up with new writes.
    #[inline]
    pub(super) fn is_sweep_behind(&self) -> bool {
        self.keyspace.orphan_count() > 0 && (self.sweep.turn.is_none() || self.sweep.debt >= MIN_DEBT)
    }
}

impl Executor {
    /// Deletes a batch of the elements that deleted collections have left behind, if one is due.
    pub(super) fn sweep(&mut self, replication: &mut Replication, range: RangeId, ctx: &mut Context) {
        let RangeData { keyspace, sweep, .. } = &mut self.ranges[range];
        if keyspace.orphan_count() == 0 || !replication.is_head() {
            return;
        }
        let limits = ctx.shared.env.limits;
        let has_turn = sweep.turn.take_if(|turn| *turn <= ctx.instant()).is_some();
        if !replication.is_replicating(sweep.last_batch) {
            sweep.unacknowledged_batches = 0;
        }
        let has_turn = has_turn && sweep.unacknowledged_batches < MAX_UNACKNOWLEDGED_BATCHES;
        let limit = match sweep.debt {
            0 if has_turn => Amount { keys: limits.keys_a_step, bytes: garbage::BYTES_PER_ROUND },
            debt if has_turn || debt >= MIN_DEBT => {
                Amount { keys: debt.max(limits.keys_a_step), bytes: limits.dirty_bytes }
            }
            _ => return,
        };
        if !replication.accepts_writes(ctx) {
            return;
        }
        let garbage = Garbage::of(keyspace, self.locks.drafts(range));
        let mut deletions = [sweep.take_drops(&garbage, replication, limit.keys), garbage.sweep_hidden(limit)].concat();
        if ctx.shared.env.mesh.feature_level() >= FeatureLevel::NUMBERED_POPS {
            deletions.extend(garbage.sweep_receipts(limit));
        }
        if deletions.is_empty() {
            sweep.debt = 0;
            return;
        }
        sweep.debt = sweep.debt.saturating_sub(deletions.len());
        sweep.last_batch = replication.log().next_sequence();
        sweep.unacknowledged_batches += 1;
        self.commit_internal(replication, range, deletions, ctx);
    }

    /// When a range next deletes a batch of the elements that deleted collections have left behind.
    pub(super) fn next_sweep(
        &mut self,
        replication: &Replication,
        range: RangeId,
        ctx: &mut Context,
    ) -> Option<Instant> {
        let RangeData { keyspace, sweep, .. } = &mut self.ranges[range];
        if keyspace.orphan_count() == 0 || !replication.is_head() {
            *sweep = Sweep::default();
            return None;
        }
        if sweep.turn.is_some() {
            return sweep.turn;
        }
        let now = ctx.instant();
        let may_write = replication.may_reply_at(now, &ctx.shared.env) && !replication.authority().is_parked();
        // Staged elements become garbage without any write when their transaction loses its locks, so the head keeps looking.
        let is_due = may_write && !Garbage::of(keyspace, self.locks.drafts(range)).is_empty();
        Some(*sweep.turn.insert(match is_due {
            true => ctx.shared.expiry.turn(now, Duration::ZERO),
            false => now + ctx.shared.env.mesh.timing().heartbeat_interval(),
        }))
    }
}
