//! Deletes the elements of large collections whose key is gone, and those that tombstones hide.
//!
//! Deleting, overwriting, expiring or evicting a key takes O(1): it only turns the elements into orphans. The head then deletes them in
//! ordinary writes, a few in each turn, so that clients do not wait and every replica and archive follows. A new head continues
//! where the old one stopped, because the orphans are part of the replicated data. Removing a long run of elements, as
//! `LTRIM` does, writes a tombstone over it, and those elements count as orphans too.
//!
//! While there are orphans, a write that puts elements has as many deleted out of turn. So orphans cannot pile up, however fast
//! clients create and delete collections.
//!
//! Elements that a transaction has staged have no key either, but are spared (guard T17 in docs/internals/protocol.md).

use std::time::Duration;

use keyval_engine::commands::cross_range::Garbage;
use keyval_engine::keyspace::Amount;
use keyval_messages::chain::ChangeRef;
use keyval_types::{Instant, RangeId, Sequence};

use crate::chain::context::{Context, garbage};
use crate::chain::execution::{Executor, RangeData};
use crate::chain::replication::Replication;

/// The head deletes elements of deleted collections ahead of its turn only once `Sweep::debt` has reached this.
const MIN_DEBT: usize = 64;

/// The head skips its turns once this many batches are unacknowledged. The shard's other writes wait behind them, and a replica
/// applies all that have reached it in one step.
const MAX_UNACKNOWLEDGED_BATCHES: usize = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sweep {
    /// When the range may next delete a batch of orphans (elements of deleted collections).
    turn: Option<Instant>,
    /// The number of orphaned elements to delete ahead of the next turn: one for each element that clients have written meanwhile.
    debt: usize,
    /// The write of the last batch.
    last_batch: Sequence,
    /// The number of batches since all earlier ones were found acknowledged.
    unacknowledged_batches: usize,
}

impl RangeData {
    /// Counts the elements that a client's write has added, so that as many elements of deleted collections are removed soon.
    #[inline]
    pub(super) fn charge_sweep<'a>(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) {
        if self.keyspace.orphan_count() > 0 {
            self.sweep.debt += changes.filter(|change| matches!(change, ChangeRef::PutElement(..))).count();
        }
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
        let limits = ctx.shared.limits;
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
        let deletions = Garbage::of(keyspace, self.locks.drafts(range)).sweep(limit);
        if deletions.is_empty() {
            sweep.debt = 0;
            return;
        }
        sweep.debt = sweep.debt.saturating_sub(deletions.len());
        sweep.last_batch = replication.next_sequence();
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
        let may_write = replication.may_reply_at(now, ctx.shared) && !replication.is_parked();
        // Staged elements become garbage without any write when their transaction loses its locks, so the head keeps looking.
        let is_due = may_write && !Garbage::of(keyspace, self.locks.drafts(range)).is_empty();
        Some(*sweep.turn.insert(match is_due {
            true => ctx.shared.expiry.turn(now, Duration::ZERO),
            false => now + ctx.shared.mesh.timing().heartbeat_interval(),
        }))
    }
}
