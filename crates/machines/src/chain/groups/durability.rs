//! Makes a move durable before it is acknowledged, even with a write-behind archive (guard K5 in docs/internals/protocol.md).
//!
//! The archives of two ranges lag independently. If all nodes crashed, the source's could have a key's deletion while the destination's
//! lacked the key. So while keys move, each replica acknowledges a write with records of a transaction only once its own archive has it.
//! A replica keeps these writes in mind across epochs, so a new head waits as long as the old one would have.
//!
//! A plain deletion at a source must be durable too before the rule settles, or the key would return there and stay. So a listing ends
//! behind a write without changes, which replicas await in the same way.

use std::collections::{BTreeSet, VecDeque};

use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::writes::WriteRef;
use keyval_types::Sequence;

use crate::chain::{Archiving, Context, RangeReplica, StoreContext};

#[derive(Clone, Debug, Default)]
pub(super) struct AwaitedWrites {
    /// The writes that may not be acknowledged before they are durable, and are not yet. In ascending order.
    writes: VecDeque<Sequence>,
    /// The names of the intents that may belong to a move. A rule can settle before they end, and their end must be durable all the same.
    intents: BTreeSet<Vec<u8>>,
}

impl AwaitedWrites {
    /// Returns whether a change must be durable before it is acknowledged.
    fn note(&mut self, change: ChangeRef<'_>, is_moving: bool) -> bool {
        match (Ledger::changed_by(change), change) {
            (None, _) => false,
            (Some((Ledger::Intents, name)), ChangeRef::DeleteElement(_)) => self.intents.remove(name) || is_moving,
            (Some((Ledger::Intents, name)), _) if is_moving => {
                self.intents.insert(name.to_vec());
                true
            }
            _ => is_moving,
        }
    }
}

impl RangeReplica {
    /// Looks at the next write, which has just been queued for the archive.
    #[inline]
    pub(in crate::chain) fn await_if_moving(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        if (ctx.shared.groups.version() | self.groups.head_version) != 0 {
            self.await_records(write, ctx);
        }
    }

    #[inline(never)]
    fn await_records(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        let groups = &ctx.shared.groups;
        // Keys may be moving by the head's table if that is not this node's.
        let is_moving = groups.is_moving() || !self.is_head() && self.groups.head_version != groups.version();
        if !is_moving && self.groups.awaited.intents.is_empty()
            || !groups.holds_zero(self.range)
            || !matches!(ctx.shared.limits.archiving, Archiving::Behind(_))
            || planted::is(Bug::MoveNotDurable)
        {
            return;
        }
        let (mut is_awaited, mut is_empty) = (false, true);
        write.changes().for_each(|change| {
            is_empty = false;
            is_awaited |= self.groups.awaited.note(change, is_moving);
        });
        if is_awaited || is_empty && is_moving {
            self.groups.awaited.writes.push_back(self.applied.sequence.next());
            ctx.shared.archive.flush_awaited(ctx.now.instant);
        }
    }

    /// Makes sure that the reply to the running request leaves only once the writes so far are durable. The head does not know how far
    /// the other archives are, and the range may restart from any of them (guard G27). Returns false if the request has to wait.
    pub(super) fn await_earlier_writes(&mut self, ctx: &mut Context) -> bool {
        let is_durable = self.applied.sequence == Sequence(0) || self.successor.is_none() && self.is_archived();
        let is_needed = matches!(ctx.shared.limits.archiving, Archiving::Behind(_))
            && !is_durable
            && self.groups.awaited.writes.back() != Some(&self.applied.sequence);
        if !is_needed {
            return true;
        }
        if !self.accepts_writes(ctx) {
            return false;
        }
        self.commit_internal(Vec::new(), ctx);
        true
    }

    /// Counts all intents as parts of moves, because some may have arrived in a full copy or from an archive.
    pub(super) fn note_inherited_intents(&mut self, shared: &StoreContext) {
        let is_concerned = shared.groups.version() > 0 && shared.groups.holds_zero(self.range);
        if is_concerned && matches!(shared.limits.archiving, Archiving::Behind(_)) {
            self.groups.awaited.intents =
                self.keyspace.ledger(Ledger::Intents).map(|(name, _)| name.to_vec()).collect();
        }
    }

    /// The first write that may not be acknowledged until the archive has it.
    #[inline]
    pub(in crate::chain) fn first_awaited(&self) -> Option<Sequence> {
        self.groups.awaited.writes.front().copied()
    }

    pub(in crate::chain) fn release_awaited(&mut self, durable: Sequence) {
        while self.first_awaited().is_some_and(|first| first <= durable) {
            self.groups.awaited.writes.pop_front();
        }
    }

    /// Forgets the writes of a copy that is discarded.
    pub(in crate::chain) fn forget_awaited(&mut self) {
        self.groups.awaited = AwaitedWrites::default();
    }
}
