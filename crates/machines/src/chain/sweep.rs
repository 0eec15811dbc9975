//! Deletes the elements of large collections whose key is gone.
//!
//! Deleting, overwriting, expiring or evicting a key takes O(1): it only turns the elements into orphans. The head then deletes them in
//! ordinary writes, a few in each turn, so that clients do not wait and every replica and archive follows. A new head continues
//! where the old one stopped, because the orphans are part of the replicated data.
//!
//! While there are orphans, a write that puts elements has as many deleted out of turn. So orphans cannot pile up, however fast
//! clients create and delete collections.

use std::time::Duration;

use keyval_engine::commands::ChangeLog;
use keyval_engine::keyspace::Amount;
use keyval_messages::chain::ChangeRef;
use keyval_types::Instant;

use crate::chain::{Context, RangeReplica, garbage};

/// Fewer owed deletions than this wait for the next step.
const MIN_DEBT: usize = 64;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sweep {
    /// The range's next turn, while it has orphans.
    turn: Option<Instant>,
    /// The number of elements to delete out of turn.
    debt: usize,
}

impl RangeReplica {
    /// Notes a client's write that was just applied.
    #[inline]
    pub(super) fn charge_sweep(&mut self, log: &ChangeLog) {
        if self.keyspace.orphan_count() > 0 {
            self.sweep.debt += log.changes().filter(|change| matches!(change, ChangeRef::PutElement(..))).count();
        }
    }

    /// Whether the range must be settled so that the sweep starts or keeps up.
    #[inline]
    pub(super) fn is_sweep_behind(&self) -> bool {
        self.keyspace.orphan_count() > 0 && (self.sweep.turn.is_none() || self.sweep.debt >= MIN_DEBT)
    }

    /// Deletes the orphans that are due.
    pub(super) fn sweep(&mut self, ctx: &mut Context) {
        if self.keyspace.orphan_count() == 0 || !self.is_head() {
            return;
        }
        let limits = ctx.shared.limits;
        let has_turn = self.sweep.turn.take_if(|turn| *turn <= ctx.instant()).is_some();
        let limit = match self.sweep.debt {
            0 if has_turn => Amount { keys: limits.keys_a_step, bytes: garbage::BYTES_PER_ROUND },
            debt if has_turn || debt >= MIN_DEBT => {
                Amount { keys: debt.max(limits.keys_a_step), bytes: limits.dirty_bytes }
            }
            _ => return,
        };
        if self.accepts_writes(ctx) {
            let deletions = self.keyspace.sweep(limit);
            self.sweep.debt = self.sweep.debt.saturating_sub(deletions.len());
            self.commit_internal(deletions, ctx);
        }
    }

    /// When the range has its next turn to sweep.
    pub(super) fn next_sweep(&mut self, ctx: &mut Context) -> Option<Instant> {
        if self.keyspace.orphan_count() == 0 || !self.is_head() {
            self.sweep = Sweep::default();
            return None;
        }
        let now = ctx.instant();
        let may_write = self.may_reply_at(now, ctx.shared) && self.handover.accepts_writes();
        Some(*self.sweep.turn.get_or_insert_with(|| match may_write {
            true => ctx.shared.expiry.turn(now, Duration::ZERO),
            false => now + ctx.shared.mesh.timing().heartbeat_interval(),
        }))
    }
}
