//! The head's part in cross-range transactions. docs/internals/protocol.md has the guards.
//!
//! An *attempt* (one try of a transaction) that runs in steps holds *locks*, which live in the
//! head's memory together with its uncommitted changes (`locks`). The head may take them away at any
//! time, and the transaction then restarts. A request that meets a lock or an intent waits in line
//! for it, and holds up no requests for other keys (`conflicts`).
//!
//! The commit arrives in `batch`es for a whole shard. A prepare makes the changes in all its ranges
//! one *intent*, which is replicated like any record and stays until the transaction commits or
//! aborts. Its locks are derived from that record. `overdue` finds the records that their
//! coordinator has left behind. `ages` serves reads that take no locks.
//!
//! # Invariants
//!
//! - A head has the locks of exactly the intents that its ledgers store.
//! - No two transactions have a lock on the same key.
//! - A range with a share of an intent is not lent to a script.
//! - A sealed log has no intent that covers several ranges.

mod ages;
mod batch;
mod conflicts;
mod locks;
mod overdue;

use keyval_engine::commands::cross_range::{
    self, MAX_KEYS, ParticipantReply, ParticipantRequest, Plan, RangeStep, StepContext, locks_of, record_name,
    steps_to_run,
};
use keyval_engine::commands::transaction::WatchToken;
use keyval_engine::commands::{KeyScope, ReplyWriter, errors};
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{LockSet, LockToken};
use keyval_types::RangeId;
use keyval_wire::codec;

pub(crate) use ages::KeyTimes;
pub(super) use ages::RangeTimes;
pub(crate) use batch::CommitLeases;
pub(super) use locks::{Access, Claim, Intents, LockEvent, Locks};
pub(crate) use locks::{Conflict, TransactionCounters};
use locks::{HolderId, Rank};
pub(super) use overdue::Audit;

use super::Executor;
use super::disk_faults::{damaged_range, refuses_writes, stalled_archives};
use super::execute::{Blocked, Invocation, Operation, Status, done, require};
use super::groups::{is_stale_coordinator, note_cleared};
use super::memory::{refuse_growth, waits_for_memory};
use crate::chain::context::Context;
use keyval_replication::Replication;

impl Executor {
    /// Executes a request of a cross-range transaction's coordinator.
    pub(super) fn execute_participant(
        &mut self,
        replication: &mut Replication,
        request: Option<&ParticipantRequest>,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Status, Blocked> {
        let range = invocation.range;
        // The locks are renewed even if the reply has to wait.
        let is_renewed = match request {
            Some(ParticipantRequest::Renew(attempt)) => {
                self.locks.renew(HolderId { attempt: *attempt, range }, invocation.reply_to.since, ctx)
            }
            _ => false,
        };
        let done_if = |condition| if condition { ParticipantReply::Done } else { ParticipantReply::Lost };
        let invocation = &Invocation { operation: Operation::Participant, writes: false, ..*invocation };
        let mut answer = None;
        let executed = self.execute_with(replication, invocation, reply, ctx, |executor, replication, reply, ctx| {
            let answer = answer.insert(match request {
                None => ParticipantReply::Refused(errors::syntax()),
                Some(ParticipantRequest::Renew(_)) => done_if(is_renewed),
                Some(ParticipantRequest::Validate(attempt, token)) => {
                    done_if(executor.apply_draft(HolderId { attempt: *attempt, range }, *token, ctx))
                }
                // Staging is a write, so it is refused at once while writes are paused (guard T13).
                Some(ParticipantRequest::Run { steps, .. })
                    if ctx.shared.env.mesh.paused().is_some() && steps.iter().any(RangeStep::is_replicated) =>
                {
                    ParticipantReply::Paused
                }
                Some(ParticipantRequest::Run { groups, .. }) if is_stale_coordinator(range, *groups, ctx.shared) => {
                    ParticipantReply::Stale
                }
                Some(ParticipantRequest::Run { id, priority, token, steps, plan, .. }) => {
                    let holder = HolderId { attempt: *id, range };
                    executor.run_steps(replication, (holder, *priority, *token), (steps, *plan), invocation, ctx)?
                }
            });
            Ok(done(reply, Reply::bulk(codec::encode(answer))))
        });
        let released = match (request, answer) {
            // The commands have run but their results cannot be sent, so the locks and uncommitted changes are dropped.
            (Some(ParticipantRequest::Run { id, .. }), Some(_)) if executed.is_err() => Some(*id),
            (Some(ParticipantRequest::Validate(id, _)), Some(ParticipantReply::Done)) if executed.is_ok() => Some(*id),
            _ => None,
        };
        if let Some(attempt) = released {
            self.locks.release(HolderId { attempt, range });
        }
        executed.map(|(status, _)| status)
    }

    /// Locks the keys of some steps, and runs them. Only staged elements reach the change log.
    fn run_steps(
        &mut self,
        replication: &mut Replication,
        (id, priority, token): (HolderId, u64, Option<LockToken>),
        (steps, plan): (&[RangeStep], Option<Plan>),
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<ParticipantReply, Blocked> {
        let range = id.range;
        ctx.shared.transactions.clock = ctx.shared.transactions.clock.max(priority);
        let whole = Plan { keep: usize::MAX, certain: steps.len(), write_room: usize::MAX, reply_room: usize::MAX };
        let plan = plan.unwrap_or(whole);
        let steps = steps_to_run(steps, plan, ctx.shared.change_log());
        if ctx.shared.env.mesh.damaged_ranges().contains(&range) {
            return Ok(ParticipantReply::Refused(damaged_range(range)));
        }
        if refuses_writes(replication, ctx) && steps.iter().any(RangeStep::writes) {
            return Ok(ParticipantReply::Refused(stalled_archives(replication, ctx.shared)));
        }
        // Staging waits for back pressure before it runs, because an attempt loses its locks if its write is blocked afterwards.
        if steps.iter().any(RangeStep::is_replicated) {
            require(replication.accepts_writes(ctx) && self.has_reply_room(ctx))?;
        }
        require(!waits_for_memory(replication, range, false, || steps.iter().any(may_grow), ctx))?;
        let wanted = locks_of(steps);
        if let Some(refusal) = refuse_keys(range, &wanted, ctx) {
            return Ok(refusal);
        }
        self.announce_groups(replication, range, ctx)?;
        let missing = match token.map(|token| self.locks.holder(id, token)) {
            Some(None) if planted::is(Bug::LocksRegained) => wanted,
            // The attempt has lost its locks, and must never get them back (guard T3).
            Some(None) => return Ok(ParticipantReply::Lost),
            Some(Some(holder)) => holder.draft.missing(wanted),
            None => {
                // This is the attempt's first request. Any locks that it has are from a duplicate that the router resent.
                self.locks.release(id);
                wanted
            }
        };
        let rank = Rank::of_attempt(id.attempt, priority);
        if steps.contains(&RangeStep::CountKeys) {
            self.locks.acquire(Claim::of(range, [None], Access::Read), rank, ctx)?;
        }
        let claim = self.locks.acquire(Claim::of_attempt(id, &missing), rank, ctx)?;

        let out_of_memory = refuse_growth(replication, range, ctx);
        let epoch = replication.epoch();
        let token = ctx.shared.transactions.next_token(epoch);
        let keyspace = &mut self.ranges[range].keyspace;
        let holder = self.locks.grant((id, rank), &claim, (token, invocation.reply_to.since), ctx);
        holder.draft.lock(missing, keyspace);
        if holder.draft.key_count() > MAX_KEYS {
            self.locks.release(id);
            return Ok(ParticipantReply::Refused(cross_range::too_many_keys()));
        }
        let mut calls = ctx.call_context(range);
        let shared = &mut *ctx.shared;
        calls.now.wall_ms = holder.wall_ms;
        calls.audience = shared.listeners.audience.as_deref();
        let is_unchanged = |key: &[u8], LockToken { epoch: issued, serial }| {
            shared.watches.is_unchanged(range, key, WatchToken { epoch: issued, serial }, epoch)
        };
        let context = StepContext {
            calls,
            out_of_memory: out_of_memory.as_ref(),
            is_unchanged: &is_unchanged,
            page_elements: shared.env.limits.keys_a_step,
        };
        let log = shared.change_log.as_deref_mut().expect("no commit is under way");
        let results = holder.draft.run((steps, plan), (keyspace, log), context);
        note_cleared(range, steps, &results, ctx.shared);

        let has_waited = invocation.request.is_some_and(|pending| pending.conflict.is_some());
        Ok(ParticipantReply::Ran {
            token,
            results,
            writes: holder.draft.writes(),
            clock: ctx.shared.transactions.clock,
            waited_ns: has_waited.then(|| ctx.instant().since(invocation.reply_to.since).as_nanos() as u64),
            draft_bytes: Some(holder.draft.bytes()),
        })
    }

    /// Adds an attempt's changes in one range to the change log. For a read-only transaction, those
    /// are the deletions of expired keys that it saw (guard G9). Returns false if the locks were lost.
    fn apply_draft(&mut self, id: HolderId, token: LockToken, ctx: &mut Context) -> bool {
        let Some(holder) = self.locks.holder(id, token) else { return false };
        let log = ctx.shared.change_log();
        holder.draft.count_script_calls(log);
        cross_range::apply(&holder.draft.changes, &holder.draft.messages, &mut self.ranges[id.range].keyspace, log);
        true
    }

    /// The record of an intent that `locks` has.
    fn intent_record(&self, id: HolderId) -> &[u8] {
        let record = self.ranges[id.range].keyspace.ledger_get(Ledger::Intents, &record_name(id.attempt));
        record.expect("a head has the locks of exactly the stored intents")
    }

    /// How many transaction attempts hold locks, counted once for each range.
    pub fn lock_holders(&self) -> usize {
        self.locks.holder_count()
    }
}

/// The reply if some of the keys do not belong to a range. Where there are groups, a move needs keys
/// at both of its ends, so only the version of the table is checked.
fn refuse_keys(range: RangeId, keys: &LockSet, ctx: &Context) -> Option<ParticipantReply> {
    let LockSet::Keys(keys) = keys else { return None };
    match ctx.shared.groups.scope(range, None, ctx.now.wall_ms) {
        _ if ctx.shared.groups.was_left_unversioned(range) => Some(ParticipantReply::Stale),
        KeyScope::Shard { range, ranges } if keys.iter().any(|key| RangeId::of_key(key, ranges) != range) => {
            Some(ParticipantReply::Refused(errors::cross_slot()))
        }
        _ => None,
    }
}

fn may_grow(step: &RangeStep) -> bool {
    matches!(
        step,
        RangeStep::Command { needs_memory: true, .. }
            | RangeStep::Write { needs_memory: true, .. }
            | RangeStep::Stage { ignores_limit: false, .. }
    )
}
