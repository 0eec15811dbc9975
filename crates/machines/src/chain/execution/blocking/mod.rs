//! The head's part in blocking commands such as `BLPOP`. A blocked client is called a *waiter*.
//!
//! A client waits in its session. The head only keeps the order of the waiters and wakes them (`waiters`), so it never pops for a client
//! that has gone. A woken session makes another attempt, which is an ordinary write with a receipt (`receipts`).
//!
//! - An attempt either ends the command or puts its waiter in line, in one step, so no write in between is missed.
//! - An attempt does not run while earlier waiters are entitled to all that one of its keys holds.
//! - Waking is a hint. Whatever loses a waiter, such as a change of head, makes it attempt again.

mod receipts;
mod waiters;

use std::time::Duration;

use crate::chain::execution::execute::respond;
use bytes::Bytes;
use keyval_engine::commands::blocking::{BlockingReply, Condition, Supply, WaiterId, conditions};
use keyval_engine::commands::{Args, Call, ReplyWriter, Txn, errors};
use keyval_messages::client::Reply;
use keyval_messages::request::{BlockingStep, FirstClient};
use keyval_messages::request::{NotApplied, Outcome};
use keyval_messages::response::{Rejection, Response};
use keyval_types::{Instant, NodeId, Now};

pub(super) use receipts::Purge;
#[cfg(test)]
pub(in crate::chain) use receipts::{MAX_RECEIPT_BYTES, MAX_RECEIPTS};
pub(super) use waiters::Waiters;
#[cfg(test)]
pub(in crate::chain) use waiters::{BACKLOG, GRACE, MAX_IN_TURN};

use self::waiters::Role;
use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Invocation, Operation, ReplyTo, Status};
use crate::chain::replication::Replication;

/// The limit on the memory of one store's blocked clients. A client that is blocked on one short key takes about 400 bytes.
pub(in crate::chain) const MAX_WAITER_BYTES: usize = 64 << 20;

/// The longest that the head holds an `Await`, the long-poll request with which a blocked client waits to be woken.
const MAX_HOLD: Duration = Duration::from_secs(60);

/// Identifies a blocked client: the node that it is connected to, and its id there.
type Caller = (NodeId, WaiterId);

type Conditions<'a> = Vec<(&'a [u8], Condition)>;

/// How a request changes its client's place in the wait queues. It is applied only if the request could be executed.
enum Update<'a> {
    None,
    Join(Conditions<'a>, Role),
    Leave,
}

impl Execution {
    /// Executes one step of a blocking command, such as trying it or waiting to be woken. `reply` is as for [`Execution::execute`].
    pub(super) fn execute_blocking(
        &mut self,
        replication: &mut Replication,
        caller: Caller,
        (step, args): (BlockingStep, Args<'_>),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        match step {
            BlockingStep::Attempt(number) => self.attempt(replication, invocation, (caller, number), args, reply, ctx),
            BlockingStep::Join => self.join(replication, invocation, (caller, None), args, reply, ctx),
            BlockingStep::JoinFor(first) => self.join(replication, invocation, (caller, Some(first)), args, reply, ctx),
            BlockingStep::Await(hold) => {
                let until = ctx.instant() + hold.min(MAX_HOLD);
                if self.waiters.as_mut().is_some_and(|waiters| waiters.listen(caller, invocation.reply_to, until)) {
                    return Status::Waiting;
                }
                self.reply_with(replication, invocation, BlockingReply::Woken.into(), reply, ctx)
            }
            BlockingStep::Leave => {
                self.leave(replication, caller, ctx);
                self.reply_with(replication, invocation, Reply::ok(), reply, ctx)
            }
            BlockingStep::Recall(number) => {
                self.execute_step(replication, invocation, reply, ctx, |execution, replication, ctx| {
                    Ok(execution.receipts(replication).recall(caller, number, ctx).into())
                })
            }
        }
    }

    /// Executes a step whose handler always has a reply.
    fn execute_step(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
        run: impl FnOnce(&mut Self, &mut Replication, &mut Context) -> Result<Reply, Rejection>,
    ) -> Status {
        let (status, _) =
            self.execute_with(replication, invocation, reply, ctx, |execution, replication, reply, ctx| {
                respond(reply, run(execution, replication, ctx).map_or_else(Response::Rejected, Response::Reply))
            });
        status
    }

    /// Sends a reply that depends on no key, so that it waits only for valid leases and not for replication.
    fn reply_with(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        value: Reply,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        if replication.may_reply(ctx) {
            reply.replace(value);
            return Status::Replied;
        }
        self.execute_step(replication, invocation, reply, ctx, |_, _, _| Ok(value))
    }

    fn attempt(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        (caller, number): (Caller, u64),
        command: Args<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let mut update = Update::None;
        let status = self.execute_step(replication, invocation, reply, ctx, |execution, replication, ctx| {
            let Some(call) = Call::new(command).filter(|call| call.may_block()) else { return Ok(errors::syntax()) };
            if execution.receipts(replication).is_fenced(caller, number) {
                return Ok(BlockingReply::NotApplied.into());
            }
            update = Update::Leave;
            if let Some(objection) = execution.fence().objection(invocation, ctx) {
                return Err(objection);
            }
            let result;
            (result, update) = execution.run_attempt(replication, invocation, (caller, number), call, ctx)?;
            Ok(result)
        });
        self.update_waiters(replication, status, caller, update, ctx)
    }

    /// Adds a coordinator to the wait queues of some keys in this range. It is woken at once if one of the keys is ready.
    fn join(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        (caller, first): (Caller, Option<FirstClient>),
        command: Args<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let role = Role::Proxy(first.map(|first| (first.number, invocation.reply_to.since - first.waited)));
        let mut update = Update::None;
        let status = self.execute_step(replication, invocation, reply, ctx, |execution, _, ctx| {
            if let Some(objection) = execution.fence().objection(invocation, ctx) {
                update = Update::Leave;
                return Err(objection);
            }
            let result;
            (result, update) = match Call::new(command).map(|call| execution.conditions(call, ctx)) {
                None => (errors::syntax(), Update::None),
                // The command will fail, so nobody is queued. An `Await` then returns at once, and each client's try reports the error.
                Some(conditions) if conditions.is_empty() => (Supply::Share(u32::MAX).reply(Vec::new()), Update::Leave),
                Some(conditions) => match execution.enter_line((caller, role), conditions, ctx) {
                    (blocked, Update::Join(conditions, role)) => {
                        let supply = execution.supply((caller, role), &conditions, ctx.now);
                        (
                            supply.map_or(blocked, |it| it.reply(resolved_ids(&conditions))),
                            Update::Join(conditions, role),
                        )
                    }
                    refused => refused,
                },
            };
            Ok(result)
        });
        self.update_waiters(replication, status, caller, update, ctx)
    }

    /// What the key of a `Join` holds for the caller. None if there are several keys.
    fn supply(&self, caller: (Caller, Role), conditions: &Conditions<'_>, now: Now) -> Option<Supply> {
        let Now { instant, wall_ms } = now;
        let [(key, condition)] = conditions.as_slice() else { return None };
        let elements = condition.elements(&self.keyspace, key, wall_ms);
        let share = self.waiters.as_ref().map_or(elements, |it| it.share(caller, (key, condition), elements, instant));
        Some(match elements {
            0 if matches!(condition, Condition::Holds(_)) && self.keyspace.get(key, wall_ms).is_some() => {
                Supply::WrongType
            }
            0 => Supply::Empty,
            _ => Supply::Share(u32::try_from(share).unwrap_or(u32::MAX)),
        })
    }

    /// Applies `update` to the wait queues, unless the request could not be executed. Returns `status` unchanged.
    fn update_waiters(
        &mut self,
        replication: &mut Replication,
        status: Status,
        caller: Caller,
        update: Update<'_>,
        ctx: &mut Context,
    ) -> Status {
        match update {
            _ if status == Status::Blocked => {}
            Update::Join(conditions, role) => self.waiters.get_or_insert_default().join(caller, conditions, role, ctx),
            Update::Leave => self.leave(replication, caller, ctx),
            Update::None => {}
        }
        status
    }

    fn conditions<'a>(&mut self, call: Call<'a>, ctx: &mut Context) -> Conditions<'a> {
        let (now, options) = (ctx.now, ctx.shared.options(self.range));
        let mut txn = Txn::new(&mut self.keyspace, ctx.shared.change_log(), now);
        txn.configure(options);
        conditions(call, &mut txn)
    }

    /// Tries a blocking command, unless an earlier blocked client has priority. Leaves its changes, and the stored copy of its
    /// result, in the change log.
    fn run_attempt<'a>(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        (caller, number): (Caller, u64),
        call: Call<'a>,
        ctx: &mut Context,
    ) -> Result<(Reply, Update<'a>), Rejection> {
        let (now, conditions) = (ctx.now, self.conditions(call, ctx));
        let waiters = self.waiters.as_ref();
        if !waiters.is_some_and(|waiters| waiters.must_yield(caller, &conditions, &self.keyspace, now.wall_ms)) {
            let mut reply = ReplyWriter::building();
            self.run(
                replication,
                &Invocation { operation: Operation::Data(call, None), ..*invocation },
                &mut reply,
                ctx,
            );
            let result = match reply.take_response().expect("every handler replies") {
                Response::Reply(result) => result,
                Response::Rejected(rejection) => return Err(rejection),
            };
            match result {
                Reply::Null | Reply::NullArray if !conditions.is_empty() => {}
                result @ Reply::Error(_) => return Ok((result, Update::Leave)),
                result if call.command.writes() => {
                    return Ok((self.receipts(replication).keep_result(caller, number, result, ctx), Update::Leave));
                }
                result => return Ok((result, Update::Leave)),
            }
        }
        let is_offered = |waiters: &_| Waiters::is_offered_to_proxy(waiters, &conditions, &self.keyspace, now.wall_ms);
        let is_presumed = self.waiters.as_deref().is_some_and(is_offered);
        Ok(match self.enter_line((caller, Role::Client(call.demand())), conditions, ctx) {
            (_, update @ Update::Join(..)) if is_presumed => (BlockingReply::Presumed.into(), update),
            entered => entered,
        })
    }

    fn enter_line<'a>(
        &self,
        (caller, role): (Caller, Role),
        conditions: Conditions<'a>,
        ctx: &Context,
    ) -> (Reply, Update<'a>) {
        let is_in_line = self.waiters.as_ref().is_some_and(|waiters| waiters.contains(caller));
        if !is_in_line && ctx.shared.waiter_bytes + waiters::footprint(&conditions) > MAX_WAITER_BYTES {
            return (Reply::error("ERR too many clients are blocked on the keys of this node"), Update::None);
        }
        (BlockingReply::Blocked(resolved_ids(&conditions)).into(), Update::Join(conditions, role))
    }

    fn leave(&mut self, replication: &mut Replication, caller: Caller, ctx: &mut Context) {
        let listener = self.waiters.as_mut().and_then(|waiters| waiters.remove(caller, ctx));
        self.answer_listeners(replication, listener, BlockingReply::Woken, ctx);
    }

    /// Wakes the blocked clients that are entitled to a ready key, and handles those whose deadline has passed.
    pub(super) fn wake_waiters(&mut self, replication: &mut Replication, ctx: &mut Context) {
        let Some(mut waiters) = self.waiters.take() else { return };
        let idle = waiters.expire(ctx);
        self.answer_listeners(replication, idle, BlockingReply::Idle, ctx);
        if !self.is_lent() {
            self.answer_listeners(replication, waiters.wake(&self.keyspace, ctx.now), BlockingReply::Woken, ctx);
        }
        self.waiters = Some(waiters).filter(|waiters| !waiters.is_empty());
    }

    /// Answers the `Await` requests of blocked clients. A head without leases may not reply (guard G11 in docs/internals/protocol.md), so it
    /// has the router resend them.
    fn answer_listeners(
        &mut self,
        replication: &mut Replication,
        listeners: impl IntoIterator<Item = ReplyTo>,
        reply: BlockingReply,
        ctx: &mut Context,
    ) {
        for ReplyTo { ticket, place, .. } in listeners {
            let outcome = match replication.may_reply(ctx) {
                true => Outcome::Replied(reply.clone().into()),
                false => Outcome::NotApplied(NotApplied::Held),
            };
            ctx.answer(ticket, place, outcome);
        }
    }

    /// Drops all blocked clients, because this node is no longer the head. They retry at the new head.
    pub(super) fn dismiss_waiters(&mut self, replication: &Replication, ctx: &mut Context) {
        self.purge = None;
        let Some(mut waiters) = self.waiters.take() else { return };
        for ReplyTo { ticket, place, .. } in waiters.remove_all(|_| true, ctx) {
            ctx.answer(ticket, place, Outcome::NotApplied(NotApplied::NotHead(replication.epoch())));
        }
    }

    /// Drops the blocked clients of a node whose link broke, so that they hold up no others. Returns whether the range had any
    /// blocked clients.
    pub fn drop_waiters_of(&mut self, replication: &mut Replication, node: NodeId, ctx: &mut Context) -> bool {
        let Some(waiters) = &mut self.waiters else { return false };
        let listeners = waiters.remove_all(|(from, _)| from == node, ctx);
        self.answer_listeners(replication, listeners, BlockingReply::Woken, ctx);
        true
    }

    /// Wakes and drops all blocked clients, because their keys may belong to other ranges now.
    pub(super) fn wake_all_waiters(&mut self, replication: &mut Replication, ctx: &mut Context) {
        let Some(mut waiters) = self.waiters.take() else { return };
        let listeners = waiters.remove_all(|_| true, ctx);
        self.answer_listeners(replication, listeners, BlockingReply::Woken, ctx);
    }

    /// Whether a key that clients are blocked on has changed, so that `settle` must be called to wake them.
    #[inline]
    pub(super) fn may_wake(&self) -> bool {
        self.waiters.as_ref().is_some_and(|waiters| waiters.has_changed_keys())
    }

    /// When a blocked client next times out, or old stored results (receipts) are next deleted.
    pub(super) fn next_blocking_deadline(&self) -> Option<Instant> {
        let waiters = self.waiters.as_ref().and_then(|waiters| waiters.deadline());
        waiters.into_iter().chain(self.purge.map(|purge| purge.at)).min()
    }
}

/// The stream IDs that a blocked `XREAD` waits behind, with `$` and `+` resolved, so that its retries use the same IDs.
fn resolved_ids(conditions: &Conditions<'_>) -> Vec<Bytes> {
    let id = |(_, condition): &(_, Condition)| match condition {
        Condition::EntryAfter(id) => Some(id.to_string().into()),
        Condition::Holds(_) | Condition::Undelivered(_) | Condition::Claimable(..) => None,
    };
    conditions.iter().filter_map(id).collect()
}
