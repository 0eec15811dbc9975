//! Finds prepared transactions (*intents*) and commit records (*decisions*) that their coordinator has not removed in time
//! (guard T11 in docs/internals/protocol.md).
//!
//! The head looks at each table periodically. A record that it saw the last time too is overdue, and goes to a coordinator of this node
//! repeatedly until it is removed. Ages are therefore measured by the head's monotonic clock, and restart with each new head.

use std::collections::BTreeSet;
use std::time::Duration;

use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::cross_range::{AttemptId, Decision, Overdue};
use keyval_types::{Instant, RangeId};
use keyval_wire::codec;

use crate::chain::context::Context;
use crate::store::Effect;

/// A commit record is kept for at least this long unless its coordinator deletes it, because the coordinator may have missed the
/// reply to `Commit` and still ask for the outcome.
pub(crate) const DECISION_LIFETIME: Duration = Duration::from_secs(45);

#[derive(Clone, Debug, Default)]
pub(super) struct Audit {
    intents: Check,
    decisions: Check,
}

/// The periodic search for overdue records in one table: the prepared transactions or the commit records.
#[derive(Clone, Debug, Default)]
struct Check {
    /// When the next check is due. None while the table is empty.
    next: Option<Instant>,
    seen: BTreeSet<AttemptId>,
}

impl Check {
    /// If a check is due, returns the records that were already there at the previous check, with their values.
    fn run<'k>(
        &mut self,
        (keyspace, table): (&'k Keyspace, Ledger),
        now: Instant,
        period: Duration,
    ) -> Vec<(AttemptId, &'k [u8])> {
        if !keyspace.has_ledger(table) {
            *self = Self::default();
        }
        if !keyspace.has_ledger(table) || self.next.is_some_and(|next| now < next) {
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
    /// Reports the transaction records that their coordinator has left behind. Returns when to check again, unless there are no records.
    pub fn run(&mut self, range: RangeId, keyspace: &Keyspace, is_head: bool, ctx: &mut Context) -> Option<Instant> {
        let now = ctx.instant();
        if !is_head {
            *self = Self::default();
            return None;
        }
        let intents =
            self.intents.run((keyspace, Ledger::Intents), now, 2 * ctx.shared.mesh.timing().heartbeat_interval());
        let decisions = self.decisions.run((keyspace, Ledger::Decisions), now, DECISION_LIFETIME);
        // Decoding whole intents at every check would slow a large transaction down so much that it stayed overdue.
        let intent = |(id, value)| Some(Overdue::Intent { id, range, primary: codec::decode_first_field(value).ok()? });
        let decision =
            |(id, value)| Some(Overdue::Decision { id, range, others: codec::decode::<Decision>(value).ok()?.others });
        let overdue = intents.into_iter().filter_map(intent).chain(decisions.into_iter().filter_map(decision));
        ctx.effects.extend(overdue.map(Effect::Overdue));
        self.intents.next.into_iter().chain(self.decisions.next).min()
    }
}
