//! Makes a move durable before it is acknowledged, even with a write-behind archive (guard K5 in docs/internals/protocol.md).
//!
//! The archives of two ranges lag independently. If all nodes crashed, the source's could have a key's deletion while the destination's
//! lacked the key. So while keys move, each replica acknowledges a write with records of a transaction only once its own archive has it.
//! A replica keeps these writes in mind across epochs, so a new head waits as long as the old one would have.
//!
//! A plain deletion at a source must be durable too before the rule settles, or the key would return there and stay. So a listing ends
//! behind a write without changes, which replicas await in the same way.

use std::collections::BTreeSet;

use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::writes::WriteRef;
use keyval_types::{RangeId, Sequence};

use crate::chain::context::{Context, Limits, StoreContext};
use crate::chain::replication::{Archiving, Dataset, Replication};

/// The names of the intents that may belong to a move. A rule can settle before they end, and their end must be durable all the same.
#[derive(Clone, Debug, Default)]
pub(super) struct MoveIntents(BTreeSet<(RangeId, Vec<u8>)>);

impl MoveIntents {
    /// Returns whether a change must be durable before it is acknowledged.
    fn note(&mut self, range: RangeId, change: ChangeRef<'_>, is_moving: bool) -> bool {
        match (Ledger::changed_by(change), change) {
            (None, _) => false,
            (Some((Ledger::Intents, name)), ChangeRef::DeleteElement(_)) => {
                self.0.remove(&(range, name.to_vec())) || is_moving
            }
            (Some((Ledger::Intents, name)), _) if is_moving => {
                self.0.insert((range, name.to_vec()));
                true
            }
            _ => is_moving,
        }
    }
}

impl Replication {
    /// Looks at the next write, which has just been queued for the archive.
    #[inline(never)]
    pub(super) fn await_if_moving(&mut self, range: RangeId, write: WriteRef<'_>, ctx: &mut Context) {
        let groups = &ctx.shared.groups;
        // Keys may be moving by the head's table if that is not this node's.
        let is_moving = groups.is_moving() || !self.is_head() && self.head_groups_version != groups.version();
        if !is_moving && self.move_intents.0.is_empty()
            || !matches!(ctx.shared.limits.archiving, Archiving::Behind(_))
            || planted::is(Bug::MoveNotDurable)
        {
            return;
        }
        let mut is_awaited = false;
        let mut is_empty = true;
        write.changes().for_each(|change| {
            is_empty = false;
            is_awaited |= self.move_intents.note(range, change, is_moving);
        });
        // An intent of database 0 may be stored in a range of any database.
        if is_awaited || is_empty && is_moving && groups.holds_zero(range) {
            self.await_next_write(ctx);
        }
    }

    /// Whether the last write can become clean before it is durable on all replicas. The head does not know how far the other archives
    /// are, and the range may restart from any of them (guard G27). While keys move, a write without changes closes that gap.
    pub fn may_commit_before_durable(&self, limits: &Limits) -> bool {
        let last = self.applied.sequence;
        let is_durable = last == Sequence(0) || self.successor.is_none() && self.archive.durable() >= last;
        matches!(limits.archiving, Archiving::Behind(_)) && !is_durable && self.archive.last_awaited() != Some(last)
    }

    /// Starts an epoch. The dictionary that has brought it is newer than any under which a head wrote in an earlier one. All intents count
    /// as parts of moves, because some may have arrived in a full copy or from an archive.
    pub(super) fn reset_moves(&mut self, dataset: &impl Dataset, shared: &StoreContext) {
        self.head_groups_version = 0;
        if shared.groups.version() == 0 || !matches!(shared.limits.archiving, Archiving::Behind(_)) {
            return;
        }
        let intents =
            |range| dataset.keyspace(range).ledger(Ledger::Intents).map(move |(name, _)| (range, name.to_vec()));
        self.move_intents.0 = self.ranges().iter().copied().flat_map(intents).collect();
    }

    /// The version of the table that travels with this replica's forwards.
    #[inline]
    pub(super) fn forwarded_groups_version(&self, shared: &StoreContext) -> u64 {
        let holds_zero = || self.ranges().iter().any(|range| shared.groups.holds_zero(*range));
        match shared.groups.version() {
            version if version > 0 && self.is_head() && holds_zero() => version,
            _ => self.head_groups_version,
        }
    }
}
