//! The requests that wait for keys locked by a cross-range transaction, and the later requests of the same sessions.
//!
//! They are kept apart from the range's other queued commands, so that commands on other keys go on as usual. They count toward the
//! same limits, and time out after the same time. They may fill only half of the store's queues, so that there is room for the
//! requests that release the locks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyval_messages::client::{NotApplied, Outcome};
use keyval_types::Instant;

use super::locks::Rank;
use crate::chain::queue::Session;
use crate::chain::{Context, PendingRequest, RangeReplica, StoreContext};

/// A waiting request, with its age for lock conflicts. That is None if it only waits behind an earlier request of its session.
pub(super) type Waiter = (PendingRequest, Option<Rank>);

#[derive(Clone, Debug, Default)]
pub(super) struct Waiters {
    /// The waiting requests, oldest first.
    requests: VecDeque<Waiter>,
    /// How many requests each session has here.
    sessions: BTreeMap<Session, usize>,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// When the first request times out.
    pub fn deadline(&self, ctx: &Context) -> Option<Instant> {
        self.requests.iter().map(|(pending, _)| pending.since + ctx.shared.park).min()
    }

    #[inline]
    pub fn has_session(&self, session: Session) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Whether one more request may wait. Half of the store's room is reserved for other requests.
    pub fn has_room(&self, pending: &PendingRequest, ctx: &Context) -> bool {
        let StoreContext { load, limits, .. } = &*ctx.shared;
        load.waiting() <= limits.waiting / 2 && load.has_room_to_hold(pending, self.requests.len(), limits)
    }

    pub fn push(&mut self, pending: PendingRequest, rank: Option<Rank>, ctx: &mut Context) {
        ctx.shared.load.add_command(&pending);
        *self.sessions.entry(pending.session()).or_default() += 1;
        self.requests.push_back((pending, rank));
    }

    pub fn take(&mut self, ctx: &mut Context) -> VecDeque<Waiter> {
        let Self { requests, .. } = std::mem::take(self);
        requests.iter().for_each(|(pending, _)| ctx.shared.load.remove_command(pending));
        requests
    }
}

impl RangeReplica {
    /// Runs the requests whose keys have become free, and refuses those that have waited too long.
    pub(super) fn retry_waiters(&mut self, ctx: &mut Context) {
        // Repeat, because a request that ends also gives up its reserved keys, which may unblock a request earlier in the queue.
        while self.locks.has_waiters() && self.retry_each_waiter(ctx) {}
        // A long script has borrowed the keyspace. The waiting requests move to the range's main queue, so that the script can go
        // ahead of them if it must run again.
        if self.is_lent() {
            self.locks.drain_waiters(ctx).into_iter().rev().for_each(|pending| self.queue.hold_first(pending, ctx));
        }
    }

    /// Retries each waiting request once. Returns whether any has finished or timed out.
    fn retry_each_waiter(&mut self, ctx: &mut Context) -> bool {
        let requests = self.locks.take_waiters(ctx);
        let (count, mut stalled) = (requests.len(), BTreeSet::new());
        for (pending, rank) in requests {
            let staying = if ctx.instant() >= pending.since + ctx.shared.park {
                self.locks.withdraw_claim(rank);
                ctx.answer(pending.ticket, pending.place, Outcome::NotApplied(NotApplied::Held));
                None
            } else if stalled.contains(&pending.session())
                || self.locks.is_still_blocked(rank, &self.keyspace, ctx.instant())
            {
                Some((pending, rank))
            } else {
                self.retry(pending, rank, ctx)
            };
            if let Some((pending, rank)) = staying {
                stalled.insert(pending.session());
                self.locks.requeue((pending, rank), ctx);
            }
        }
        self.locks.waiter_count() < count
    }

    /// Runs a waiting request again. Returns it, with its age, if it is blocked again.
    fn retry(&mut self, pending: PendingRequest, rank: Option<Rank>, ctx: &mut Context) -> Option<Waiter> {
        self.locks.begin_retry(rank);
        let result = self.try_request(pending, ctx);
        let rank = self.locks.finish_retry().or(rank);
        result.err().map(|pending| (pending, rank))
    }
}
