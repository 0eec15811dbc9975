//! The transaction locks of one shard, and the rules for resolving conflicts.
//!
//! Conflicts are settled by *wound-wait* (Rosenkrantz, Stearns and Lewis, 1978). A request waits for
//! *intents* (prepared transactions) and for older *attempts* (tries of a transaction), and takes the
//! locks of younger ones away. A request that waits also reserves its keys against younger attempts.
//!
//! - Every wait is for something older, or for an intent, which waits for no lock. So there is no deadlock.
//! - A restart keeps its age, so every transaction becomes the oldest in time.
//! - A read waits only for intents, because a transaction without one in this range has not committed.
//! - The cost of a request depends on its own keys, and not on how many others hold locks or wait.
//!
//! `claims` says what a request needs. `holders` and `intents` know who has each key, and `lines`
//! who is next for it. The waiting requests themselves are among the shard's held requests.

mod claims;
mod holders;
mod intents;
mod lines;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_engine::commands::cross_range::{Draft, StoredIntent};
use keyval_faults::planted::{self, Bug};
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_types::{Epoch, Incarnation, Instant, NodeId, RangeId};

pub(crate) use claims::{Access, Claim, Conflict, HolderId, Rank};
use claims::{Extent, Lock};
use holders::{Holders, LockHolder};
use intents::Intent;
pub(in crate::chain::execution) use intents::Intents;
use lines::Lines;

use crate::chain::context::Context;
use crate::chain::execution::execute::Blocked;
use crate::chain::execution::held::RequestNumber;
use crate::chain::execution::request::QueueId;
use keyval_routing::timers::Timers;

/// Keeps the checks of a blocked request apart even if `client.park` is 0.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The logical clock and counters for cross-range transactions, which all shards of a store share.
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

impl TransactionCounters {
    pub(super) fn next_token(&mut self, epoch: Epoch) -> LockToken {
        self.serial += 1;
        LockToken { epoch, serial: self.serial }
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::chain::execution) struct Locks {
    holders: Holders,
    pub intents: Intents,
    lines: Lines,
    /// The ages of commands that have stopped waiting without having run. Such a command comes back as
    /// the next one of its queue, and would starve if it were the youngest each time (guard T2).
    kept_ranks: BTreeMap<QueueId, Rank>,
    /// When each of those ranks is forgotten, because its command has not come back.
    kept_until: Timers<QueueId>,
    /// The waiting requests of attempts that have ended.
    cancelled: BTreeSet<RequestNumber>,
}

/// What ends the wait of a request. The caller must [withdraw](Locks::withdraw) it.
pub(in crate::chain::execution) enum LockEvent {
    /// No lock is known to block it.
    Free(RequestNumber),
    /// Its attempt has ended.
    Cancelled(RequestNumber),
    /// It has waited so long for a live transaction that its router must hear of it.
    StillLocked(RequestNumber),
}

/// Whether the dictionary lists this incarnation of a node, and neither as suspect nor as dead.
fn is_serving(node: NodeId, incarnation: Incarnation, ctx: &Context) -> bool {
    let member = ctx.shared.env.mesh.dictionary().and_then(|dictionary| dictionary.member(node));
    member.is_some_and(|member| member.node.incarnation == incarnation && member.serves())
}

/// Whether the coordinator of an attempt is up, according to the dictionary.
pub(super) fn is_up(id: AttemptId, ctx: &Context) -> bool {
    is_serving(id.node, id.incarnation, ctx)
}

/// Whether a request conflicts with the locks of attempts that have not prepared.
fn meets_holders(access: Access) -> bool {
    !(access == Access::Read || access == Access::Write && planted::is(Bug::LockIgnored))
}

impl Locks {
    /// How many attempts hold locks, counted once for each range.
    pub fn holder_count(&self) -> usize {
        self.holders.len()
    }

    /// Whether no transaction has a lock or an intent in the shard.
    #[inline(always)]
    pub fn is_idle(&self) -> bool {
        self.holders.len() == 0 && self.intents.is_empty()
    }

    /// Whether a transaction has locked anything in a range.
    pub fn has_any_in(&self, range: RangeId) -> bool {
        self.intents.has_locks_in(range) || self.holders.has(Lock::any_in(range))
    }

    /// Whether a transaction has locked a key.
    pub fn is_locked(&self, range: RangeId, key: &[u8]) -> bool {
        let is_held = || Lock::of(range, Some(key)).obstacles().any(|lock| self.holders.has(lock));
        self.intents.has_locked(range, key) || self.holders.len() > 0 && is_held()
    }

    /// Whether a request that waits has reserved a key, or with None the whole range.
    pub fn is_reserved(&self, range: RangeId, key: Option<&[u8]>) -> bool {
        !self.lines.is_empty() && self.lines.reserved_since(Lock::of(range, key)).is_some()
    }

    /// The uncommitted changes of the attempts that hold locks in a range.
    pub fn drafts(&self, range: RangeId) -> impl Iterator<Item = &Draft> {
        self.holders.of(Lock::any_in(range)).map(|(_, holder)| &holder.draft)
    }

    /// An attempt's locks, if it has held them without interruption since it got `token`.
    pub fn holder(&self, id: HolderId, token: LockToken) -> Option<&LockHolder> {
        self.holders.get(id).filter(|holder| holder.token == token)
    }

    /// Whether an attempt holds locks that have not lapsed.
    pub fn is_leased(&self, id: HolderId, now: Instant) -> bool {
        self.holders.is_leased(id, now)
    }

    /// Extends the lease on an attempt's locks in all ranges. Returns whether it has any in that of `id`.
    pub fn renew(&mut self, id: HolderId, since: Instant, ctx: &Context) -> bool {
        self.holders.renew(id.attempt, since, ctx);
        self.holders.get(id).is_some()
    }

    /// Whether a command can run without waiting and without taking any locks away.
    pub fn is_free(&self, claim: &Claim) -> bool {
        !claim.obstacles().any(|lock| self.meets_intent(lock, claim.access)) && self.victims(claim).next().is_none()
    }

    /// Frees the claimed keys by dropping the locks of younger or lapsed attempts, and returns the
    /// claim. Or tells why the request has to wait (guards T1 and T2).
    pub fn acquire(&mut self, claim: Claim, rank: Rank, ctx: &mut Context) -> Result<Claim, Blocked> {
        ctx.shared.transactions.lock_operations += 1;
        if let Some(obstacle) = self.obstacle(&claim, rank) {
            return Err(Blocked::Locked(Box::new(Conflict { rank, claim, obstacle })));
        }
        let victims: BTreeSet<HolderId> = self.victims(&claim).collect();
        victims.into_iter().for_each(|victim| self.release(victim));
        Ok(claim)
    }

    /// Locks the keys that an attempt has just acquired. `since` is when its request arrived.
    pub fn grant(
        &mut self,
        (id, rank): (HolderId, Rank),
        claim: &Claim,
        (token, since): (LockToken, Instant),
        ctx: &Context,
    ) -> &mut LockHolder {
        debug_assert!(self.is_free(claim), "{}: another transaction has the keys", id.range);
        self.holders.grant((id, rank), claim, (token, since), ctx)
    }

    /// Drops the locks that an attempt has not prepared in a range, and its waiting request.
    #[inline]
    pub fn release(&mut self, id: HolderId) {
        self.holders.remove(id, &mut self.lines);
        if let Some(number) = self.lines.of_attempt(id) {
            self.cancelled.insert(number);
        }
    }

    /// Drops the locks that are not prepared in some ranges, because this node's tenure as the head
    /// has ended (guard T3), or the key groups have changed (guard K3).
    pub fn release_in(&mut self, is_selected: impl Fn(RangeId) -> bool) {
        for id in self.holders.ids().filter(|id| is_selected(id.range)).collect::<Vec<_>>() {
            self.holders.remove(id, &mut self.lines);
        }
    }

    /// Takes the locks of an intent, whose record the head writes in this step.
    pub fn add_intent(&mut self, attempt: AttemptId, intent: &StoredIntent<'_>, now: Instant) {
        self.intents.insert(HolderId { attempt, range: intent.home().range }, Intent::new(intent, now));
    }

    /// Drops the locks of an intent, whose record the head deletes or replaces in this step.
    pub fn remove_intent(&mut self, id: HolderId) {
        let Intent { locks, ranges, .. } = self.intents.remove(id);
        self.lines.wake(locks.iter().copied().chain(ranges.iter().copied().map(Lock::any_in)));
    }

    /// A write of a whole range also waits for the shares without locks, because a long script
    /// must not borrow a range that stores an intent.
    fn meets_intent(&self, obstacle: Lock, access: Access) -> bool {
        match access {
            Access::Write if obstacle.extent == Extent::Any => self.intents.has_share_in(obstacle.range),
            Access::Read if planted::is(Bug::IntentIgnored) => false,
            _ => self.intents.has(obstacle),
        }
    }

    /// Whether a request has to wait for this obstacle (guards T1, T2 and T5).
    fn blocks(&self, obstacle: Lock, access: Access, rank: Rank) -> bool {
        self.meets_intent(obstacle, access)
            || meets_holders(access) && self.holders.has_older(obstacle, rank)
            || access.holder().is_some() && self.lines.reserved_since(obstacle).is_some_and(|oldest| oldest < rank)
    }

    /// Something that a request has to wait for.
    fn obstacle(&self, claim: &Claim, rank: Rank) -> Option<Lock> {
        claim.obstacles().find(|obstacle| self.blocks(*obstacle, claim.access, rank))
    }

    /// The attempts that must lose their locks for a request that does not have to wait. One may appear more than once.
    fn victims(&self, claim: &Claim) -> impl Iterator<Item = HolderId> {
        let obstacles = claim.obstacles().filter(|_| meets_holders(claim.access));
        let holders = obstacles.flat_map(|lock| self.holders.of(lock)).map(|(id, _)| id);
        holders.filter(|id| claim.access != Access::Lock(*id))
    }

    /// Puts a request in line. At `check_at` it has waited too long for its router.
    pub fn wait(&mut self, number: RequestNumber, conflict: Box<Conflict>, check_at: Instant) {
        self.lines.insert(number, conflict, check_at);
    }

    pub fn conflict_of(&self, number: RequestNumber) -> Option<&Conflict> {
        self.lines.get(number)
    }

    /// Takes a request out of line, if it waits for a lock.
    pub fn withdraw(&mut self, number: RequestNumber) -> Option<Box<Conflict>> {
        self.cancelled.remove(&number);
        self.lines.remove(number)
    }

    /// Whether a request waits for an intent whose transaction does not seem to advance.
    pub fn is_stuck(&self, conflict: &Conflict, ctx: &Context) -> bool {
        self.intents.is_stuck(conflict.obstacle, ctx)
    }

    /// Counts the wait of a request that has just arrived, unless it is an attempt's or has waited before.
    pub fn count_wait(&mut self, queue: QueueId, conflict: &Conflict, ctx: &mut Context) {
        if conflict.claim.access.holder().is_none() && !self.forget_rank(queue) {
            ctx.shared.transactions.waits += 1;
        }
    }

    /// Remembers the age of a command that goes back to its router. An attempt brings its own.
    pub fn keep_rank(&mut self, queue: QueueId, conflict: &Conflict, ctx: &Context) {
        if conflict.claim.access.holder().is_none() {
            self.kept_ranks.insert(queue, conflict.rank);
            self.kept_until.set(queue, ctx.instant() + ctx.shared.hold_time());
        }
    }

    pub fn kept_rank(&self, queue: QueueId) -> Option<Rank> {
        self.kept_ranks.get(&queue).copied()
    }

    /// Returns whether the queue had a rank.
    pub fn forget_rank(&mut self, queue: QueueId) -> bool {
        self.kept_until.cancel(queue);
        self.kept_ranks.remove(&queue).is_some()
    }

    /// Lets leases and kept ranks run out.
    #[inline]
    pub fn check_leases(&mut self, ctx: &Context) {
        self.holders.check_leases(&mut self.lines, ctx);
        while let Some((_, queue)) = self.kept_until.first_due(ctx.instant()) {
            self.forget_rank(queue);
        }
    }

    /// Whether the obstacle of a blocked request may be gone.
    pub fn has_woken(&self) -> bool {
        self.lines.has_woken()
    }

    /// The next request whose wait ends.
    pub fn next_event(&mut self, ctx: &mut Context) -> Option<LockEvent> {
        if let Some(number) = self.cancelled.pop_first() {
            return Some(LockEvent::Cancelled(number));
        }
        let now = ctx.instant();
        while let Some(number) = self.lines.next_woken() {
            ctx.shared.transactions.lock_operations += 1;
            let Conflict { rank, claim, obstacle } = self.lines.get(number).expect("a woken request is blocked");
            if self.blocks(*obstacle, claim.access, *rank) {
                continue;
            }
            let Some(next) = self.obstacle(claim, *rank) else { return Some(LockEvent::Free(number)) };
            self.lines.move_to(number, next);
        }
        while let Some((check_at, number)) = self.lines.checks.first_due(now) {
            let conflict = self.lines.get(number).expect("a checked request is blocked");
            if !self.is_stuck(conflict, ctx) {
                return Some(LockEvent::StillLocked(number));
            }
            // Behind a stuck intent, a request times out like any held one. The next check comes just before that.
            let next_check = check_at + ctx.shared.hold_time() / 2;
            self.lines.checks.set(number, next_check.max(now + MIN_CHECK_INTERVAL));
        }
        None
    }

    pub fn deadline(&self) -> Option<Instant> {
        [self.lines.checks.deadline(), self.holders.deadline(), self.kept_until.deadline()].into_iter().flatten().min()
    }
}
