//! The requests that wait for locks or intents, and those behind them in their sessions.
//!
//! They are kept apart from the range's other held commands, so that commands on other keys go on as usual. They count toward the same
//! limits, and time out after the same time. They leave half of the store's room to others, among them the requests that free them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyval_messages::client::{NotApplied, Outcome};
use keyval_types::Instant;

use super::locks::{Access, Claim, Rank};
use crate::chain::queue::Session;
use crate::chain::{Context, PendingRequest, RangeReplica};

#[derive(Clone, Debug, Default)]
pub(super) struct Waiters {
    /// In the order of their arrival, each with its rank once it has met a lock.
    requests: VecDeque<(PendingRequest, Option<Rank>)>,
    /// How many requests each session has here.
    sessions: BTreeMap<Session, usize>,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// When the first request times out.
    pub fn deadline(&self, ctx: &Context) -> Option<Instant> {
        self.requests.iter().map(|(pending, _)| pending.since + ctx.shared.park).min()
    }

    fn push(&mut self, pending: PendingRequest, rank: Option<Rank>, ctx: &mut Context) {
        ctx.shared.waiting.0 += 1;
        ctx.shared.waiting.1 += pending.bytes();
        *self.sessions.entry(pending.session()).or_default() += 1;
        self.requests.push_back((pending, rank));
    }

    fn take(&mut self, ctx: &mut Context) -> VecDeque<(PendingRequest, Option<Rank>)> {
        let Self { requests, .. } = std::mem::take(self);
        ctx.shared.waiting.0 -= requests.len();
        ctx.shared.waiting.1 -= requests.iter().map(|(pending, _)| pending.bytes()).sum::<usize>();
        requests
    }
}

impl RangeReplica {
    pub(in crate::chain) fn has_lock_waiters(&self) -> bool {
        self.locks.as_ref().is_some_and(|locks| !locks.waiters.is_empty())
    }

    /// Whether an earlier request of the same session waits here.
    #[inline]
    pub(in crate::chain) fn is_behind_lock_waiter(&self, pending: &PendingRequest) -> bool {
        self.locks.as_ref().is_some_and(|locks| locks.waiters.sessions.contains_key(&pending.session()))
    }

    /// Whether the request that has just been blocked has met a lock.
    #[inline]
    pub(in crate::chain) fn has_met_lock(&self) -> bool {
        self.locks.as_ref().is_some_and(|locks| locks.refused.is_some())
    }

    /// Keeps a request that has met a lock or is behind one that has, or refuses it if the store's queues are full.
    pub(in crate::chain) fn wait_for_lock(&mut self, pending: PendingRequest, ctx: &mut Context) {
        let locks = self.locks.get_or_insert_default();
        let refused = locks.refused.take();
        let leaves_room = ctx.shared.waiting.0 <= ctx.shared.limits.waiting / 2;
        if !leaves_room || !ctx.shared.has_room_to_hold(&pending, locks.waiters.requests.len()) {
            return pending.refuse_busy(ctx);
        }
        let is_command = |(_, claim): &(Rank, Claim)| !matches!(claim.access, Access::Lock(_));
        ctx.shared.transactions.waits += u64::from(refused.as_ref().is_some_and(is_command));
        locks.waiters.push(pending, refused.as_ref().map(|(rank, _)| *rank), ctx);
        locks.claims.extend(refused);
    }

    /// Runs the requests whose keys have become free, and refuses those that have waited too long.
    pub(super) fn retry_waiters(&mut self, ctx: &mut Context) {
        // A request that ends may free an earlier one, which its claim has held up.
        while self.has_lock_waiters() && self.retry_each_waiter(ctx) {}
        // A long script has borrowed the keyspace. The waiters move to the range's queue, so that the script can go first if it must rerun.
        if self.is_lent() {
            self.take_lock_waiters(ctx).into_iter().rev().for_each(|pending| self.queue.hold_first(pending, ctx));
        }
    }

    /// Returns whether any request has ended.
    fn retry_each_waiter(&mut self, ctx: &mut Context) -> bool {
        let requests = self.locks.get_or_insert_default().waiters.take(ctx);
        let (count, mut stalled) = (requests.len(), BTreeSet::new());
        for (pending, rank) in requests {
            let staying = if ctx.instant() >= pending.since + ctx.shared.park {
                self.withdraw_claim(rank);
                ctx.answer(pending.ticket, pending.place, Outcome::NotApplied(NotApplied::Held));
                None
            } else if stalled.contains(&pending.session()) || self.is_still_blocked(rank, ctx) {
                Some((pending, rank))
            } else {
                self.retry(pending, rank, ctx)
            };
            if let Some((pending, rank)) = staying {
                stalled.insert(pending.session());
                self.locks.get_or_insert_default().waiters.push(pending, rank, ctx);
            }
        }
        self.locks.as_ref().is_some_and(|locks| locks.waiters.requests.len() < count)
    }

    fn is_still_blocked(&self, rank: Option<Rank>, ctx: &Context) -> bool {
        let claim = rank.and_then(|rank| self.locks.as_ref()?.claims.get_key_value(&rank));
        claim.is_some_and(|(rank, claim)| self.victims(claim, *rank, ctx.instant()).is_none())
    }

    fn withdraw_claim(&mut self, rank: Option<Rank>) {
        if let Some((locks, rank)) = self.locks.as_mut().zip(rank) {
            locks.claims.remove(&rank);
        }
    }

    /// Returns the request with its rank if it is blocked again.
    fn retry(
        &mut self,
        pending: PendingRequest,
        rank: Option<Rank>,
        ctx: &mut Context,
    ) -> Option<(PendingRequest, Option<Rank>)> {
        self.withdraw_claim(rank);
        self.locks.get_or_insert_default().retrying = rank;
        let result = self.try_request(pending, ctx);
        let locks = self.locks.get_or_insert_default();
        let refused = locks.refused.take();
        locks.retrying = None;
        let rank = refused.as_ref().map(|(rank, _)| *rank).or(rank);
        locks.claims.extend(refused);
        result.err().map(|pending| (pending, rank))
    }

    fn take_lock_waiters(&mut self, ctx: &mut Context) -> Vec<PendingRequest> {
        let Some(locks) = &mut self.locks else { return Vec::new() };
        locks.claims.clear();
        locks.waiters.take(ctx).into_iter().map(|(pending, _)| pending).collect()
    }

    /// Refuses all waiting requests, because this node is no longer the head.
    pub(in crate::chain) fn dismiss_lock_waiters(&mut self, ctx: &mut Context) {
        self.take_lock_waiters(ctx).into_iter().for_each(|pending| pending.refuse_not_head(self.epoch, ctx));
    }
}
