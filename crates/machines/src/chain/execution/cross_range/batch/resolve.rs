//! Ends prepared transactions, and answers questions about them (guards T9, T10, T19 and T20 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::commands::cross_range::batch::{Action, Resolve, Verdict};
use keyval_engine::commands::cross_range::{StoredIntent, record_name};
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::cross_range::AttemptId;
use keyval_types::{Instant, RangeId};
use smallvec::SmallVec;

use super::BatchRun;
use crate::chain::context::Context;
use crate::chain::execution::cross_range::DECISION_LIFETIME;
use crate::chain::execution::cross_range::locks::{HolderId, is_up};

/// Until when a store takes the coordinators of slow commits to be at work, and so keeps recovery away from them (guard T11).
#[derive(Clone, Debug, Default)]
pub(crate) struct CommitLeases {
    until: BTreeMap<AttemptId, Instant>,
    prune_at: Instant,
}

impl CommitLeases {
    /// The end of an attempt's lease. It is `first` if there is none yet.
    fn entry(&mut self, id: AttemptId, now: Instant, first: Instant) -> &mut Instant {
        if now >= self.prune_at {
            self.until.retain(|_, until| now < *until + DECISION_LIFETIME);
            self.prune_at = now + DECISION_LIFETIME;
        }
        self.until.entry(id).or_insert(first)
    }
}

impl BatchRun<'_> {
    pub(super) fn resolve(&mut self, item: &[u8], ctx: &mut Context) -> Result<Verdict, Verdict> {
        let Resolve { action, id, ranges } = Resolve::parse(item).ok_or(Verdict::Declined)?;
        self.open(ranges.iter())?;
        let first = ranges.iter().next().expect("an item has a range");
        let verdict = match action {
            Action::Apply | Action::Abort => {
                let is_known = self.has(first, Ledger::Intents, id) || self.has(first, Ledger::Decisions, id);
                let damaged =
                    ranges.iter().filter(|range| !self.end_intent(*range, id, action == Action::Apply, ctx)).count();
                match action {
                    _ if damaged > 0 => Verdict::Declined,
                    Action::Apply if is_known => Verdict::Committed,
                    _ => Verdict::Aborted,
                }
            }
            Action::Forget => {
                ranges.iter().for_each(|range| self.forget(range, id, ctx));
                // The deletions join the write of the next item.
                return Ok(Verdict::Committed);
            }
            Action::Renew => {
                let now = ctx.instant();
                let until = now + ctx.shared.mesh.timing().failure_timeout;
                *ctx.shared.commit_leases.entry(id, now, until) = until;
                Verdict::Pending
            }
            Action::Status | Action::Probe | Action::Cancel => self.inquire(action, first, id, ctx),
        };
        self.commit(ctx);
        Ok(verdict)
    }

    fn has(&self, range: RangeId, table: Ledger, id: AttemptId) -> bool {
        self.executor.ranges[range].keyspace.ledger_get(table, &record_name(id)).is_some()
    }

    /// Drops an attempt's locks in a range, and stages the end of its intent. Returns false if the intent is damaged.
    fn end_intent(&mut self, range: RangeId, id: AttemptId, has_committed: bool, ctx: &mut Context) -> bool {
        self.executor.locks.release(HolderId { attempt: id, range });
        let Some(stored) = self.executor.ranges[range].keyspace.ledger_get(Ledger::Intents, &record_name(id)) else {
            return true;
        };
        let record = SmallVec::<[u8; 1024]>::from_slice(&StoredIntent::upgrade(stored));
        let Some(intent) = StoredIntent::parse(&record) else { return false };
        let log = ctx.shared.change_log();
        log.enter_range(range);
        intent.resolve(id, has_committed, &mut self.executor.ranges, log);
        true
    }

    fn forget(&mut self, range: RangeId, id: AttemptId, ctx: &mut Context) {
        let log = ctx.shared.change_log();
        log.enter_range(range);
        for table in [Ledger::Decisions, Ledger::Fences].into_iter().filter(|table| self.has(range, *table, id)) {
            log.delete_ledger(table, &record_name(id));
        }
    }

    /// Reports what a range has of a transaction. Before it reports an abort, it makes sure that the attempt never prepares there.
    fn inquire(&mut self, action: Action, range: RangeId, id: AttemptId, ctx: &mut Context) -> Verdict {
        if self.has(range, Ledger::Decisions, id) {
            // A coordinator tells its client of the commit on this verdict, so like any write it needs the minimum number of replicas.
            let is_safe = action != Action::Cancel || self.replication.has_min_replicas(ctx);
            return if is_safe { Verdict::Committed } else { Verdict::Pending };
        }
        if action == Action::Status && is_coordinator_at_work(id, ctx) {
            return Verdict::Pending;
        }
        if action != Action::Cancel {
            if let Some(stored) = self.executor.ranges[range].keyspace.ledger_get(Ledger::Intents, &record_name(id)) {
                let participants = StoredIntent::parse(stored).map_or(&[][..], |intent| intent.header.participants);
                return Verdict::Prepared(Bytes::copy_from_slice(participants));
            }
            if self.executor.locks.is_leased(HolderId { attempt: id, range }, ctx.instant()) {
                return Verdict::Pending;
            }
        }
        let keeps_locks = planted::is(Bug::CommitUnfenced) && !self.has(range, Ledger::Intents, id);
        if !keeps_locks && !self.end_intent(range, id, false, ctx) {
            return Verdict::Declined;
        }
        // The fence is a write, which also makes this copy newer than that of an earlier head with an unreplicated intent or decision.
        let log = ctx.shared.change_log();
        log.enter_range(range);
        log.put_ledger(Ledger::Fences, &record_name(id), b"");
        Verdict::Aborted
    }
}

/// Whether a coordinator is up and has a lease. The first question gives it one, because only a slow commit asks for a lease itself.
fn is_coordinator_at_work(id: AttemptId, ctx: &mut Context) -> bool {
    let now = ctx.instant();
    let first = now + ctx.shared.mesh.timing().failure_timeout;
    is_up(id, ctx) && now < *ctx.shared.commit_leases.entry(id, now, first)
}
