//! The head's part in cross-range transactions. docs/internals/protocol.md has the guards.
//!
//! An *attempt* (one try of a transaction) that runs in steps holds *locks*, which live in the head's memory together with its
//! uncommitted changes (`locks`). The head may take them away at any time, and the transaction then restarts. Commands that meet a
//! lock or an intent wait in a queue of their own, so that they block no other commands.
//!
//! The commit arrives in `batch`es for a whole shard. A prepare makes the changes an *intent*, which is replicated like any record and
//! stays until the transaction commits or aborts.
//! `overdue` finds the records that their coordinator has left behind. `ages` serves reads that take no locks.

mod ages;
mod batch;
mod locks;
mod overdue;

use keyval_engine::commands::cross_range::{
    self, Environment, MAX_KEYS, ParticipantReply, ParticipantRequest, Plan, Step, StepResult, locks_of, steps_to_run,
};
use keyval_engine::commands::transaction::WatchToken;
use keyval_engine::commands::{KeyScope, ReplyWriter, errors};
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, LockSet, LockToken};
use keyval_types::{Instant, Now, RangeId};
use keyval_wire::codec;

pub(crate) use ages::KeyTimes;
pub(super) use ages::RangeTimes;
pub(crate) use batch::CommitLeases;
pub(super) use locks::Locks;
pub(crate) use locks::TransactionCounters;
use locks::{Access, Claim, LockHolder, Rank};
pub(crate) use overdue::DECISION_LIFETIME;

use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Handled, Invocation, Operation, Status};
use crate::chain::execution::memory::{refuse_growth, waits_for_memory};
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;

/// The locks and keys of a range, on which the steps of an attempt work. Each step leaves its changes in the change log.
struct Participant<'a> {
    range: RangeId,
    locks: &'a mut Locks,
    keyspace: &'a mut Keyspace,
}

impl Execution {
    fn participant(&mut self) -> Participant<'_> {
        Participant { range: self.range, locks: &mut self.locks, keyspace: &mut self.keyspace }
    }

    /// Executes a request of a cross-range transaction's coordinator. `reply` is as for [`Execution::execute`].
    pub(super) fn execute_participant(
        &mut self,
        replication: &mut Replication,
        request: Option<&ParticipantRequest>,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let stages =
            matches!(request, Some(ParticipantRequest::Run { steps, .. }) if steps.iter().any(Step::is_replicated));
        // Staging is a write, so it is refused at once while writes are paused (guard T13).
        let is_paused = stages && ctx.shared.mesh.paused().is_some();
        let invocation = Invocation { operation: Operation::Participant, writes: false, ..*invocation };
        let mut answer = None;
        let (status, _) =
            self.execute_with(replication, &invocation, reply, ctx, |execution, replication, reply, ctx| {
                answer = match request {
                    None => Some(ParticipantReply::Refused(errors::syntax())),
                    Some(_) if is_paused => Some(ParticipantReply::Paused),
                    Some(request) => execution.participate(replication, request, &invocation, ctx),
                };
                let Some(answer) = &answer else { return Handled::MustWait };
                reply.replace(Reply::bulk(codec::encode(answer)));
                Handled::Done
            });
        let released = match (request, answer) {
            // The commands have run but their results cannot be sent, so the locks and uncommitted changes are dropped.
            (Some(ParticipantRequest::Run { id, .. }), Some(_)) if status == Status::Blocked => Some(id),
            (Some(ParticipantRequest::Validate(id, _)), Some(ParticipantReply::Done)) if status != Status::Blocked => {
                Some(id)
            }
            _ => None,
        };
        released.into_iter().for_each(|id| self.locks.release(*id));
        status
    }

    /// Leaves the request's changes in the change log. None if the request has to wait.
    fn participate(
        &mut self,
        replication: &mut Replication,
        request: &ParticipantRequest,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Option<ParticipantReply> {
        let done_if = |condition| if condition { ParticipantReply::Done } else { ParticipantReply::Lost };
        Some(match request {
            ParticipantRequest::Run { groups, .. } if self.is_stale_coordinator(*groups, ctx.shared) => {
                ParticipantReply::Stale
            }
            ParticipantRequest::Run { id, priority, token, steps, plan, .. } => {
                return self.run_steps(replication, (*id, *priority, *token), (steps, *plan), invocation, ctx);
            }
            ParticipantRequest::Renew(id) => done_if(self.locks.renew(*id, invocation.reply_to.since, ctx)),
            ParticipantRequest::Validate(id, token) => done_if(self.participant().apply_draft(*id, *token, ctx)),
        })
    }

    fn run_steps(
        &mut self,
        replication: &mut Replication,
        (id, priority, token): (AttemptId, u64, Option<LockToken>),
        (steps, given_plan): (&[Step], Option<Plan>),
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Option<ParticipantReply> {
        ctx.shared.transactions.clock = ctx.shared.transactions.clock.max(priority);
        let whole = Plan { keep: usize::MAX, certain: steps.len(), write_room: usize::MAX, reply_room: usize::MAX };
        let plan = given_plan.unwrap_or(whole);
        let steps = steps_to_run(steps, plan, ctx.shared.change_log());
        // Staging waits for back pressure before it runs, because an attempt loses its locks if its write is blocked afterwards.
        if steps.iter().any(Step::is_replicated) && !(replication.accepts_writes(ctx) && self.queue.has_room(ctx)) {
            return None;
        }
        if waits_for_memory(replication, self.range, false, || steps.iter().any(may_grow), ctx) {
            return None;
        }
        let wanted = locks_of(steps);
        if let Some(refusal) = self.participant().refuse_keys(&wanted, ctx) {
            return Some(refusal);
        }
        if !self.announce_groups(replication, ctx) {
            return None;
        }
        let missing = match token.map(|token| self.locks.holder(id, token)) {
            Some(None) if planted::is(Bug::LocksRegained) => wanted,
            // The transaction attempt has lost its locks, and must never get them back (guard T3).
            Some(None) => return Some(ParticipantReply::Lost),
            Some(Some(holder)) => holder.draft.missing(wanted),
            None => {
                // This is the attempt's first request. Any locks that it has are from a duplicate that the router resent, and are
                // dropped.
                self.locks.release(id);
                wanted
            }
        };
        let rank = Rank::of_attempt(id, priority);
        if steps.contains(&Step::CountKeys) {
            let claim = Claim { keys: LockSet::All, access: Access::Read };
            self.locks.acquire(claim, rank, &self.keyspace, ctx.instant())?;
        }
        let claim = Claim { keys: missing, access: Access::Lock(id) };
        let missing = self.locks.acquire(claim, rank, &self.keyspace, ctx.instant())?;
        let token = ctx.shared.transactions.next_token(replication.epoch());
        let lease_until = LockHolder::lease(invocation.reply_to.since, ctx);
        let waited = self.locks.retrying().map(|_| ctx.instant().since(invocation.reply_to.since));
        let mut holder = self.locks.take_holder(id).unwrap_or_else(|| LockHolder::new(rank, token, ctx.now.wall_ms));
        (holder.token, holder.lease_until) = (token, holder.lease_until.max(lease_until));
        holder.draft.lock(missing, &self.keyspace);
        if holder.draft.key_count() > MAX_KEYS {
            return Some(ParticipantReply::Refused(cross_range::too_many_keys()));
        }
        let results = self.participant().run_draft(replication, &mut holder, (steps, plan), ctx);
        self.note_cleared(steps, &results, ctx.shared);
        match results.last() {
            _ if given_plan.is_some() => {}
            Some(StepResult::Refused(refusal)) => return Some(ParticipantReply::Refused(refusal.clone())),
            _ if results.len() < steps.len() => return Some(ParticipantReply::Refused(cross_range::too_large())),
            _ => {}
        }
        let (writes, draft_bytes) = (holder.draft.writes(), given_plan.map(|_| holder.draft.bytes()));
        self.locks.insert_holder(id, holder);
        let clock = ctx.shared.transactions.clock;
        Some(ParticipantReply::Ran { token, results, writes, clock, waited, draft_bytes })
    }
}

impl Participant<'_> {
    /// The reply if some of the keys do not belong to this range. Where there are groups, a move needs keys at both of its ends, so only
    /// the version of the table is checked.
    fn refuse_keys(&self, keys: &LockSet, ctx: &Context) -> Option<ParticipantReply> {
        let LockSet::Keys(keys) = keys else { return None };
        match ctx.shared.groups.scope(self.range, None, ctx.now.wall_ms) {
            _ if ctx.shared.groups.was_left_unversioned(self.range) => Some(ParticipantReply::Stale),
            KeyScope::Shard { range, ranges } if keys.iter().any(|key| RangeId::of_key(key, ranges) != range) => {
                Some(ParticipantReply::Refused(errors::cross_slot()))
            }
            _ => None,
        }
    }

    fn run_draft(
        &mut self,
        replication: &Replication,
        holder: &mut LockHolder,
        steps: (&[Step], Plan),
        ctx: &mut Context,
    ) -> Vec<StepResult> {
        let out_of_memory = refuse_growth(replication, self.range, ctx);
        let options = ctx.shared.options(self.range);
        let shared = &mut *ctx.shared;
        let range = self.range;
        let epoch = replication.epoch();
        let is_unchanged = |key: &[u8], LockToken { epoch: issued, serial }| {
            shared.watches.is_unchanged(range, key, WatchToken { epoch: issued, serial }, epoch)
        };
        let environment = Environment {
            now: Now { wall_ms: holder.wall_ms, ..ctx.now },
            options,
            counts_reads: shared.memory.evicts(),
            audience: shared.listeners.audience.as_deref(),
            out_of_memory: out_of_memory.as_ref(),
            is_unchanged: &is_unchanged,
            page_elements: shared.limits.keys_a_step,
        };
        let log = shared.change_log.as_deref_mut().expect("no commit is under way");
        holder.draft.run(steps, (&mut *self.keyspace, log), environment)
    }

    /// Adds a transaction attempt's changes to the change log. For a read-only transaction, those are the deletions of expired keys
    /// that it saw (guard G9). Returns false if the locks were lost.
    fn apply_draft(&mut self, id: AttemptId, token: LockToken, ctx: &mut Context) -> bool {
        let Some(LockHolder { draft, .. }) = self.locks.holder(id, token) else { return false };
        draft.count_script_calls(ctx.shared.change_log());
        cross_range::apply(&draft.changes, &draft.messages, self.keyspace, ctx.shared.change_log());
        true
    }
}

/// Extends an attempt's lease in the other ranges of a shard, so that one request renews all its locks there.
pub(super) fn renew_in_siblings(siblings: &mut Siblings<'_>, id: AttemptId, since: Instant, ctx: &Context) {
    for range in siblings.ranges().collect::<Vec<_>>() {
        siblings.get_mut(range).expect("it is a sibling").locks.renew(id, since, ctx);
    }
}

fn may_grow(step: &Step) -> bool {
    matches!(
        step,
        Step::Command { needs_memory: true, .. }
            | Step::Write { needs_memory: true, .. }
            | Step::Stage { ignores_limit: false, .. }
    )
}
