//! The transaction locks of one range, and the rules for resolving conflicts.
//!
//! Conflicts are settled by *wound-wait* (Rosenkrantz, Stearns and Lewis, 1978). A request waits for intents and for older attempts, and
//! takes the locks of younger ones away. A request that waits also reserves its keys against younger attempts.
//!
//! - Every wait is for something older, or for an intent, which waits for no lock. So there is no deadlock.
//! - A restart keeps its age, so every transaction becomes the oldest in time.
//! - A read waits only for intents, because a transaction without one in this range has not committed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::commands::blocking::BlockingRequest;
use keyval_engine::commands::cross_range::Draft;
use keyval_engine::commands::transaction::WatchRequest;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Request;
use keyval_messages::cross_range::{AttemptId, LockSet, LockToken};
use keyval_types::{Instant, NodeId};

use super::overdue::Audit;
use super::waiting::Waiters;
use crate::chain::{Context, Invocation, Operation, RangeReplica};

/// Uncontended locks are dropped this many failure timeouts after the end of their lease.
const KEPT_TIMEOUTS: u32 = 3;

/// What the ranges of a store share for transactions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransactionCounters {
    /// The highest priority value seen.
    pub(super) clock: u64,
    /// The last serial number of a token or a rank.
    serial: u64,
    /// How many commands outside cross-range transactions have waited for a lock.
    pub waits: u64,
}

/// The state of a head whose range takes part in transactions.
#[derive(Clone, Debug, Default)]
pub(in crate::chain) struct Locks {
    /// The attempts that hold locks.
    pub(super) holders: BTreeMap<AttemptId, LockHolder>,
    /// The requests that wait for locks or intents.
    pub(super) waiters: Waiters,
    /// The keys that each waiting request needs, oldest request first.
    pub(super) claims: BTreeMap<Rank, Claim>,
    /// The rank and claim of the running request, if a lock has blocked it.
    pub(super) refused: Option<(Rank, Claim)>,
    /// The rank of the request that is running, if it has waited.
    pub(super) retrying: Option<Rank>,
    /// The search for abandoned intents and decisions.
    pub(super) audit: Audit,
}

/// An attempt with locks in the range.
#[derive(Clone, Debug)]
pub(super) struct LockHolder {
    rank: Rank,
    pub token: LockToken,
    /// After this instant any request may take the locks away.
    pub lease_until: Instant,
    /// The time at which the attempt's steps run.
    pub wall_ms: u64,
    pub draft: Draft,
}

/// The age of a request. The lower rank is older.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    priority: u64,
    node: NodeId,
    worker: u64,
    /// A later attempt of a transaction outranks its earlier ones.
    attempt: Reverse<u64>,
}

/// The keys that a request needs.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub keys: LockSet,
    pub access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    /// The attempt wants to lock the keys.
    Lock(AttemptId),
}

impl Rank {
    pub fn of_attempt(id: AttemptId, priority: u64) -> Self {
        Self { priority, node: id.node, worker: id.worker, attempt: Reverse(id.serial) }
    }

    /// For any other command: younger than every attempt so far, and older than those that start after hearing from this store.
    fn of_command(counters: &mut TransactionCounters) -> Self {
        counters.serial += 1;
        Self { priority: counters.clock, node: NodeId(u64::MAX), worker: counters.serial, attempt: Reverse(0) }
    }
}

impl LockHolder {
    pub fn new(rank: Rank, token: LockToken, wall_ms: u64) -> Self {
        Self { rank, token, lease_until: Instant(0), wall_ms, draft: Draft::default() }
    }

    /// T11: the end of the lease for a request that arrived at `since`. One that has waited long gets only the time for a renewal, so
    /// that the queued requests of a dead coordinator do not hold a key for a whole lease each.
    pub fn lease(since: Instant, ctx: &Context) -> Instant {
        let timing = &ctx.shared.timing;
        (since + timing.failure_timeout).max(ctx.instant() + 3 * timing.beat())
    }

    fn dropped_at(&self, ctx: &Context) -> Instant {
        self.lease_until + KEPT_TIMEOUTS * ctx.shared.timing.failure_timeout
    }
}

impl Claim {
    fn of_call(call: Call<'_>, writes: bool) -> Self {
        let names_keys =
            call.command.is_keyed() && !call.command.work.is_compound && !call.command.reads_unnamed_keys();
        let keys = if names_keys { key_set(call.keys()) } else { LockSet::All };
        Self { keys, access: if writes { Access::Write } else { Access::Read } }
    }

    /// None for a request that does not depend on any key's value.
    fn of_request(request: &Request, ctx: &Context) -> Option<Self> {
        let args = arg_list(&request.words);
        let args = Args(&args);
        match (BlockingRequest::parse(args), WatchRequest::parse(args)) {
            (Some((_, BlockingRequest::Attempt(_, command) | BlockingRequest::Join(command))), _) => {
                Call::new(command).map(|call| Self::of_call(call, request.write))
            }
            (_, Some(WatchRequest::Watch(keys))) => {
                Some(Self { keys: key_set(keys.iter().copied()), access: Access::Read })
            }
            // T13: the stamps of a paused mesh are the cut of a backup, which must not divide a transaction.
            _ if ctx.shared.paused.is_some() && args.is(0, "mesh") && args.is(1, "stamps") => {
                Some(Self { keys: LockSet::All, access: Access::Read })
            }
            _ => None,
        }
    }

    fn overlaps(&self, other: &LockSet) -> bool {
        match (&self.keys, other) {
            (LockSet::Keys(own), LockSet::Keys(other)) => !own.is_disjoint(other),
            (LockSet::Keys(keys), LockSet::All) | (LockSet::All, LockSet::Keys(keys)) => !keys.is_empty(),
            (LockSet::All, LockSet::All) => true,
        }
    }
}

fn key_set<'k>(keys: impl Iterator<Item = &'k [u8]>) -> LockSet {
    LockSet::Keys(keys.map(Bytes::copy_from_slice).collect())
}

/// The name of a whole range's record in [`Ledger::Locks`].
const ALL_KEYS: &[u8] = b"";

fn lock_name(key: &[u8]) -> Vec<u8> {
    [b"k", key].concat()
}

/// The names of an intent's records in [`Ledger::Locks`].
pub(super) fn lock_names(locks: &LockSet) -> impl Iterator<Item = Vec<u8>> {
    let keys = if let LockSet::Keys(keys) = locks { Some(keys) } else { None };
    keys.into_iter().flatten().map(|key| lock_name(key)).chain(keys.is_none().then(|| ALL_KEYS.to_vec()))
}

impl Locks {
    pub(super) fn holder(&self, id: AttemptId, token: LockToken) -> Option<&LockHolder> {
        self.holders.get(&id).filter(|holder| holder.token == token)
    }

    pub(super) fn is_retrying(&self) -> bool {
        self.retrying.is_some()
    }
}

impl RangeReplica {
    /// Whether a command may meet a lock or an intent.
    #[inline(always)]
    pub(in crate::chain) fn has_transactions(&self) -> bool {
        self.locks.is_some() || self.keyspace.ledger_count() > 0
    }

    /// How many attempts hold locks here.
    pub fn lock_holders(&self) -> usize {
        self.locks.as_ref().map_or(0, |locks| locks.holders.len())
    }

    /// T12: whether expiry and eviction must leave a key alone.
    pub(in crate::chain) fn is_locked(&self, key: &[u8]) -> bool {
        let is_held = |locks: &Locks| locks.holders.values().any(|holder| holder.draft.has_locked(key));
        self.has_transactions() && (self.has_intent_on(key) || self.locks.as_deref().is_some_and(is_held))
    }

    fn has_intent_on(&self, key: &[u8]) -> bool {
        let has = |name| self.keyspace.ledger_get(Ledger::Locks, name).is_some();
        has(ALL_KEYS) || has(&lock_name(key))
    }

    pub(super) fn holder(&self, id: AttemptId, token: LockToken) -> Option<&LockHolder> {
        self.locks.as_ref()?.holder(id, token)
    }

    pub(super) fn release_locks(&mut self, id: AttemptId) {
        if let Some(locks) = &mut self.locks {
            locks.holders.remove(&id);
        }
    }

    /// Returns false if the attempt has no locks here.
    pub(super) fn renew_locks(&mut self, id: AttemptId, since: Instant, ctx: &Context) -> bool {
        let Some(holder) = self.locks.as_mut().and_then(|locks| locks.holders.get_mut(&id)) else { return false };
        holder.lease_until = holder.lease_until.max(LockHolder::lease(since, ctx));
        true
    }

    pub(super) fn next_lock_token(&self, ctx: &mut Context) -> LockToken {
        ctx.shared.transactions.serial += 1;
        LockToken { epoch: self.epoch, serial: ctx.shared.transactions.serial }
    }

    /// T5: whether a command that is no part of a cross-range transaction may run now.
    #[inline(never)]
    pub(in crate::chain) fn passes_locks(&mut self, invocation: &Invocation<'_>, ctx: &mut Context) -> bool {
        if self.locks.as_ref().is_none_or(|locks| locks.holders.is_empty())
            && !self.keyspace.has_ledger(Ledger::Intents)
        {
            return true;
        }
        let claim = match invocation.operation {
            Operation::Data(call, _) => Some(Claim::of_call(call, invocation.writes)),
            Operation::Other(request) => Claim::of_request(request, ctx),
            Operation::Participant => None,
        };
        claim.is_none_or(|claim| self.admits(claim, invocation, ctx))
    }

    /// T12: whether a read that has run may commit the deletion of the expired keys that it found.
    #[inline(never)]
    pub(in crate::chain) fn may_expire(&mut self, invocation: &Invocation<'_>, ctx: &mut Context) -> bool {
        if invocation.writes || matches!(invocation.operation, Operation::Participant) {
            return true;
        }
        let changes = ctx.shared.change_log().changes().filter(|change| !change.is_element());
        let claim = Claim { keys: key_set(changes.filter_map(ChangeRef::key)), access: Access::Write };
        self.admits(claim, invocation, ctx)
    }

    fn admits(&mut self, claim: Claim, invocation: &Invocation<'_>, ctx: &mut Context) -> bool {
        let retrying = self.locks.as_ref().and_then(|locks| locks.retrying);
        let rank = retrying.unwrap_or_else(|| Rank::of_command(&mut ctx.shared.transactions));
        if invocation.is_direct || !self.is_head() {
            return self.victims(&claim, rank, ctx.instant()).is_some_and(|victims| victims.is_empty());
        }
        self.acquire(claim, rank, ctx).is_some()
    }

    /// T1, T2: takes the claimed keys from younger attempts, and returns them. None if the request has to wait.
    pub(super) fn acquire(&mut self, claim: Claim, rank: Rank, ctx: &Context) -> Option<LockSet> {
        let Some(victims) = self.victims(&claim, rank, ctx.instant()) else {
            self.locks.get_or_insert_default().refused = Some((rank, claim));
            return None;
        };
        victims.into_iter().for_each(|id| self.release_locks(id));
        Some(claim.keys)
    }

    /// The attempts that must lose their locks for a claim. None if the claim has to wait.
    pub(super) fn victims(&self, claim: &Claim, rank: Rank, now: Instant) -> Option<Vec<AttemptId>> {
        let meets_intent = self.keyspace.has_ledger(Ledger::Intents)
            && match &claim.keys {
                LockSet::Keys(keys) => keys.iter().any(|key| self.has_intent_on(key)),
                LockSet::All => true,
            };
        if meets_intent && !(claim.access == Access::Read && planted::is(Bug::IntentIgnored)) {
            return None;
        }
        let passes = claim.access == Access::Read || claim.access == Access::Write && planted::is(Bug::LockIgnored);
        let Some(locks) = self.locks.as_ref().filter(|_| !passes) else { return Some(Vec::new()) };
        let mut victims = Vec::new();
        for (id, holder) in &locks.holders {
            if claim.access == Access::Lock(*id) || !holder.draft.overlaps(&claim.keys) {
                continue;
            }
            if holder.rank < rank && now < holder.lease_until {
                return None;
            }
            victims.push(*id);
        }
        let is_reserved = || locks.claims.range(..rank).any(|(_, older)| older.overlaps(&claim.keys));
        (claim.access == Access::Write || !is_reserved()).then_some(victims)
    }

    /// T3: drops all locks, because this node's tenure as the head has ended.
    pub(in crate::chain) fn forget_locks(&mut self) {
        if let Some(locks) = &mut self.locks {
            locks.holders.clear();
        }
    }

    /// Does what has become possible or due for transactions. Returns when to do so again.
    pub(in crate::chain) fn settle_transactions(&mut self, ctx: &mut Context) -> Option<Instant> {
        let now = ctx.instant();
        let locks = self.locks.get_or_insert_default();
        locks.holders.retain(|_, holder| now < holder.dropped_at(ctx));
        self.retry_waiters(ctx);
        let audit = self.audit(ctx);
        let locks =
            self.locks.take().filter(|it| !it.holders.is_empty() || !it.waiters.is_empty() || audit.is_some())?;
        let is_wanted = !locks.waiters.is_empty();
        let end = |holder: &LockHolder| match is_wanted && now < holder.lease_until {
            true => holder.lease_until,
            false => holder.dropped_at(ctx),
        };
        let next = locks.holders.values().map(end).chain(audit).chain(locks.waiters.deadline(ctx)).min();
        self.locks = Some(locks);
        next
    }
}
