//! The *held* requests of a shard, which have not run yet.
//!
//! The requests of one session for one range form a *queue*, and only the first of a queue is ever
//! tried (guard G25 in docs/internals/protocol.md). Ordering by keys alone would let a session's
//! read of one key overtake its own write of another. A first request is in one of three states:
//!
//! - *Due.* This step of the shard will try it.
//! - *Stalled* at a range. It waits for leases, for room in the log, for memory, or for a script to
//!   return that range. The writes that are stalled at one range take turns, so a step tries only
//!   the oldest, and none starves. While they wait, read-only sessions are still served.
//! - It waits for a lock. `Locks` keeps that order, and tells when its turn has come.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyval_types::{Instant, RangeId};

use super::request::{PendingRequest, QueueId};
use crate::chain::context::Context;

/// Identifies a request in its shard. Numbers rise in the order of arrival.
pub(super) type RequestNumber = u64;

#[derive(Clone, Debug, Default)]
pub(super) struct HeldRequests {
    requests: BTreeMap<RequestNumber, HeldRequest>,
    last_number: RequestNumber,
    /// No queue is empty, and each is in ascending order.
    queues: BTreeMap<QueueId, VecDeque<RequestNumber>>,
    /// The number of requests for each range that has any.
    counts: BTreeMap<RangeId, usize>,
    /// When each request has waited for the hold time.
    deadlines: BTreeSet<(Instant, RequestNumber)>,
    due: BTreeSet<RequestNumber>,
    /// No entry is empty.
    stalled: BTreeMap<RangeId, Stalled>,
}

#[derive(Clone, Debug)]
struct HeldRequest {
    pending: PendingRequest,
    deadline: Instant,
    /// The range under which `stalled` has the request, if any.
    stalled_at: Option<RangeId>,
}

/// The requests that are stalled at one range.
#[derive(Clone, Debug, Default)]
struct Stalled {
    /// Those that take turns.
    writes: BTreeSet<RequestNumber>,
    others: BTreeSet<RequestNumber>,
}

impl HeldRequests {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn count(&self, range: RangeId) -> usize {
        self.counts.get(&range).copied().unwrap_or(0)
    }

    #[inline]
    pub fn next_number(&mut self) -> RequestNumber {
        self.last_number += 1;
        self.last_number
    }

    pub fn get(&self, number: RequestNumber) -> &PendingRequest {
        &self.requests[&number].pending
    }

    #[cfg(test)]
    pub fn requests(&self) -> impl Iterator<Item = &PendingRequest> {
        self.requests.values().map(|held| &held.pending)
    }

    #[inline]
    pub fn first_of(&self, queue: QueueId) -> Option<RequestNumber> {
        self.queues.get(&queue)?.front().copied()
    }

    /// Whether requests are stalled at a range. A direct command must not overtake them.
    #[inline(always)]
    pub fn is_stalled(&self, range: RangeId) -> bool {
        !self.stalled.is_empty() && self.stalled.contains_key(&range)
    }

    /// Whether a request must let an older write go first, which is stalled at this range.
    #[inline]
    pub fn is_behind_write(&self, pending: &PendingRequest, range: RangeId) -> bool {
        let oldest = self.stalled.get(&range).and_then(|stalled| stalled.writes.first());
        oldest.is_some_and(|oldest| *oldest < pending.number) && pending.takes_turns()
    }

    /// Adds a request at the place that its number gives it. If that is the front of its queue, the
    /// caller must stall it, or have it wait for a lock.
    pub fn insert(&mut self, pending: PendingRequest, ctx: &mut Context) {
        let number = pending.number;
        let queue = self.queues.entry(pending.queue()).or_default();
        let position = queue.partition_point(|other| *other < number);
        queue.insert(position, number);
        if let Some(&former_first) = queue.get(1).filter(|_| position == 0) {
            self.leave_turn(former_first);
        }
        let deadline = pending.reply_to.since + ctx.shared.hold_time();
        self.deadlines.insert((deadline, number));
        *self.counts.entry(pending.request.range()).or_default() += 1;
        ctx.shared.load.add_command(&pending);
        self.requests.insert(number, HeldRequest { pending, deadline, stalled_at: None });
    }

    /// Has the first request of a queue wait until [`HeldRequests::wake_stalled`].
    pub fn stall(&mut self, number: RequestNumber, range: RangeId) {
        let held = self.requests.get_mut(&number).expect("the request is held");
        debug_assert_eq!(self.queues[&held.pending.queue()].front(), Some(&number), "only a first request is tried");
        held.stalled_at = Some(range);
        let stalled = self.stalled.entry(range).or_default();
        if held.pending.takes_turns() { &mut stalled.writes } else { &mut stalled.others }.insert(number);
    }

    /// Makes the stalled requests due that may be able to run now.
    pub fn wake_stalled(&mut self, may_write: bool, is_lent: impl Fn(RangeId) -> bool) {
        for (_, stalled) in self.stalled.iter().filter(|(range, _)| !is_lent(**range)) {
            self.due.extend(&stalled.others);
            self.due.extend(stalled.writes.first().filter(|_| may_write));
        }
    }

    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The oldest due request whose turn has come. The caller must remove it.
    pub fn next_due(&mut self) -> Option<RequestNumber> {
        loop {
            let number = self.due.pop_first()?;
            let held = &self.requests[&number];
            let range = held.stalled_at.unwrap_or(held.pending.request.range());
            if !self.is_behind_write(&held.pending, range) {
                return Some(number);
            }
            self.stall(number, range);
        }
    }

    /// Takes a request out. The next of its queue becomes due, and so does the next write at its range.
    pub fn remove(&mut self, number: RequestNumber, ctx: &mut Context) -> PendingRequest {
        self.leave_turn(number);
        let HeldRequest { pending, deadline, .. } = self.requests.remove(&number).expect("the request is held");
        self.deadlines.remove(&(deadline, number));
        let queue = self.queues.get_mut(&pending.queue()).expect("a held request is in its queue");
        let position = queue.binary_search(&number).expect("a held request is in its queue");
        queue.remove(position);
        match queue.front() {
            Some(next) => self.due.extend((position == 0).then_some(*next)),
            None => _ = self.queues.remove(&pending.queue()),
        }
        let count = self.counts.get_mut(&pending.request.range()).expect("a held request is counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&pending.request.range());
        }
        ctx.shared.load.remove_command(&pending);
        pending
    }

    pub fn remove_oldest(&mut self, ctx: &mut Context) -> Option<PendingRequest> {
        let oldest = *self.requests.keys().next()?;
        Some(self.remove(oldest, ctx))
    }

    /// Makes a request neither due nor stalled.
    fn leave_turn(&mut self, number: RequestNumber) {
        self.due.remove(&number);
        let held = self.requests.get_mut(&number).expect("the request is held");
        let Some(range) = held.stalled_at.take() else { return };
        let stalled = self.stalled.get_mut(&range).expect("the request is stalled there");
        let had_turn = stalled.writes.first() == Some(&number);
        stalled.writes.remove(&number);
        stalled.others.remove(&number);
        self.due.extend(stalled.writes.first().filter(|_| had_turn));
        if stalled.writes.is_empty() && stalled.others.is_empty() {
            self.stalled.remove(&range);
        }
    }

    /// Has the requests of a queue relocated when their turn comes.
    pub fn cascade(&mut self, queue: QueueId) {
        for number in self.queues.get(&queue).into_iter().flatten() {
            self.requests.get_mut(number).expect("the request is held").pending.cascade();
        }
    }

    /// When the next request times out.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// A request that has waited for the hold time.
    pub fn next_overdue(&self, now: Instant) -> Option<RequestNumber> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, number)| *number)
    }
}
