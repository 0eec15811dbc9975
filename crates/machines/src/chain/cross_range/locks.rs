//! The transaction locks of one range, and the rules for resolving conflicts.
//!
//! Conflicts are settled by *wound-wait* (Rosenkrantz, Stearns and Lewis, 1978). A request waits for *intents* (prepared
//! transactions) and for older *attempts* (tries of a transaction), and takes the locks of younger ones away. A request that waits
//! also reserves its keys against younger attempts.
//!
//! - Every wait is for something older, or for an intent, which waits for no lock. So there is no deadlock.
//! - A restart keeps its age, so every transaction becomes the oldest in time.
//! - A read waits only for intents, because a transaction without one in this range has not committed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use keyval_engine::commands::blocking::BlockingRequest;
use keyval_engine::commands::cross_range::Draft;
use keyval_engine::commands::transaction::WatchRequest;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Request;
use keyval_messages::cross_range::{AttemptId, LockSet, LockToken};
use keyval_types::{Epoch, Instant, NodeId, RangeId};

use super::overdue::Audit;
use super::waiting::{Waiter, Waiters};
use crate::chain::{Context, Invocation, Operation, PendingRequest, RangeReplica};

/// Locks that no other request wants are dropped this many failure timeouts after their lease has expired.
const KEPT_TIMEOUTS: u32 = 3;

/// The logical clock and counters for cross-range transactions, which all ranges of a store share.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransactionCounters {
    /// A logical clock: the latest transaction start time (`priority`) that this store has seen.
    pub(super) clock: u64,
    /// The last serial number issued for a `LockToken` or a `Rank`.
    serial: u64,
    /// How many commands outside cross-range transactions have waited for a lock.
    pub waits: u64,
}

/// The locks of one range and the requests that wait for them. It allocates only while the range takes part in transactions.
#[derive(Clone, Debug, Default)]
pub(in crate::chain) struct Locks(Option<Box<LockTable>>);

#[derive(Clone, Debug, Default)]
struct LockTable {
    /// The transaction attempts that hold locks, each with its uncommitted changes.
    holders: BTreeMap<AttemptId, LockHolder>,
    /// The requests that wait for keys which are locked by a running or prepared transaction.
    waiters: Waiters,
    /// The keys that each waiting request needs, oldest request first.
    claims: BTreeMap<Rank, Claim>,
    /// The age and wanted keys of the running request, if a lock has just blocked it.
    refused: Option<(Rank, Claim)>,
    /// The original age of the running request, if it is being retried after waiting for a lock.
    retrying: Option<Rank>,
    /// Periodically looks for prepared transactions and commit records that their coordinator has abandoned.
    audit: Audit,
}

/// A transaction attempt that holds locks in this range.
#[derive(Clone, Debug)]
pub(super) struct LockHolder {
    rank: Rank,
    pub token: LockToken,
    /// After this instant any request may take the locks away.
    pub lease_until: Instant,
    /// The wall-clock time, in Unix milliseconds, that all of the attempt's commands see in this range.
    pub wall_ms: u64,
    pub draft: Draft,
}

/// The age of a request. The lower rank is older.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    priority: u64,
    node: NodeId,
    worker: u64,
    /// Reversed, so that a restarted transaction can take over the locks of its own earlier attempts.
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
    /// This transaction attempt wants to lock the keys.
    Lock(AttemptId),
}

impl Rank {
    pub fn of_attempt(id: AttemptId, priority: u64) -> Self {
        Self { priority, node: id.node, worker: id.worker, attempt: Reverse(id.serial) }
    }

    /// The rank of a command outside cross-range transactions: younger than every transaction seen so far, and older than those
    /// that start after their coordinator has learnt this store's clock.
    fn of_command(counters: &mut TransactionCounters) -> Self {
        counters.serial += 1;
        Self { priority: counters.clock, node: NodeId(u64::MAX), worker: counters.serial, attempt: Reverse(0) }
    }
}

impl LockHolder {
    pub fn new(rank: Rank, token: LockToken, wall_ms: u64) -> Self {
        Self { rank, token, lease_until: Instant(0), wall_ms, draft: Draft::default() }
    }

    /// Returns the expiry time of the locks that a request takes; `since` is when it arrived (guard T11 in docs/protocol.md). A request
    /// that has waited long gets just enough time for its coordinator to renew the locks. Otherwise each queued request of a dead
    /// coordinator would hold its key for a whole failure timeout.
    pub fn lease(since: Instant, ctx: &Context) -> Instant {
        let timing = ctx.shared.mesh.timing();
        (since + timing.failure_timeout).max(ctx.instant() + 3 * timing.heartbeat_interval())
    }

    fn dropped_at(&self, ctx: &Context) -> Instant {
        self.lease_until + KEPT_TIMEOUTS * ctx.shared.mesh.timing().failure_timeout
    }
}

impl Claim {
    fn of_call(call: Call<'_>, writes: bool) -> Self {
        let names_keys =
            call.command.is_keyed() && !call.command.work.is_compound && !call.command.reads_unnamed_keys();
        let keys = if names_keys { key_set(call.keys()) } else { LockSet::All };
        Self { keys, access: if writes { Access::Write } else { Access::Read } }
    }

    /// The keys that a request other than a plain data command needs. None if it does not depend on any key's value.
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
            // A backup takes `MESH STAMPS` of a paused mesh as its snapshot point. That must not split a transaction, so the
            // request waits for all prepared ones (guard T13).
            _ if ctx.shared.mesh.paused().is_some() && args.is(0, "mesh") && args.is(1, "stamps") => {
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

/// The record name in [`Ledger::Locks`] for a lock on the whole range.
const ALL_KEYS: &[u8] = b"";

fn lock_name(key: &[u8]) -> Vec<u8> {
    [b"k", key].concat()
}

/// The record names in [`Ledger::Locks`] under which a prepared transaction's locks are stored.
pub(super) fn lock_names(locks: &LockSet) -> impl Iterator<Item = Vec<u8>> {
    let keys = if let LockSet::Keys(keys) = locks { Some(keys) } else { None };
    keys.into_iter().flatten().map(|key| lock_name(key)).chain(keys.is_none().then(|| ALL_KEYS.to_vec()))
}

fn has_intent_on(keyspace: &Keyspace, key: &[u8]) -> bool {
    let has = |name| keyspace.ledger_get(Ledger::Locks, name).is_some();
    has(ALL_KEYS) || has(&lock_name(key))
}

impl TransactionCounters {
    pub(super) fn next_token(&mut self, epoch: Epoch) -> LockToken {
        self.serial += 1;
        LockToken { epoch, serial: self.serial }
    }
}

impl Locks {
    /// Whether the range has locks, requests waiting for them, or transaction records to check, so that `settle` must be called.
    #[inline(always)]
    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// How many transaction attempts hold locks in this range.
    pub fn holder_count(&self) -> usize {
        self.0.as_ref().map_or(0, |table| table.holders.len())
    }

    /// Drops all in-memory locks, because this node is no longer the head (guard T3).
    pub fn release_all(&mut self) {
        if let Some(table) = &mut self.0 {
            table.holders.clear();
        }
    }

    fn table(&mut self) -> &mut LockTable {
        self.0.get_or_insert_default()
    }

    fn holds_key(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|table| table.holders.values().any(|holder| holder.draft.has_locked(key)))
    }

    /// A transaction attempt's locks, if it has held them without interruption since it got `token`.
    pub(super) fn holder(&self, id: AttemptId, token: LockToken) -> Option<&LockHolder> {
        self.0.as_ref()?.holders.get(&id).filter(|holder| holder.token == token)
    }

    /// Whether a transaction attempt holds locks whose lease has not expired.
    pub(super) fn is_leased(&self, id: AttemptId, now: Instant) -> bool {
        self.0.as_ref().and_then(|table| table.holders.get(&id)).is_some_and(|holder| now < holder.lease_until)
    }

    /// Takes a transaction attempt's locks out of the table while its commands run. [`Locks::insert_holder`] puts them back.
    pub(super) fn take_holder(&mut self, id: AttemptId) -> Option<LockHolder> {
        self.table().holders.remove(&id)
    }

    pub(super) fn insert_holder(&mut self, id: AttemptId, holder: LockHolder) {
        self.table().holders.insert(id, holder);
    }

    pub(super) fn release(&mut self, id: AttemptId) {
        if let Some(table) = &mut self.0 {
            table.holders.remove(&id);
        }
    }

    /// Extends the lease on a transaction attempt's locks. Returns false if the attempt has no locks here.
    pub(super) fn renew(&mut self, id: AttemptId, since: Instant, ctx: &Context) -> bool {
        let Some(holder) = self.0.as_mut().and_then(|table| table.holders.get_mut(&id)) else { return false };
        holder.lease_until = holder.lease_until.max(LockHolder::lease(since, ctx));
        true
    }

    /// Frees the claimed keys by dropping the locks of younger or expired transactions, and returns the keys. None if the request
    /// has to wait (guards T1 and T2).
    pub(super) fn acquire(&mut self, claim: Claim, rank: Rank, keyspace: &Keyspace, now: Instant) -> Option<LockSet> {
        let Some(victims) = self.victims(&claim, rank, keyspace, now) else {
            self.table().refused = Some((rank, claim));
            return None;
        };
        victims.into_iter().for_each(|id| self.release(id));
        Some(claim.keys)
    }

    /// The transaction attempts that must lose their locks so that a request gets its keys. None if the request has to wait.
    fn victims(&self, claim: &Claim, rank: Rank, keyspace: &Keyspace, now: Instant) -> Option<Vec<AttemptId>> {
        let meets_intent = keyspace.has_ledger(Ledger::Intents)
            && match &claim.keys {
                LockSet::Keys(keys) => keys.iter().any(|key| has_intent_on(keyspace, key)),
                LockSet::All => true,
            };
        if meets_intent && !(claim.access == Access::Read && planted::is(Bug::IntentIgnored)) {
            return None;
        }
        let passes = claim.access == Access::Read || claim.access == Access::Write && planted::is(Bug::LockIgnored);
        let Some(table) = self.0.as_ref().filter(|_| !passes) else { return Some(Vec::new()) };
        let mut victims = Vec::new();
        for (id, holder) in &table.holders {
            if claim.access == Access::Lock(*id) || !holder.draft.overlaps(&claim.keys) {
                continue;
            }
            if holder.rank < rank && now < holder.lease_until {
                return None;
            }
            victims.push(*id);
        }
        let is_reserved = || table.claims.range(..rank).any(|(_, older)| older.overlaps(&claim.keys));
        (claim.access == Access::Write || !is_reserved()).then_some(victims)
    }

    pub fn has_waiters(&self) -> bool {
        self.0.as_ref().is_some_and(|table| !table.waiters.is_empty())
    }

    pub(super) fn waiter_count(&self) -> usize {
        self.0.as_ref().map_or(0, |table| table.waiters.len())
    }

    /// Whether an earlier request of the same session waits here.
    #[inline]
    pub fn is_behind_waiter(&self, pending: &PendingRequest) -> bool {
        self.0.as_ref().is_some_and(|table| table.waiters.has_session(pending.session()))
    }

    /// Whether the running request was just blocked by a transaction's lock, rather than for another reason.
    #[inline]
    pub fn has_blocked_request(&self) -> bool {
        self.0.as_ref().is_some_and(|table| table.refused.is_some())
    }

    /// Queues a request that waits for a lock, or behind such a request of its session. Refuses it if the store's queues are full.
    pub fn wait(&mut self, pending: PendingRequest, ctx: &mut Context) {
        let table = self.table();
        let refused = table.refused.take();
        if !table.waiters.has_room(&pending, ctx) {
            return pending.refuse_busy(ctx);
        }
        let is_command = |(_, claim): &(Rank, Claim)| !matches!(claim.access, Access::Lock(_));
        ctx.shared.transactions.waits += u64::from(refused.as_ref().is_some_and(is_command));
        table.waiters.push(pending, refused.as_ref().map(|(rank, _)| *rank), ctx);
        table.claims.extend(refused);
    }

    /// Refuses all waiting requests, because this node is no longer the head.
    pub fn dismiss_waiters(&mut self, epoch: Epoch, ctx: &mut Context) {
        self.drain_waiters(ctx).into_iter().for_each(|pending| pending.refuse_not_head(epoch, ctx));
    }

    /// Removes all waiting requests, and their reservations of keys.
    pub(super) fn drain_waiters(&mut self, ctx: &mut Context) -> Vec<PendingRequest> {
        let Some(table) = &mut self.0 else { return Vec::new() };
        table.claims.clear();
        table.waiters.take(ctx).into_iter().map(|(pending, _)| pending).collect()
    }

    /// Removes the waiting requests for a retry. Their reservations of keys stay in force.
    pub(super) fn take_waiters(&mut self, ctx: &mut Context) -> VecDeque<Waiter> {
        self.table().waiters.take(ctx)
    }

    /// Puts back a request from [`Locks::take_waiters`] that must go on waiting.
    pub(super) fn requeue(&mut self, (pending, rank): Waiter, ctx: &mut Context) {
        self.table().waiters.push(pending, rank, ctx);
    }

    /// Whether the keys of a waiting request are still locked, so that a retry would be in vain.
    pub(super) fn is_still_blocked(&self, rank: Option<Rank>, keyspace: &Keyspace, now: Instant) -> bool {
        let claim = rank.and_then(|rank| self.0.as_ref()?.claims.get_key_value(&rank));
        claim.is_some_and(|(rank, claim)| self.victims(claim, *rank, keyspace, now).is_none())
    }

    pub(super) fn withdraw_claim(&mut self, rank: Option<Rank>) {
        if let Some((table, rank)) = self.0.as_mut().zip(rank) {
            table.claims.remove(&rank);
        }
    }

    /// The original age of the running request, if it is being retried after waiting for a lock.
    pub(super) fn retrying(&self) -> Option<Rank> {
        self.0.as_ref()?.retrying
    }

    /// Prepares to run a waiting request again, with its original age.
    pub(super) fn begin_retry(&mut self, rank: Option<Rank>) {
        self.withdraw_claim(rank);
        self.table().retrying = rank;
    }

    /// If a lock has blocked the retried request again, reserves its keys and returns its age.
    pub(super) fn finish_retry(&mut self) -> Option<Rank> {
        let table = self.table();
        table.retrying = None;
        let (rank, claim) = table.refused.take()?;
        table.claims.insert(rank, claim);
        Some(rank)
    }

    /// Drops the locks whose lease expired long ago.
    fn drop_abandoned(&mut self, ctx: &Context) {
        self.table().holders.retain(|_, holder| ctx.instant() < holder.dropped_at(ctx));
    }

    /// Reports abandoned transaction records, and frees the lock table if it is empty. Returns the next deadline.
    fn finish_step(
        &mut self,
        range: RangeId,
        keyspace: &Keyspace,
        is_head: bool,
        ctx: &mut Context,
    ) -> Option<Instant> {
        let now = ctx.instant();
        let audit = self.table().audit.run(range, keyspace, is_head, ctx);
        let table = self.0.take().filter(|it| !it.holders.is_empty() || !it.waiters.is_empty() || audit.is_some())?;
        let is_contended = !table.waiters.is_empty();
        let end = |holder: &LockHolder| match is_contended && now < holder.lease_until {
            true => holder.lease_until,
            false => holder.dropped_at(ctx),
        };
        let next = table.holders.values().map(end).chain(audit).chain(table.waiters.deadline(ctx)).min();
        self.0 = Some(table);
        next
    }
}

impl RangeReplica {
    /// Whether this range has locks or records of cross-range transactions, so that commands must check for conflicts.
    #[inline(always)]
    pub(in crate::chain) fn has_transactions(&self) -> bool {
        self.locks.is_active() || self.keyspace.ledger_count() > 0
    }

    /// How many transaction attempts hold locks in this range.
    pub fn lock_holders(&self) -> usize {
        self.locks.holder_count()
    }

    /// Whether a cross-range transaction has locked a key, so that expiry and eviction must skip it (guard T12).
    pub(in crate::chain) fn is_locked(&self, key: &[u8]) -> bool {
        self.has_transactions() && (has_intent_on(&self.keyspace, key) || self.locks.holds_key(key))
    }

    /// Whether the locks let a command that is not part of a cross-range transaction run now (guard T5).
    #[inline(never)]
    pub(in crate::chain) fn passes_locks(&mut self, invocation: &Invocation<'_>, ctx: &mut Context) -> bool {
        if self.locks.holder_count() == 0 && !self.keyspace.has_ledger(Ledger::Intents) {
            return true;
        }
        let claim = match invocation.operation {
            Operation::Data(call, _) => Some(Claim::of_call(call, invocation.writes)),
            Operation::Other(request) => Claim::of_request(request, ctx),
            Operation::Participant => None,
        };
        claim.is_none_or(|claim| self.admits(claim, invocation, ctx))
    }

    /// Whether the locks let a read delete the expired keys that it found (guard T12).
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
        let rank = self.locks.retrying().unwrap_or_else(|| Rank::of_command(&mut ctx.shared.transactions));
        if invocation.is_direct || !self.is_head() {
            let victims = self.locks.victims(&claim, rank, &self.keyspace, ctx.instant());
            return victims.is_some_and(|victims| victims.is_empty());
        }
        self.locks.acquire(claim, rank, &self.keyspace, ctx.instant()).is_some()
    }

    /// Drops expired locks, retries the requests that wait for locks, and reports abandoned transactions. Returns the next deadline.
    pub(in crate::chain) fn settle_transactions(&mut self, ctx: &mut Context) -> Option<Instant> {
        self.locks.drop_abandoned(ctx);
        self.retry_waiters(ctx);
        let is_head = self.is_head();
        self.locks.finish_step(self.range, &self.keyspace, is_head, ctx)
    }
}
