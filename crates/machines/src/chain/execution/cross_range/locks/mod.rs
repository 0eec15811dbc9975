//! The transaction locks of one range, and the rules for resolving conflicts.
//!
//! Conflicts are settled by *wound-wait* (Rosenkrantz, Stearns and Lewis, 1978). A request waits for *intents* (prepared
//! transactions) and for older *attempts* (tries of a transaction), and takes the locks of younger ones away. A request that waits
//! also reserves its keys against younger attempts.
//!
//! - Every wait is for something older, or for an intent, which waits for no lock. So there is no deadlock.
//! - A restart keeps its age, so every transaction becomes the oldest in time.
//! - A read waits only for intents, because a transaction without one in this range has not committed.
//! - The cost of a request depends on its own keys, and not on how many others hold locks or wait.
//!
//! `claims` says what a request needs. `holders` and `intents` know who has each key, and `lines` who is next for it. `waiters` keeps
//! the waiting requests in the order of their sessions, and `waiting` retries them and times them out.

mod claims;
mod holders;
mod intents;
mod lines;
mod waiters;
mod waiting;

use std::collections::BTreeSet;

use keyval_engine::commands::cross_range::Draft;
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::cross_range::{AttemptId, LockSet, LockToken};
use keyval_types::{Epoch, Incarnation, Instant, NodeId, RangeId};

pub(super) use claims::{Access, Claim, Rank};
use claims::{Blocked, Obstacle, key_set};
use holders::Holders;
pub(super) use holders::LockHolder;
use intents::{Intents, has_intent, has_intent_on, locked_by_intents};
use lines::Lines;
use waiters::{KeptRanks, WaiterNumber, Waiters};

use super::overdue::Audit;
use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Invocation, Operation};
use crate::chain::execution::queue::PendingRequest;
use crate::chain::execution::request::RequestKind;
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;

/// The logical clock and counters for cross-range transactions, which all ranges of a store share.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransactionCounters {
    /// A logical clock: the latest transaction start time (`priority`) that this store has seen.
    pub(super) clock: u64,
    /// The last serial number issued for a `LockToken` or a `Rank`.
    serial: u64,
    /// How many commands outside cross-range transactions have waited for a lock.
    pub waits: u64,
    /// How often a request has been checked against the locks, on arrival or while it waited.
    pub lock_operations: u64,
    /// How many requests of coordinators the store's heads have received.
    pub requests: u64,
    /// How many replicated writes the batches among those requests have made.
    pub writes: u64,
}

/// The locks of one range and the requests that wait for them. It allocates only while the range takes part in transactions.
#[derive(Clone, Debug, Default)]
pub(in crate::chain::execution) struct Locks(Option<Box<LockTable>>);

#[derive(Clone, Debug, Default)]
struct LockTable {
    holders: Holders,
    intents: Intents,
    lines: Lines,
    waiters: Waiters,
    kept_ranks: KeptRanks,
    /// The waiting requests of attempts that have ended.
    cancelled: BTreeSet<WaiterNumber>,
    /// Set if a lock has just blocked the running request.
    refused: Option<Blocked>,
    /// The original age of the running request, if it is being retried after waiting for a lock.
    retrying: Option<Rank>,
    /// The lock operations that are not in the store's counter yet.
    operations: u64,
    /// Periodically looks for prepared transactions and commit records that their coordinator has abandoned.
    audit: Audit,
}

impl TransactionCounters {
    pub(super) fn next_token(&mut self, epoch: Epoch) -> LockToken {
        self.serial += 1;
        LockToken { epoch, serial: self.serial }
    }
}

/// Whether the dictionary lists this incarnation of a node, and neither as suspect nor as dead.
fn is_serving(node: NodeId, incarnation: Incarnation, ctx: &Context) -> bool {
    let member = ctx.shared.mesh.dictionary().and_then(|dictionary| dictionary.member(node));
    member.is_some_and(|member| member.node.incarnation == incarnation && member.serves())
}

/// Whether the coordinator of an attempt is up, according to the dictionary.
pub(super) fn is_up(id: AttemptId, ctx: &Context) -> bool {
    is_serving(id.node, id.incarnation, ctx)
}

fn meets_intent(obstacle: &Obstacle, access: Access, keyspace: &Keyspace) -> bool {
    has_intent(keyspace, obstacle) && !(access == Access::Read && planted::is(Bug::IntentIgnored))
}

/// Whether a request conflicts with the locks of attempts that have not prepared.
fn meets_holders(access: Access) -> bool {
    !(access == Access::Read || access == Access::Write && planted::is(Bug::LockIgnored))
}

impl LockTable {
    /// Whether a request has to wait for this obstacle (guards T1, T2 and T5).
    fn blocks(&self, obstacle: &Obstacle, access: Access, rank: Rank, keyspace: &Keyspace) -> bool {
        meets_intent(obstacle, access, keyspace)
            || meets_holders(access) && self.holders.has_older(obstacle, rank)
            || access.attempt().is_some() && self.lines.has_older(obstacle, rank)
    }

    /// Something that a request has to wait for.
    fn obstacle(&self, claim: &Claim, rank: Rank, keyspace: &Keyspace) -> Option<Obstacle> {
        claim.obstacles().find(|obstacle| self.blocks(obstacle, claim.access, rank, keyspace))
    }

    /// The attempts that must lose their locks for a request that does not have to wait.
    fn victims(&self, claim: &Claim) -> impl Iterator<Item = AttemptId> {
        let holders = meets_holders(claim.access).then(|| self.holders.overlapping(&claim.keys));
        holders.into_iter().flatten().filter(|id| claim.access != Access::Lock(*id))
    }

    fn release(&mut self, id: AttemptId) {
        self.holders.remove(id, &mut self.lines);
        self.intents.note_ending(id);
        self.cancelled.extend(self.lines.of_attempt(id));
        // The requests that need the whole range may wait for an intent that is not indexed.
        self.lines.wake(&Obstacle::Any);
    }

    /// Releases the locks of an attempt whose holder was taken and not put back, unless its commands are still running.
    fn release_unreturned(&mut self, running: Option<AttemptId>) {
        if let Some(id) = self.holders.running().filter(|id| Some(*id) != running) {
            self.release(id);
        }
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

    /// The uncommitted changes of the attempts that hold locks, except one whose commands are running.
    pub(in crate::chain::execution) fn drafts(&self) -> impl Iterator<Item = &Draft> {
        self.0.iter().flat_map(|table| table.holders.drafts())
    }

    /// Drops all in-memory locks, because this node's tenure as the head has ended (guard T3), or the key groups have changed
    /// (guard K3).
    pub fn release_all(&mut self) {
        if let Some(table) = &mut self.0 {
            (table.holders, table.intents) = Default::default();
            table.lines.wake_all();
        }
    }

    fn table(&mut self) -> &mut LockTable {
        self.0.get_or_insert_default()
    }

    /// A transaction attempt's locks, if it has held them without interruption since it got `token`.
    pub(super) fn holder(&self, id: AttemptId, token: LockToken) -> Option<&LockHolder> {
        self.0.as_ref()?.holders.get(id).filter(|holder| holder.token == token)
    }

    /// Whether a transaction attempt holds locks that have not lapsed: their lease runs, or their coordinator was up at the last check.
    pub(super) fn is_leased(&self, id: AttemptId, now: Instant) -> bool {
        let Some(table) = &self.0 else { return false };
        table.holders.get(id).is_some_and(|holder| now < holder.lease_until || table.holders.is_live(id))
    }

    /// Takes a transaction attempt's holder out of the table while its commands run. The attempt loses its locks unless
    /// [`Locks::insert_holder`] puts the holder back.
    pub(super) fn take_holder(&mut self, id: AttemptId) -> Option<LockHolder> {
        let table = self.table();
        table.release_unreturned(Some(id));
        table.holders.take(id)
    }

    /// Stores the holder of an attempt, whose draft has locked exactly the keys that [`Locks::acquire`] has returned.
    pub(super) fn insert_holder(&mut self, id: AttemptId, holder: LockHolder) {
        self.table().holders.put_back(id, holder);
    }

    /// Drops an attempt's locks and its waiting request. A request that removes the attempt's intent must call this too.
    pub(super) fn release(&mut self, id: AttemptId) {
        if let Some(table) = &mut self.0 {
            table.release(id);
        }
    }

    /// Extends the lease on a transaction attempt's locks. Returns false if the attempt has no locks here.
    pub(super) fn renew(&mut self, id: AttemptId, since: Instant, ctx: &Context) -> bool {
        self.0.as_mut().is_some_and(|table| table.holders.renew(id, LockHolder::lease(since, ctx)))
    }

    /// Frees the claimed keys by dropping the locks of younger or lapsed transactions, locks them if the request is an attempt's, and
    /// returns them. None if the request has to wait (guards T1 and T2).
    pub(super) fn acquire(&mut self, claim: Claim, rank: Rank, keyspace: &Keyspace, now: Instant) -> Option<LockSet> {
        let table = self.table();
        table.operations += 1;
        table.release_unreturned(claim.access.attempt());
        if let Some(obstacle) = table.obstacle(&claim, rank, keyspace) {
            table.intents.index(&obstacle, keyspace, now);
            table.refused = Some(Blocked { rank, claim, obstacle });
            return None;
        }
        let victims: BTreeSet<_> = table.victims(&claim).collect();
        victims.into_iter().for_each(|id| table.release(id));
        if let Access::Lock(id) = claim.access {
            table.holders.grant(id, rank, &claim.keys);
        }
        Some(claim.keys)
    }

    /// Whether a key has a lock or an intent, or a request that waits for one (guard T18).
    pub(super) fn is_contended(&self, key: &[u8], keyspace: &Keyspace) -> bool {
        let is_claimed = |table: &LockTable| table.holders.has_locked(key) || table.lines.has_reserved(key);
        (self.0.as_deref().is_some_and(is_claimed) || has_intent_on(keyspace, key))
            && !planted::is(Bug::PrepareOverLock)
    }

    /// Whether a command can run without waiting and without taking any locks away.
    fn is_free(&self, claim: &Claim, keyspace: &Keyspace) -> bool {
        !claim.obstacles().any(|obstacle| meets_intent(&obstacle, claim.access, keyspace))
            && self.0.as_ref().is_none_or(|table| table.victims(claim).next().is_none())
    }

    /// The original age of the running request, if it is being retried after waiting for a lock.
    pub(super) fn retrying(&self) -> Option<Rank> {
        self.0.as_ref()?.retrying
    }

    /// Reports abandoned transaction records, and frees the lock table if it is empty. Returns the next deadline.
    fn finish_step(
        &mut self,
        range: RangeId,
        keyspace: &Keyspace,
        is_head: bool,
        ctx: &mut Context,
    ) -> Option<Instant> {
        let table = self.table();
        ctx.shared.transactions.lock_operations += std::mem::take(&mut table.operations);
        let audit = table.audit.run(range, keyspace, is_head, ctx);
        let waiter = table.waiters.next_deadline().map(|(at, _)| at);
        let kept_rank = table.kept_ranks.expire(ctx.instant());
        let next = [audit, waiter, kept_rank, table.holders.deadline()].into_iter().flatten().min();
        if next.is_none() && table.holders.is_empty() && table.waiters.is_empty() {
            self.0 = None;
        }
        next
    }
}

impl Execution {
    /// Whether this range has locks or records of cross-range transactions, so that commands must check for conflicts.
    #[inline(always)]
    pub(in crate::chain::execution) fn has_transactions(&self) -> bool {
        self.locks.is_active() || self.keyspace.ledger_count() > 0
    }

    /// How many transaction attempts hold locks in this range.
    pub fn lock_holders(&self) -> usize {
        self.locks.holder_count()
    }

    /// Whether a cross-range transaction has locked a key, so that expiry and eviction must skip it (guard T12).
    pub(in crate::chain::execution) fn is_locked(&self, key: &[u8]) -> bool {
        self.locks.0.as_ref().is_some_and(|table| table.holders.has_locked(key)) || has_intent_on(&self.keyspace, key)
    }

    /// Whether a cross-range transaction has a lock or an intent in this range.
    #[inline]
    pub(in crate::chain::execution) fn is_any_key_locked(&self) -> bool {
        self.has_transactions() && (self.locks.holder_count() > 0 || self.keyspace.has_ledger(Ledger::Intents))
    }

    /// Whether a prepared transaction has a key, so that not even a read may use it (guard T5).
    #[inline]
    pub(in crate::chain::execution) fn has_intent_on(&self, key: &[u8]) -> bool {
        self.keyspace.ledger_count() > 0 && has_intent_on(&self.keyspace, key) && !planted::is(Bug::IntentIgnored)
    }

    /// Whether the locks let a command that is not part of a cross-range transaction run now (guard T5).
    #[inline(never)]
    pub(in crate::chain::execution) fn passes_locks(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> bool {
        // A script or an `EXEC` may read locked keys like any read. The keys that it changes are checked once it has run.
        if (self.locks.holder_count() == 0 || invocation.is_compound()) && !self.keyspace.has_ledger(Ledger::Intents) {
            return true;
        }
        let claim = match invocation.operation {
            Operation::Data(call, _) => Some(Claim::of_call(call, invocation.writes)),
            Operation::Other(pending) if matches!(pending.kind, RequestKind::Listing { .. }) => {
                self.listing_claim(pending, ctx)
            }
            Operation::Other(pending) => Claim::of_request(pending, ctx),
            Operation::Participant => None,
        };
        claim.is_none_or(|claim| self.admits(replication, claim, invocation, ctx))
    }

    /// The intents on keys that must leave this range, for which a listing waits (guard K4). It waits only once, so that a stream of
    /// moves cannot starve it: a later intent was prepared under the listing's table, and creates no such key.
    fn listing_claim(&self, pending: &PendingRequest, ctx: &Context) -> Option<Claim> {
        let is_departing = |key: &[u8]| ctx.shared.groups.is_departing(key, self.range);
        let waits = self.locks.retrying().is_none() && !self.fence().is_stale(pending, ctx.shared);
        waits.then(|| Claim { keys: locked_by_intents(&self.keyspace, is_departing), access: Access::Read })
    }

    /// Whether the locks allow the changes that could not be foreseen: those of a script or an `EXEC` (guard T5), and the deletion of
    /// the expired keys that a read has found (guard T12).
    #[inline(never)]
    pub(in crate::chain::execution) fn may_change(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> bool {
        let is_checked = invocation.writes && (!invocation.is_compound() || self.locks.holder_count() == 0);
        if is_checked || matches!(invocation.operation, Operation::Participant) {
            return true;
        }
        let changes = ctx.shared.change_log().changes().filter(|change| !change.is_element());
        // A flush has no key.
        let keys = changes.map(ChangeRef::key).collect::<Option<Vec<_>>>();
        let keys = keys.map_or(LockSet::All, |keys| key_set(keys.into_iter()));
        self.admits(replication, Claim { keys, access: Access::Write }, invocation, ctx)
    }

    /// Whether a long script may borrow the keyspace. It waits for the lock holders, whose requests could not be served meanwhile.
    #[cold]
    pub(in crate::chain::execution) fn may_lend(
        &mut self,
        replication: &Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> bool {
        self.admits(replication, Claim { keys: LockSet::All, access: Access::Write }, invocation, ctx)
    }

    fn admits(
        &mut self,
        replication: &Replication,
        claim: Claim,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> bool {
        let is_free = self.locks.is_free(&claim, &self.keyspace);
        if is_free || invocation.is_direct() || !replication.is_head() {
            ctx.shared.transactions.lock_operations += 1;
            return is_free;
        }
        let (session, table) = (invocation.requester(), self.locks.table());
        let rank = table.retrying.or_else(|| table.kept_ranks.get(session?));
        let rank = rank.unwrap_or_else(|| Rank::of_command(&mut ctx.shared.transactions));
        let is_admitted = self.locks.acquire(claim, rank, &self.keyspace, ctx.instant()).is_some();
        if let Some(session) = session.filter(|_| is_admitted) {
            self.locks.table().kept_ranks.remove(session);
        }
        is_admitted
    }

    /// Checks leases, retries the requests that wait for locks, and reports abandoned transactions. Returns the next deadline.
    pub(in crate::chain::execution) fn settle_transactions(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        ctx: &mut Context,
    ) -> Option<Instant> {
        let table = self.locks.table();
        table.release_unreturned(None);
        table.holders.check_leases(&mut table.lines, ctx);
        self.retry_waiters(replication, siblings, ctx);
        let is_head = replication.is_head();
        self.locks.finish_step(self.range, &self.keyspace, is_head, ctx)
    }
}
