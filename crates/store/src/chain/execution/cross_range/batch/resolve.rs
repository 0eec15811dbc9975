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
use crate::chain::execution::cross_range::locks::{HolderId, is_up};
use crate::coordinator::DECISION_LIFETIME;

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
        // A range that is lent has no share of an intent, so an abort need not wait for it.
        let is_in_shard = |range| self.executor.range(range).is_some();
        self.open(ranges.iter().filter(|range| action != Action::Abort || !is_in_shard(*range)))?;

        let first = ranges.iter().next().expect("an item has a range");
        Ok(match action {
            Action::Apply | Action::Abort => {
                let has_committed = action == Action::Apply;
                ranges.iter().for_each(|range| self.executor.locks.release(HolderId { attempt: id, range }));
                let has_ended = self.end_intents(id, |range| ranges.contains(range), has_committed, ctx)?;
                if has_committed && !has_ended {
                    // An earlier item may have made the decision.
                    self.commit(ctx);
                }
                let is_applied = has_committed && (has_ended || self.has(first, Ledger::Decisions, id));
                if is_applied { Verdict::Committed } else { Verdict::Aborted }
            }
            Action::Forget => {
                ranges.iter().for_each(|range| self.forget(range, id, ctx));
                Verdict::Committed
            }
            Action::Renew => {
                let now = ctx.instant();
                let until = now + ctx.shared.env.mesh.timing().failure_timeout;
                *ctx.shared.commit_leases.entry(id, now, until) = until;
                Verdict::Pending
            }
            Action::Status | Action::Probe | Action::Cancel => {
                // The answer is read from the ledger, which must reflect the earlier items.
                self.commit(ctx);
                self.inquire(action, first, id, ctx)?
            }
        })
    }

    fn has(&self, range: RangeId, table: Ledger, id: AttemptId) -> bool {
        self.executor.ranges[range].keyspace.ledger_get(table, &record_name(id)).is_some()
    }

    /// Stages the end of an attempt's intents that have a share in the selected ranges. Returns
    /// whether there was one, and declines at one that is damaged.
    fn end_intents(
        &mut self,
        attempt: AttemptId,
        is_selected: impl Fn(RangeId) -> bool,
        has_committed: bool,
        ctx: &mut Context,
    ) -> Result<bool, Verdict> {
        let mut has_ended = false;
        while let Some((id, is_damaged)) = self.executor.locks.intents.find(attempt, &is_selected) {
            if is_damaged {
                return Err(Verdict::Declined);
            }
            let record = SmallVec::<[u8; 1024]>::from_slice(&StoredIntent::upgrade(self.executor.intent_record(id)));
            let intent = self.executor.own_shares(id, &record);
            intent.resolve(attempt, has_committed, &mut self.executor.ranges, ctx.shared.change_log());
            self.executor.locks.remove_intent(id);
            self.unwritten_bytes += record.len();
            has_ended = true;
        }
        Ok(has_ended)
    }

    fn forget(&mut self, range: RangeId, id: AttemptId, ctx: &mut Context) {
        let log = ctx.shared.change_log();
        log.enter_range(range);
        for table in [Ledger::Decisions, Ledger::Fences].into_iter().filter(|table| self.has(range, *table, id)) {
            log.delete_ledger(table, &record_name(id));
        }
    }

    /// Reports what a range has of a transaction. Before it reports an abort, it makes sure that the attempt never prepares there.
    fn inquire(
        &mut self,
        action: Action,
        range: RangeId,
        id: AttemptId,
        ctx: &mut Context,
    ) -> Result<Verdict, Verdict> {
        if self.has(range, Ledger::Decisions, id) {
            // A coordinator tells its client of the commit on this verdict, so like any write it needs the minimum number of replicas.
            let is_safe =
                action != Action::Cancel || self.replication.membership().has_min_replicas(&ctx.shared.env.mesh);
            return Ok(if is_safe { Verdict::Committed } else { Verdict::Pending });
        }
        if action == Action::Status && is_coordinator_at_work(id, ctx) {
            return Ok(Verdict::Pending);
        }
        let holder = HolderId { attempt: id, range };
        if action != Action::Cancel {
            if let Some(record) = self.executor.ranges[range].keyspace.ledger_get(Ledger::Intents, &record_name(id)) {
                let participants =
                    StoredIntent::parse(range, record).map_or(&[][..], |it| it.home().header.participants);
                return Ok(Verdict::Prepared(Bytes::copy_from_slice(participants)));
            }
            if self.executor.locks.is_leased(holder, ctx.instant()) {
                return Ok(Verdict::Pending);
            }
        }
        if !planted::is(Bug::CommitUnfenced) {
            self.executor.locks.release(holder);
        }
        self.end_intents(id, |other| other == range, false, ctx)?;
        // The fence is a write, which also makes this copy newer than that of an earlier head with an unreplicated intent or decision.
        let log = ctx.shared.change_log();
        log.enter_range(range);
        log.put_ledger(Ledger::Fences, &record_name(id), b"");
        Ok(Verdict::Aborted)
    }
}

/// Whether a coordinator is up and has a lease. The first question gives it one, because only a slow commit asks for a lease itself.
fn is_coordinator_at_work(id: AttemptId, ctx: &mut Context) -> bool {
    let now = ctx.instant();
    let first = now + ctx.shared.env.mesh.timing().failure_timeout;
    is_up(id, ctx) && now < *ctx.shared.commit_leases.entry(id, now, first)
}
