//! What a head does with a request that cannot run yet: it holds the request, tries it again, and
//! gives it back when its time is up.
//!
//! A request that is held for the *hold time* is returned as certainly not applied. But a request
//! waits for a live transaction as long as that takes. A router gives up on a head that stays
//! silent, so after half of that time the head returns the request's queue as
//! [`NotApplied::Locked`], and the router sends it again with a new deadline.

use keyval_engine::commands::cross_range::ParticipantReply;
use keyval_messages::client::Reply;
use keyval_messages::node::traces::Phase;
use keyval_messages::request::NotApplied;
use keyval_wire::codec;

use super::Executor;
use super::cross_range::LockEvent;
use super::execute::Blocked;
use super::held::RequestNumber;
use super::request::{PendingRequest, RequestKind};
use crate::chain::context::{Context, StoreContext};
use keyval_replication::Replication;

impl Executor {
    /// Executes a request that has arrived at the head, or holds it.
    pub fn submit(&mut self, replication: &mut Replication, mut pending: PendingRequest, ctx: &mut Context) {
        if replication.membership().predates_tenure(pending.request.id.as_ref()) {
            return pending.refuse_with_queue(NotApplied::NotHead(replication.epoch()), ctx);
        }
        if matches!(pending.kind, RequestKind::Kill) && self.kill_scripts(pending.request.range(), ctx) {
            return pending.answer(Reply::ok(), ctx);
        }
        ctx.shared.transactions.requests += u64::from(pending.kind.is_from_coordinator());
        self.is_unsettled |= !pending.kind.is_data_command();
        pending.number = self.held.next_number();
        let is_behind = self.held.first_of(pending.queue()).is_some();
        let result = if is_behind || self.held.is_behind_write(&pending, pending.request.range()) {
            Err(Blocked::Later)
        } else {
            self.execute_request(replication, &mut pending, ctx)
        };
        let Err(blocked) = result else { return };
        self.is_unsettled = true;
        if let Blocked::Locked(conflict) = &blocked {
            self.locks.count_wait(pending.queue(), conflict, ctx);
        }
        match self.refusal_for_room(&pending, &blocked, ctx) {
            Some(why) => pending.refuse_with_queue(why, ctx),
            None if is_behind => {
                ctx.shared.cascades.mark(&mut pending);
                self.held.insert(pending, ctx);
            }
            None => self.hold(replication, pending, blocked, ctx),
        }
    }

    /// Why a new request cannot be held, if the store's queues are full.
    ///
    /// Requests that wait for locks may fill only half of them, so that there is room for commands
    /// on other keys and for the requests that release the locks. Beyond that they wait in their
    /// routers, unless the lock is a stuck intent.
    fn refusal_for_room(&mut self, pending: &PendingRequest, blocked: &Blocked, ctx: &Context) -> Option<NotApplied> {
        let StoreContext { env, load, .. } = &*ctx.shared;
        let limits = &env.limits;
        let has_room = load.has_room_to_hold(pending, self.held.count(pending.request.range()), limits);
        let conflict = match blocked {
            Blocked::NeedsThread(_) => return None,
            Blocked::Locked(conflict) => Some(&**conflict),
            _ => self.held.first_of(pending.queue()).and_then(|first| self.locks.conflict_of(first)),
        };
        let Some(conflict) = conflict else { return (!has_room).then_some(NotApplied::Busy) };
        if has_room && load.is_half_empty(limits) {
            return None;
        }
        if self.locks.is_stuck(conflict, ctx) {
            return Some(NotApplied::Busy);
        }
        if let Blocked::Locked(conflict) = blocked {
            self.locks.keep_rank(pending.queue(), conflict, ctx);
        }
        Some(NotApplied::LockedNoRoom)
    }

    /// Has the first request of a queue wait for what has blocked it.
    pub(super) fn hold(
        &mut self,
        replication: &Replication,
        mut pending: PendingRequest,
        blocked: Blocked,
        ctx: &mut Context,
    ) {
        ctx.shared.cascades.mark(&mut pending);
        match blocked {
            Blocked::NeedsThread(ranges) => return self.lend(replication, pending, ranges, ctx),
            Blocked::Locked(conflict) => {
                self.locks.wait(pending.number, conflict, pending.reply_to.since + ctx.shared.hold_time() / 2);
                return self.held.insert(pending, ctx);
            }
            Blocked::Later | Blocked::Lent(_) => {}
        }
        let number = pending.number;
        let range = if let Blocked::Lent(range) = blocked { range } else { pending.request.range() };
        self.held.insert(pending, ctx);
        self.held.stall(number, range);
    }

    /// Tries the held requests whose obstacle may be gone, oldest first. The requests behind one
    /// that has got its lock follow it at once, so that a pipeline waits only once.
    pub(super) fn run_held(&mut self, replication: &mut Replication, ctx: &mut Context) {
        self.locks.check_leases(ctx);
        if self.held.is_empty() {
            return;
        }
        if replication.may_execute(ctx) {
            self.held.wake_stalled(!replication.writes_wait(ctx), |range| self.ranges[range].is_lent);
        }
        loop {
            if let Some(number) = self.held.next_due() {
                self.retry(replication, number, Phase::Queue, ctx);
                continue;
            }
            match self.locks.next_event(ctx) {
                Some(LockEvent::Free(number)) => self.retry(replication, number, Phase::Locks, ctx),
                Some(LockEvent::Cancelled(number)) => self.cancel(replication, number, ctx),
                Some(LockEvent::StillLocked(number)) => self.refuse_queue(number, NotApplied::Locked, ctx),
                None => return,
            }
        }
    }

    /// `phase` is what the request has waited for.
    fn retry(&mut self, replication: &mut Replication, number: RequestNumber, phase: Phase, ctx: &mut Context) {
        let pending = self.held.get(number);
        if replication.membership().predates_tenure(pending.request.id.as_ref()) {
            return self.refuse_queue(number, NotApplied::NotHead(replication.epoch()), ctx);
        }
        if pending.is_over_step_limit(ctx.shared) {
            return self.refuse_queue(number, NotApplied::Busy, ctx);
        }
        let mut pending = self.take_held(number, ctx);
        match self.execute_request(replication, &mut pending, ctx) {
            Ok(()) => ctx.shared.delays.note(replication.id(), phase, pending.reply_to.since, ctx.now.instant),
            Err(blocked) => self.hold(replication, pending, blocked, ctx),
        }
    }

    /// Removes a held request, and its place in line for a lock.
    fn take_held(&mut self, number: RequestNumber, ctx: &mut Context) -> PendingRequest {
        let mut pending = self.held.remove(number, ctx);
        if let Some(conflict) = self.locks.withdraw(number) {
            pending.conflict = Some(conflict);
        }
        pending
    }

    /// Gives a queue back to its router, from its first request on. No later request may overtake that.
    fn refuse_queue(&mut self, first: RequestNumber, why: NotApplied, ctx: &mut Context) {
        let queue = self.held.get(first).queue();
        while let Some(number) = self.held.first_of(queue) {
            let pending = self.take_held(number, ctx);
            if let Some(conflict) = &pending.conflict {
                self.locks.keep_rank(queue, conflict, ctx);
            }
            pending.refuse_with_queue(why, ctx);
        }
    }

    /// Answers the request of an attempt that has ended, so that it takes no locks that nobody would release.
    fn cancel(&mut self, replication: &mut Replication, number: RequestNumber, ctx: &mut Context) {
        let pending = self.take_held(number, ctx);
        if replication.may_reply(ctx) {
            pending.answer(Reply::bulk(codec::encode(&ParticipantReply::Lost)), ctx);
        } else {
            // The router resends a `Held` request at once, and would spin if the head cancelled it each time.
            pending.refuse(NotApplied::Busy, ctx);
        }
    }

    /// Returns the requests that have been held for the hold time.
    pub(super) fn refuse_overdue(&mut self, ctx: &mut Context) {
        while let Some(number) = self.held.next_overdue(ctx.instant()) {
            self.take_held(number, ctx).refuse(NotApplied::Held, ctx);
        }
    }
}
