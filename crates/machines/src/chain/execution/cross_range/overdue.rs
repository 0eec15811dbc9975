//! Finds the intents, decisions and fences that their coordinator has not removed in time (guard T11 in docs/internals/protocol.md).
//!
//! The head looks at each table periodically. A record that it saw the last time too is overdue, and goes to a coordinator of this node
//! repeatedly until it is removed. Ages are therefore measured by the head's monotonic clock, and restart with each new head.

use std::collections::BTreeSet;
use std::time::Duration;

use keyval_engine::commands::cross_range::StoredIntent;
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::cross_range::{AttemptId, Decision, Overdue};
use keyval_types::{Instant, RangeId};
use keyval_wire::codec;

use crate::chain::context::Context;
use crate::store::Effect;

/// A decision or a fence is kept for at least this long unless its coordinator deletes it, because the coordinator may still ask for
/// the outcome, or its prepare may still arrive.
pub(crate) const DECISION_LIFETIME: Duration = Duration::from_secs(45);

#[derive(Clone, Debug, Default)]
pub(super) struct Audit {
    intents: Check,
    decisions: Check,
    fences: Check,
}

/// The periodic search for overdue records in one table.
#[derive(Clone, Debug, Default)]
struct Check {
    /// When the next check is due. None while the table is empty, and has been so since a check.
    next: Option<Instant>,
    seen: BTreeSet<AttemptId>,
}

impl Check {
    /// If a check is due, returns the records that were already there at the previous check, with their values.
    ///
    /// The first check follows `delay` after the table has got a record. Most records are gone by then, and so cost nothing.
    fn run<'k>(
        &mut self,
        (keyspace, table): (&'k Keyspace, Ledger),
        now: Instant,
        (delay, period): (Duration, Duration),
    ) -> Vec<(AttemptId, &'k [u8])> {
        if !keyspace.has_ledger(table) {
            // A check that is about to be due stays, because the next transaction would only schedule another.
            self.next.take_if(|next| *next <= now || *next > now + delay);
            self.seen.clear();
            return Vec::new();
        }
        if now < *self.next.get_or_insert(now + delay) {
            return Vec::new();
        }
        let records = keyspace.ledger(table).filter_map(|(name, value)| Some((AttemptId::from_name(name)?, value)));
        let mut records: Vec<_> = records.collect();
        let before = std::mem::replace(&mut self.seen, records.iter().map(|(id, _)| *id).collect());
        self.next = Some(now + period);
        records.retain(|(id, _)| before.contains(id));
        records
    }
}

impl Audit {
    /// Reports the transaction records that their coordinator has left behind. Returns when to check again, if at all.
    pub fn run(&mut self, range: RangeId, keyspace: &Keyspace, is_head: bool, ctx: &mut Context) -> Option<Instant> {
        let now = ctx.instant();
        if !is_head {
            *self = Self::default();
            return None;
        }
        let beat = ctx.shared.mesh.timing().heartbeat_interval();
        let intents = self.intents.run((keyspace, Ledger::Intents), now, (beat, beat));
        let decisions = self.decisions.run((keyspace, Ledger::Decisions), now, (beat, DECISION_LIFETIME));
        let fences = self.fences.run((keyspace, Ledger::Fences), now, (beat, DECISION_LIFETIME));
        // Decoding whole intents at every check would slow a large transaction down so much that it stayed overdue.
        let intent = |(id, value)| Some(Overdue::Intent { id, range, primary: StoredIntent::parent_of(value)? });
        let decision =
            |(id, value)| Some(Overdue::Decision { id, range, others: codec::decode::<Decision>(value).ok()?.others });
        // No other range depends on a fence, so it is simply forgotten.
        let fence = |(id, _)| Overdue::Decision { id, range, others: Vec::new() };
        let overdue = intents.into_iter().filter_map(intent).chain(decisions.into_iter().filter_map(decision));
        ctx.effects.extend(overdue.chain(fences.into_iter().map(fence)).map(Effect::Overdue));
        [self.intents.next, self.decisions.next, self.fences.next].into_iter().flatten().min()
    }
}
