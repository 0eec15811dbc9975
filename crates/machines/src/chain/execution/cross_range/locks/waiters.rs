//! The requests that wait for locks, and the later requests of the same sessions, with their deadlines.
//!
//! Only the first request of a session claims keys and has a deadline. The requests count toward the limits of the store's queues, but
//! may fill only half of them, so that there is room for commands on other keys and for the requests that release the locks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyval_types::Instant;

use super::claims::Rank;
use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::queue::{PendingRequest, Session};

/// Identifies a waiting request in its range. Numbers rise in the order of arrival.
pub(super) type WaiterNumber = u64;

#[derive(Clone, Debug, Default)]
pub(super) struct Waiters {
    requests: BTreeMap<WaiterNumber, Waiter>,
    last_number: WaiterNumber,
    /// Each session's requests in order, including one that is being retried. No list is empty.
    sessions: BTreeMap<Session, VecDeque<WaiterNumber>>,
    /// The requests that have become the first of their session, and have not been tried yet.
    untried: BTreeSet<WaiterNumber>,
    deadlines: BTreeSet<(Instant, WaiterNumber)>,
}

#[derive(Clone, Debug)]
struct Waiter {
    pending: PendingRequest,
    deadline: Option<Instant>,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn get(&self, number: WaiterNumber) -> &PendingRequest {
        &self.requests[&number].pending
    }

    #[inline]
    pub fn first_of(&self, session: Session) -> Option<WaiterNumber> {
        self.sessions.get(&session)?.front().copied()
    }

    pub fn any_session(&self) -> Option<Session> {
        self.sessions.keys().next().copied()
    }

    pub fn has_room(&self, pending: &PendingRequest, ctx: &Context) -> bool {
        let StoreContext { load, limits, .. } = &*ctx.shared;
        load.is_half_empty(limits) && load.has_room_to_hold(pending, self.requests.len(), limits)
    }

    pub fn push(&mut self, pending: PendingRequest, ctx: &mut Context) -> WaiterNumber {
        self.last_number += 1;
        self.sessions.entry(pending.session()).or_default().push_back(self.last_number);
        self.put_back(self.last_number, pending, ctx);
        self.last_number
    }

    /// Takes a request out. It keeps its place in its session until [`Waiters::advance`] or [`Waiters::take_session`].
    pub fn take(&mut self, number: WaiterNumber, ctx: &mut Context) -> PendingRequest {
        let Waiter { pending, deadline } = self.requests.remove(&number).expect("the request waits");
        if let Some(deadline) = deadline {
            self.deadlines.remove(&(deadline, number));
        }
        self.untried.remove(&number);
        ctx.shared.load.remove_command(&pending);
        pending
    }

    pub fn put_back(&mut self, number: WaiterNumber, pending: PendingRequest, ctx: &mut Context) {
        ctx.shared.load.add_command(&pending);
        self.requests.insert(number, Waiter { pending, deadline: None });
    }

    /// Gives the turn to a session's next request, once its first has been taken for good.
    pub fn advance(&mut self, session: Session, ctx: &Context) {
        let numbers = self.sessions.get_mut(&session).expect("the session has a request");
        numbers.pop_front();
        match numbers.front().copied() {
            Some(next) => {
                self.untried.insert(next);
                self.set_deadline(next, self.get(next).since + ctx.shared.park);
            }
            None => _ = self.sessions.remove(&session),
        }
    }

    /// Removes a session's requests, and returns them in order.
    pub fn take_session(&mut self, session: Session, ctx: &mut Context) -> Vec<(WaiterNumber, PendingRequest)> {
        let numbers = self.sessions.remove(&session).unwrap_or_default();
        numbers.into_iter().map(|number| (number, self.take(number, ctx))).collect()
    }

    pub fn next_untried(&self) -> Option<WaiterNumber> {
        self.untried.first().copied()
    }

    pub fn set_deadline(&mut self, number: WaiterNumber, deadline: Instant) {
        let waiter = self.requests.get_mut(&number).expect("the request waits");
        if let Some(earlier) = waiter.deadline.replace(deadline) {
            self.deadlines.remove(&(earlier, number));
        }
        self.deadlines.insert((deadline, number));
    }

    /// The earliest deadline, and its request.
    pub fn next_deadline(&self) -> Option<(Instant, WaiterNumber)> {
        self.deadlines.first().copied()
    }
}

/// The ages of commands that have stopped waiting here without having run. Such a command comes back as the next one of its session,
/// and would starve if it were the youngest each time (guard T2 in docs/internals/protocol.md).
#[derive(Clone, Debug, Default)]
pub(super) struct KeptRanks {
    ranks: BTreeMap<Session, (Rank, Instant)>,
    /// When each rank is forgotten.
    ends: BTreeSet<(Instant, Session)>,
}

impl KeptRanks {
    pub fn get(&self, session: Session) -> Option<Rank> {
        self.ranks.get(&session).map(|(rank, _)| *rank)
    }

    pub fn keep(&mut self, session: Session, rank: Rank, ctx: &Context) {
        self.remove(session);
        let until = ctx.instant() + ctx.shared.park;
        self.ranks.insert(session, (rank, until));
        self.ends.insert((until, session));
    }

    /// Returns whether the session had a rank.
    pub fn remove(&mut self, session: Session) -> bool {
        self.ranks.remove(&session).is_some_and(|(_, until)| self.ends.remove(&(until, session)))
    }

    /// Forgets the ranks of commands that have not come back. Returns when the next one is forgotten.
    pub fn expire(&mut self, now: Instant) -> Option<Instant> {
        while let Some(&(_, session)) = self.ends.first().filter(|(until, _)| *until <= now) {
            self.remove(session);
        }
        self.ends.first().map(|(until, _)| *until)
    }
}
