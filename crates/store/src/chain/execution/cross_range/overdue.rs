//! Finds the intents, decisions and fences that their coordinator has not removed in time (guard
//! T11 in docs/internals/protocol.md).
//!
//! While a shard has such records, its head looks at them periodically. One that is still there
//! after its lifetime is *overdue*, and goes to a coordinator of this node repeatedly until it is
//! removed. Ages are measured by the head's monotonic clock, and restart with each new head.

use std::collections::BTreeMap;

use keyval_engine::commands::cross_range::StoredIntent;
use keyval_engine::keyspace::Ledger;
use keyval_messages::cross_range::{AttemptId, Decision, Overdue};
use keyval_routing::coordinator::DECISION_LIFETIME;
use keyval_types::{Instant, RangeId};
use keyval_wire::codec;

use crate::chain::context::Context;
use crate::chain::execution::ranges::Ranges;
use crate::store::Effect;

const TABLES: [Ledger; 3] = [Ledger::Intents, Ledger::Decisions, Ledger::Fences];

#[derive(Clone, Debug, Default)]
pub(in crate::chain::execution) struct Audit {
    /// None if the last check found no record, and none has been added since.
    next_check: Option<Instant>,
    /// When each record of the last check is overdue, for each of `TABLES`.
    seen: [BTreeMap<(RangeId, AttemptId), Instant>; 3],
}

impl Audit {
    pub fn deadline(&self) -> Option<Instant> {
        self.next_check
    }

    /// Has the shard checked within a heartbeat. Most records are gone by then, and so cost nothing.
    pub fn note_records(&mut self, ctx: &Context) {
        let soon = ctx.instant() + ctx.shared.env.mesh.timing().heartbeat_interval();
        self.next_check = Some(self.next_check.map_or(soon, |next| next.min(soon)));
    }

    /// Reports the overdue records, if a check is due.
    #[inline]
    pub fn run(&mut self, ranges: &Ranges, is_head: bool, ctx: &mut Context) {
        match self.next_check {
            Some(_) if !is_head => *self = Self::default(),
            Some(next) if next <= ctx.instant() => self.check(ranges, ctx),
            _ => {}
        }
    }

    fn check(&mut self, ranges: &Ranges, ctx: &mut Context) {
        let now = ctx.instant();
        let heartbeat = ctx.shared.env.mesh.timing().heartbeat_interval();
        let before = std::mem::take(&mut self.seen);
        for data in ranges.all().iter().filter(|data| data.keyspace.ledger_count() > 0) {
            for (index, table) in TABLES.into_iter().enumerate() {
                let lifetime = if table == Ledger::Intents { heartbeat } else { DECISION_LIFETIME };
                for (name, record) in data.keyspace.ledger(table) {
                    let Some(id) = AttemptId::from_name(name) else { continue };
                    let mut overdue_at = before[index].get(&(data.id, id)).copied().unwrap_or(now + lifetime);
                    if overdue_at <= now {
                        ctx.effects.extend(report(table, (data.id, id), record).map(Effect::Overdue));
                        overdue_at = now + lifetime;
                    }
                    self.seen[index].insert((data.id, id), overdue_at);
                }
            }
        }
        // Checks are a heartbeat apart at least, however many records become overdue one after the other.
        let first = self.seen.iter().flat_map(BTreeMap::values).min();
        self.next_check = first.map(|first| (now + heartbeat).max(*first));
    }
}

/// None if the record is damaged.
fn report(table: Ledger, (range, id): (RangeId, AttemptId), record: &[u8]) -> Option<Overdue> {
    Some(match table {
        Ledger::Intents => {
            let primary = StoredIntent::parse(range, &StoredIntent::upgrade(record))?.home().header.parent;
            Overdue::Intent { id, range, primary }
        }
        Ledger::Decisions => Overdue::Decision { id, range, others: codec::decode::<Decision>(record).ok()?.others },
        // No other range depends on a fence, so it is simply forgotten.
        _ => Overdue::Decision { id, range, others: Vec::new() },
    })
}
