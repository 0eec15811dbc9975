//! Checks the commands outside cross-range transactions against locks and intents (guard T5 in
//! docs/internals/protocol.md).
//!
//! A command that names its keys claims them before it runs. A script or an `EXEC` may read locked
//! keys like any read, so it claims only the keys that it has changed, once it has run. A request
//! whose claim conflicts waits in line. A direct command is declined, and comes back as a request.

use keyval_engine::commands::cross_range::StoredIntent;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::chain::ChangeRef;
use keyval_messages::cross_range::AttemptId;
use keyval_messages::request::{BlockingStep, RangeRequest};
use keyval_types::RangeId;

use super::locks::{Access, Claim, HolderId, Rank};
use crate::chain::context::Context;
use crate::chain::execution::Executor;
use crate::chain::execution::execute::{Blocked, Invocation, Operation, require};
use crate::chain::execution::request::{PendingRequest, RequestKind};
use keyval_replication::Replication;

impl Executor {
    /// Whether a cross-range transaction has locked anything in a range.
    #[inline(always)]
    pub(in crate::chain::execution) fn has_locks(&self, range: RangeId) -> bool {
        !self.locks.is_idle() && self.locks.has_any_in(range)
    }

    /// Whether a cross-range transaction has locked a key, so that expiry and eviction must skip it (guard T12).
    pub(in crate::chain::execution) fn is_locked(&self, range: RangeId, key: &[u8]) -> bool {
        self.locks.is_locked(range, key)
    }

    /// The prepared transactions that have a share in one of the selected ranges. Only for a head.
    pub fn prepared_in(&self, is_selected: impl Fn(RangeId) -> bool) -> impl Iterator<Item = AttemptId> {
        let intents = self.locks.intents.iter();
        intents.filter(move |(_, ranges)| ranges.iter().any(|range| is_selected(*range))).map(|(attempt, _)| attempt)
    }

    /// Whether a transaction still has an intent in this shard. Only for a head.
    pub fn is_prepared(&self, attempt: AttemptId) -> bool {
        self.locks.intents.find(attempt, |_| true).is_some()
    }

    /// Claims what a command that is confined to its home needs before it runs.
    #[inline(always)]
    pub(in crate::chain::execution) fn check_locks(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        if self.locks.is_idle() { Ok(()) } else { self.claim_before(replication, invocation, ctx) }
    }

    #[inline(never)]
    fn claim_before(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        let range = invocation.range;
        self.locks.intents.refresh(&self.ranges, ctx.instant());
        let claim = match invocation.operation {
            _ if invocation.spans_shard || invocation.is_cascaded() => None,
            Operation::Other(pending) if is_snapshot_point(pending, ctx) => {
                self.claim_keys(replication, Claim::of(range, [None], Access::Read), invocation, ctx)?;
                return require(!self.locks.intents.has_share_in(range));
            }
            _ if !self.locks.has_any_in(range) => None,
            Operation::Data(..) if invocation.is_compound() && !self.locks.intents.has_locks_in(range) => None,
            Operation::Data(call, _) => Some(claim_of_call(range, call, invocation.writes)),
            Operation::Other(pending) => self.claim_of_request(pending, ctx),
            Operation::Participant => None,
        };
        claim.map_or(Ok(()), |claim| self.claim_keys(replication, claim, invocation, ctx))
    }

    /// None if the request depends on no key that can be locked now.
    fn claim_of_request(&self, pending: &PendingRequest, ctx: &Context) -> Option<Claim> {
        let range = pending.request.range();
        let RangeRequest { ref words, write, .. } = pending.request;
        Some(match pending.kind {
            RequestKind::Blocking(_, BlockingStep::Attempt(_) | BlockingStep::Join | BlockingStep::JoinFor(_)) => {
                claim_of_call(range, Call::new(Args(&arg_list(words)))?, write)
            }
            RequestKind::Watch => Claim::of(range, words[1..].iter().map(|key| Some(&key[..])), Access::Read),
            // A copy must have every acknowledged transaction, and its reader cannot see the intents
            // that other ranges store. So it first waits for those that exist when it is asked for.
            RequestKind::Follow if words.len() == 3 => match &pending.conflict {
                Some(earlier) => earlier.claim.clone(),
                None => self.claim_of_prepared(range, |_| true),
            },
            // A listing waits for the intents on keys that must leave (guard K4). It waits only once,
            // so that a stream of moves cannot starve it: a later intent was prepared under the
            // listing's table, and creates no such key.
            RequestKind::Listing { .. }
                if pending.conflict.is_none() && !self.ranges[range].is_stale(pending, ctx.shared) =>
            {
                self.claim_of_prepared(range, |key| ctx.shared.groups.is_departing(key, range))
            }
            _ => return None,
        })
    }

    /// A read of the keys of a range that intents have locked, among those that `is_selected` accepts.
    fn claim_of_prepared(&self, range: RangeId, is_selected: impl Fn(&[u8]) -> bool) -> Claim {
        let mut claim = Claim::new(Access::Read);
        for (attempt, ranges) in self.locks.intents.iter().filter(|(_, ranges)| ranges.contains(&range)) {
            let record = StoredIntent::upgrade(self.intent_record(HolderId { attempt, range: ranges[0] }));
            let Some(intent) = StoredIntent::parse(ranges[0], &record) else {
                return Claim::of(range, [None], Access::Read);
            };
            let keys = intent.shares.iter().filter(|share| share.range == range).flat_map(|share| share.locked());
            keys.filter(|key| key.is_none_or(&is_selected)).for_each(|key| claim.add(range, key));
        }
        claim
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
        if was_claimed || self.locks.is_idle() || matches!(invocation.operation, Operation::Participant) {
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
        let is_free = self.locks.is_free(&claim);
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
        self.locks.acquire(claim, rank, ctx)?;
        self.locks.forget_rank(pending.queue());
        Ok(())
    }
}

/// A backup takes `MESH STAMPS` of a paused mesh as its snapshot point. That must not split a
/// transaction, so the request waits for all prepared ones (guard T13).
fn is_snapshot_point(pending: &PendingRequest, ctx: &Context) -> bool {
    matches!(pending.kind, RequestKind::Stamps) && ctx.shared.env.mesh.paused().is_some()
}

/// A script or an `EXEC` only reads at first. As a write it would wait for every older attempt, and
/// the two kinds would take turns in the range one by one.
fn claim_of_call(range: RangeId, call: Call<'_>, writes: bool) -> Claim {
    let is_compound = call.command.work.is_compound;
    let names_keys = call.command.is_keyed() && !is_compound && !call.command.reads_unnamed_keys();
    let access = if writes && !is_compound { Access::Write } else { Access::Read };
    if names_keys { Claim::of(range, call.keys().map(Some), access) } else { Claim::of(range, [None], access) }
}
