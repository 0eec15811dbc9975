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
use keyval_types::RangeId;

use super::{ArchiveState, Archiving};
use crate::context::{Context, Environment};
use crate::dataset::Dataset;
use crate::log::Log;
use crate::membership::Membership;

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

impl ArchiveState {
    /// Looks at the next write, which has just been queued for the archive.
    #[inline(never)]
    pub fn await_if_moving(
        &mut self,
        membership: &Membership,
        log: &Log,
        range: RangeId,
        write: WriteRef<'_>,
        ctx: &mut impl Context,
    ) {
        let mesh = &ctx.env().mesh;
        // Keys may be moving by the head's table if that is not this node's.
        let is_moving =
            mesh.are_keys_moving() || !membership.is_head() && log.head_groups_version() != mesh.groups_version();
        if !is_moving && self.move_intents.0.is_empty()
            || !matches!(ctx.env().limits.archiving, Archiving::Behind(_))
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
        if is_awaited || is_empty && is_moving && mesh.holds_zero(range) {
            self.await_write(log.next_sequence(), ctx);
        }
    }

    /// Starts an epoch. All intents count as parts of moves, because some may have arrived in a full copy or from an archive.
    pub fn begin_epoch(&mut self, dataset: &impl Dataset, env: &Environment) {
        if env.mesh.groups_version() == 0 || !matches!(env.limits.archiving, Archiving::Behind(_)) {
            return;
        }
        let intents =
            |range| dataset.keyspace(range).ledger(Ledger::Intents).map(move |(name, _)| (range, name.to_vec()));
        self.move_intents.0 = self.ranges.ranges().iter().copied().flat_map(intents).collect();
    }
}
