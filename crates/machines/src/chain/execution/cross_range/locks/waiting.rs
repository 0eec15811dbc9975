//! How a request waits for locks: apart from the range's other queued commands, so that commands on other keys go on as usual.
//!
//! A request waits for a live transaction as long as that takes. A router gives up on a head that stays silent, so after half of
//! `client.park` the head returns the session's requests as [`NotApplied::Locked`], and the router sends them again with a new
//! deadline. A request behind a stuck intent is refused after `client.park`, like any held command.

use keyval_engine::commands::cross_range::ParticipantReply;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_messages::node::traces::Phase;
use keyval_messages::request::NotApplied;
use keyval_types::Epoch;
use keyval_wire::codec;

use super::claims::Blocked;
use super::waiters::WaiterNumber;
use super::{LockTable, Locks};
use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::queue::{PendingRequest, Session};
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;

type Numbered = Vec<(WaiterNumber, PendingRequest)>;

impl Locks {
    pub fn has_waiters(&self) -> bool {
        self.0.as_ref().is_some_and(|table| !table.waiters.is_empty())
    }

    /// Whether an earlier request of the same session waits here.
    #[inline]
    pub fn is_behind_waiter(&self, pending: &PendingRequest) -> bool {
        self.0.as_ref().is_some_and(|table| table.waiters.first_of(pending.session()).is_some())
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
        let is_command = refused.as_ref().is_some_and(|blocked| blocked.claim.access.attempt().is_none());
        if is_command && !table.kept_ranks.remove(pending.session()) {
            ctx.shared.transactions.waits += 1;
        }
        if !table.waiters.has_room(&pending, ctx) {
            return table.turn_away(pending, refused, ctx);
        }
        let number = table.waiters.push(pending, ctx);
        if let Some(blocked) = refused {
            table.block(number, blocked, ctx);
        }
    }

    /// Refuses all waiting requests, because this node is no longer the head.
    pub fn dismiss_waiters(&mut self, epoch: Epoch, ctx: &mut Context) {
        let Some(table) = &mut self.0 else { return };
        in_order(table.take_all(ctx)).for_each(|pending| pending.refuse_not_head(epoch, ctx));
        table.kept_ranks = Default::default();
    }
}

fn in_order(mut requests: Numbered) -> impl DoubleEndedIterator<Item = PendingRequest> {
    requests.sort_unstable_by_key(|(number, _)| *number);
    requests.into_iter().map(|(_, pending)| pending)
}

impl LockTable {
    fn block(&mut self, number: WaiterNumber, blocked: Blocked, ctx: &Context) {
        self.waiters.set_deadline(number, self.waiters.get(number).since + ctx.shared.park / 2);
        self.lines.insert(number, blocked);
    }

    /// Refuses a request for which there is no room. Unless it would wait for a stuck intent, it waits in its router instead.
    fn turn_away(&mut self, pending: PendingRequest, refused: Option<Blocked>, ctx: &mut Context) {
        let first = self.waiters.first_of(pending.session()).and_then(|first| self.lines.get(first));
        if refused.as_ref().or(first).is_some_and(|blocked| self.intents.is_stuck(&blocked.obstacle, ctx)) {
            return pending.refuse_busy(ctx);
        }
        if let Some(blocked) = refused.filter(|blocked| blocked.claim.access.attempt().is_none()) {
            self.kept_ranks.keep(pending.session(), blocked.rank, ctx);
        }
        pending.refuse_with_session(NotApplied::LockedNoRoom, ctx);
    }

    /// Removes the requests of a session, which will come back. A command among them keeps its age.
    fn take_session(&mut self, session: Session, ctx: &mut Context) -> Numbered {
        if let Some(first) = self.waiters.first_of(session) {
            let is_command = self.lines.get(first).is_some_and(|blocked| blocked.claim.access.attempt().is_none());
            if let Some(rank) = self.lines.remove(first).filter(|_| is_command) {
                self.kept_ranks.keep(session, rank, ctx);
            }
        }
        self.waiters.take_session(session, ctx)
    }

    fn take_all(&mut self, ctx: &mut Context) -> Numbered {
        let mut all = Vec::new();
        while let Some(session) = self.waiters.any_session() {
            all.extend(self.take_session(session, ctx));
        }
        all
    }

    /// Removes the first request of a session, so that the next one gets its turn.
    fn remove_first(&mut self, number: WaiterNumber, ctx: &mut Context) -> PendingRequest {
        self.lines.remove(number);
        let pending = self.waiters.take(number, ctx);
        self.waiters.advance(pending.session(), ctx);
        pending
    }

    /// The next request that no lock is known to block. A session that has got its turn goes on first, so that a pipeline does not
    /// queue again for each of its commands.
    fn next_unblocked(&mut self, keyspace: &Keyspace, ctx: &Context) -> Option<WaiterNumber> {
        if let Some(number) = self.waiters.next_untried() {
            return Some(number);
        }
        while let Some(number) = self.lines.next_woken() {
            self.operations += 1;
            let Blocked { rank, claim, obstacle } = self.lines.get(number).expect("a woken request is blocked");
            if self.blocks(obstacle, claim.access, *rank, keyspace) {
                self.intents.index(obstacle, keyspace, ctx.instant());
                continue;
            }
            let Some(next) = self.obstacle(claim, *rank, keyspace) else { return Some(number) };
            self.intents.index(&next, keyspace, ctx.instant());
            self.lines.move_to(number, next);
        }
        None
    }
}

impl Execution {
    /// Runs the requests whose keys have become free, and answers those that have waited too long.
    pub(super) fn retry_waiters(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        ctx: &mut Context,
    ) {
        // The requests that cannot run for a reason other than locks move to the range's main queue.
        let mut held = Vec::new();
        while !self.is_lent() {
            let table = self.locks.table();
            table.release_unreturned(None);
            table.intents.forget_ended(&self.keyspace, &mut table.lines);
            if let Some(number) = table.cancelled.pop_first() {
                self.cancel_waiter(replication, number, ctx);
            } else if let Some((_, number)) = table.waiters.next_deadline().filter(|(at, _)| *at <= ctx.instant()) {
                self.time_out_waiter(number, ctx);
            } else if let Some(number) = table.next_unblocked(&self.keyspace, ctx) {
                ctx.shared.delays.note(
                    replication.id(),
                    Phase::Locks,
                    table.waiters.get(number).since,
                    ctx.now.instant,
                );
                held.extend(self.retry_waiter(replication, siblings, number, ctx));
            } else {
                break;
            }
        }
        // A long script has borrowed the keyspace, and must go ahead of the waiting requests if it has to run again.
        if self.is_lent() {
            held.extend(self.locks.table().take_all(ctx));
        }
        in_order(held).rev().for_each(|pending| self.queue.hold_by_arrival(pending, ctx));
    }

    /// Answers the waiting request of an attempt that has ended, so that it takes no locks that nobody would release.
    fn cancel_waiter(&mut self, replication: &mut Replication, number: WaiterNumber, ctx: &mut Context) {
        let table = self.locks.table();
        if table.lines.get(number).is_none() {
            return;
        }
        let pending = table.remove_first(number, ctx);
        if replication.may_reply(ctx) {
            pending.answer(Reply::bulk(codec::encode(&ParticipantReply::Lost)), ctx);
        } else {
            // The router resends a `Held` request at once, and would spin if the head cancelled it each time.
            pending.refuse(NotApplied::Busy, ctx);
        }
    }

    fn time_out_waiter(&mut self, number: WaiterNumber, ctx: &mut Context) {
        let table = self.locks.table();
        let pending = table.waiters.get(number);
        let (session, refused_at) = (pending.session(), pending.since + ctx.shared.park);
        let waits_for_live = table.lines.get(number).is_some_and(|Blocked { obstacle, .. }| {
            table.intents.index(obstacle, &self.keyspace, ctx.instant());
            !table.intents.is_stuck(obstacle, ctx)
        });
        if waits_for_live {
            // The session's later requests in the main queue go back too, because they must not overtake these.
            let requests = in_order(table.take_session(session, ctx)).chain(self.queue.take_session(session, ctx));
            requests.for_each(|pending| pending.refuse(NotApplied::Locked, ctx));
        } else if ctx.instant() < refused_at {
            table.waiters.set_deadline(number, refused_at);
        } else {
            table.remove_first(number, ctx).refuse(NotApplied::Held, ctx);
        }
    }

    /// Runs a waiting request again, with its original age. Returns its session's requests if something other than a lock blocks it.
    fn retry_waiter(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        number: WaiterNumber,
        ctx: &mut Context,
    ) -> Numbered {
        let id = self.locks.table().waiters.get(number).request.id;
        let is_stale = replication.predates_tenure(id.as_ref());
        let table = self.locks.table();
        if is_stale {
            // The session's later requests go back too, because they must not overtake this one.
            let session = table.waiters.get(number).session();
            let requests = in_order(table.take_session(session, ctx)).chain(self.queue.take_session(session, ctx));
            requests.for_each(|pending| pending.refuse_not_head(replication.epoch(), ctx));
            return Vec::new();
        }
        table.retrying = table.lines.remove(number);
        let pending = table.waiters.take(number, ctx);
        let session = pending.session();
        let result = self.try_request(replication, siblings, pending, ctx);
        let table = self.locks.table();
        let (rank, refused) = (table.retrying.take(), table.refused.take());
        let Err(pending) = result else {
            table.waiters.advance(session, ctx);
            return Vec::new();
        };
        table.waiters.put_back(number, pending, ctx);
        if let Some(blocked) = refused {
            table.block(number, blocked, ctx);
            return Vec::new();
        }
        if let Some(rank) = rank {
            table.kept_ranks.keep(session, rank, ctx);
        }
        table.waiters.take_session(session, ctx)
    }
}
