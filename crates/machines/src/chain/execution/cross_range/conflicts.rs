//! Checks the commands outside cross-range transactions against locks and intents (guard T5 in
//! docs/internals/protocol.md).
//!
//! A command that names its keys claims them before it runs. A script or an `EXEC` may read locked
//! keys like any read, so it claims only the keys that it has changed, once it has run. A request
//! whose claim conflicts waits in line. A direct command is declined, and comes back as a request.

use keyval_engine::commands::cross_range::has_lock;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::cross_range::LockSet;
use keyval_messages::request::BlockingStep;
use keyval_types::RangeId;

use super::locks::{Access, Claim, Rank, key_set, locked_by_intents};
use crate::chain::context::Context;
use crate::chain::execution::execute::{Blocked, Invocation, Operation, require};
use crate::chain::execution::request::{PendingRequest, RequestKind};
use crate::chain::execution::{Executor, RangeData};
use crate::chain::replication::Replication;

/// Whether a prepared transaction has a key.
#[inline]
pub(super) fn is_prepared(keyspace: &Keyspace, key: &[u8]) -> bool {
    keyspace.ledger_count() > 0
        && keyspace.has_ledger(Ledger::Locks)
        && (has_lock(keyspace, None) || has_lock(keyspace, Some(key)))
}

impl RangeData {
    /// Whether not even a read may use a key, because a prepared transaction has it.
    #[inline]
    pub(in crate::chain::execution) fn has_intent_on(&self, key: &[u8]) -> bool {
        is_prepared(&self.keyspace, key) && !planted::is(Bug::IntentIgnored)
    }
}

impl Executor {
    /// Whether a cross-range transaction has a lock or an intent in a range.
    #[inline(always)]
    pub(in crate::chain::execution) fn has_locks(&self, range: RangeId) -> bool {
        self.ranges[range].has_intents() || self.locks.has_holders(range)
    }

    /// Whether a cross-range transaction has locked a key, so that expiry and eviction must skip it (guard T12).
    pub(in crate::chain::execution) fn is_locked(&self, range: RangeId, key: &[u8]) -> bool {
        self.locks.is_held(range, key) || is_prepared(&self.ranges[range].keyspace, key)
    }

    /// Claims what a command that is confined to its home needs before it runs.
    #[inline(always)]
    pub(in crate::chain::execution) fn check_locks(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        if invocation.spans_shard || !self.has_locks(invocation.range) || invocation.is_cascaded() {
            return Ok(());
        }
        let Some(claim) = self.claim_before(invocation, ctx) else { return Ok(()) };
        self.claim_keys(replication, claim, invocation, ctx)
    }

    /// None if the command depends on no key that can be locked now.
    #[inline(never)]
    fn claim_before(&self, invocation: &Invocation<'_>, ctx: &Context) -> Option<Claim> {
        let range = invocation.range;
        match invocation.operation {
            Operation::Data(..) if invocation.is_compound() && !self.ranges[range].has_intents() => None,
            Operation::Data(call, _) => Some(claim_of_call(range, call, invocation.writes)),
            Operation::Other(pending) => self.claim_of_request(pending, ctx),
            Operation::Participant => None,
        }
    }

    fn claim_of_request(&self, pending: &PendingRequest, ctx: &Context) -> Option<Claim> {
        let request = &pending.request;
        let data = &self.ranges[request.range];
        let keys = match pending.kind {
            RequestKind::Blocking(_, BlockingStep::Attempt(_) | BlockingStep::Join | BlockingStep::JoinFor(_)) => {
                let command = arg_list(&request.words);
                return Some(claim_of_call(request.range, Call::new(Args(&command))?, request.write));
            }
            RequestKind::Watch => key_set(request.words[1..].iter().map(|key| &key[..])),
            // A backup takes `MESH STAMPS` of a paused mesh as its snapshot point. That must not
            // split a transaction, so the request waits for all prepared ones (guard T13).
            RequestKind::Stamps if ctx.shared.mesh.paused().is_some() => LockSet::All,
            // A listing waits for the intents on keys that must leave (guard K4). It waits only once,
            // so that a stream of moves cannot starve it: a later intent was prepared under the
            // listing's table, and creates no such key.
            RequestKind::Listing { .. } if pending.conflict.is_none() && !data.is_stale(pending, ctx.shared) => {
                locked_by_intents(&data.keyspace, |key| ctx.shared.groups.is_departing(key, request.range))
            }
            _ => return None,
        };
        Some(Claim::of_range(request.range, keys, Access::Read))
    }

    /// Claims the changes that could not be foreseen: those of a script, an `EXEC` or a command that
    /// spans the shard, and the deletion of the expired keys that a read has found (guard T12).
    #[inline(always)]
    pub(in crate::chain::execution) fn check_changed_keys(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        let was_claimed = invocation.writes && !invocation.spans_shard && !invocation.is_compound();
        if was_claimed || matches!(invocation.operation, Operation::Participant) {
            return Ok(());
        }
        let log = ctx.shared.change_log();
        let mut locked = log.by_range().filter(|entry| self.has_locks(entry.range()));
        // A flush has no key.
        let is_locked = |range, change: ChangeRef<'_>| {
            !change.is_element() && change.key().is_none_or(|key| self.is_locked(range, key))
        };
        if !locked.any(|entry| entry.changes().any(|change| is_locked(entry.range(), change))) {
            return Ok(());
        }
        drop(locked);
        let mut claim = Claim::new(Access::Write);
        for entry in log.by_range() {
            entry
                .changes()
                .filter(|change| !change.is_element())
                .for_each(|change| claim.add(entry.range(), change.key()));
        }
        self.claim_keys(replication, claim, invocation, ctx)
    }

    /// Frees the claimed keys by dropping the locks of younger transactions, or has the request wait.
    ///
    /// A command that spans the shard learns its keys one by one. It keeps those that it has claimed
    /// before, so that they stay reserved and it cannot starve (guard T2).
    #[inline(never)]
    pub(in crate::chain::execution) fn claim_keys(
        &mut self,
        replication: &Replication,
        mut claim: Claim,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        let is_free = self.locks.is_free(&claim, &self.ranges);
        let Some(pending) = invocation.request.filter(|_| !is_free && replication.is_head()) else {
            ctx.shared.transactions.lock_operations += 1;
            return require(is_free);
        };
        let rank = match &pending.conflict {
            Some(earlier) => earlier.rank,
            None => {
                self.locks.kept_rank(pending.queue()).unwrap_or_else(|| Rank::of_command(&mut ctx.shared.transactions))
            }
        };
        if let Some(earlier) = pending.conflict.as_ref().filter(|_| invocation.spans_shard) {
            claim.include(&earlier.claim);
        }
        self.is_unsettled = true;
        self.locks.acquire(claim, rank, &self.ranges, ctx)?;
        self.locks.forget_rank(pending.queue());
        Ok(())
    }
}

/// A script or an `EXEC` only reads at first. As a write it would wait for every older attempt, and
/// the two kinds would take turns in the range one by one.
fn claim_of_call(range: RangeId, call: Call<'_>, writes: bool) -> Claim {
    let is_compound = call.command.work.is_compound;
    let names_keys = call.command.is_keyed() && !is_compound && !call.command.reads_unnamed_keys();
    let keys = if names_keys { key_set(call.keys()) } else { LockSet::All };
    Claim::of_range(range, keys, if writes && !is_compound { Access::Write } else { Access::Read })
}
