//! The head's part in blocking commands such as `BLPOP`. A blocked client is called a *waiter*.
//!
//! A client waits in its session. The head only keeps the order of the waiters and wakes them (`waiters`), so it never pops for a client
//! that has gone. A woken session makes another attempt, which is an ordinary numbered write.
//!
//! - An attempt either ends the command or puts its waiter in line, in one step, so no write in between is missed.
//! - An attempt does not run while earlier waiters are entitled to all that one of its keys holds.
//! - Waking is a hint. Whatever loses a waiter, such as a change of head, makes it attempt again.

mod receipts;
mod waiters;

use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::blocking::{BlockingReply, Condition, Supply, WaiterId, conditions};
use keyval_engine::commands::{Args, Call, ReplyWriter, Txn, errors};
use keyval_messages::client::Reply;
use keyval_messages::request::{BlockingStep, FirstClient, NotApplied, Outcome};
use keyval_messages::response::Response;
use keyval_types::{FeatureLevel, NodeId, Now, RangeId};

pub(super) use waiters::Waiters;
#[cfg(test)]
pub(in crate::chain) use waiters::{BACKLOG, GRACE, MAX_IN_TURN};

use self::receipts::Receipts;
use self::waiters::Role;
use super::execute::{Blocked, Invocation, Operation, Status, respond, take_reply};
use super::{Executor, ReplyTo};
use crate::chain::context::Context;
use keyval_replication::Replication;

/// The limit on the memory of one store's blocked clients. A client that is blocked on one short key takes about 400 bytes.
pub(in crate::chain) const MAX_WAITER_BYTES: usize = 64 << 20;

/// The longest that the head holds an `Await`, the long-poll request with which a blocked client waits to be woken.
const MAX_HOLD: Duration = Duration::from_secs(60);

/// Identifies a blocked client in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Caller {
    /// The range of its keys.
    pub range: RangeId,
    /// The node that it is connected to.
    pub node: NodeId,
    pub waiter: WaiterId,
}

type Conditions<'a> = Vec<(&'a [u8], Condition)>;

/// How a request changes its client's place in the wait queues. It is applied only if the request could be executed.
enum Update<'a> {
    None,
    Join(Conditions<'a>, Role),
    Leave,
}

impl Executor {
    /// Executes one step of a blocking command, such as trying it or waiting to be woken.
    pub(super) fn execute_blocking(
        &mut self,
        replication: &mut Replication,
        caller: Caller,
        (step, command): (BlockingStep, Args<'_>),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Status, Blocked> {
        // These replies depend on no key, so they wait only for valid leases and not for replication.
        let mut known = None;
        if let BlockingStep::Await(hold) = step {
            if self.waiters.listen(caller, invocation.reply_to, ctx.instant() + hold.min(MAX_HOLD)) {
                return Ok(Status::Waiting);
            }
            known = Some(BlockingReply::Woken.into());
        } else if step == BlockingStep::Leave {
            self.leave(replication, caller, ctx);
            known = Some(Reply::ok());
        }
        if let Some(known) = known.take_if(|_| replication.may_reply(ctx)) {
            reply.replace(known);
            return Ok(Status::Replied);
        }
        let mut update = Update::None;
        let (status, _) =
            self.execute_with(replication, invocation, reply, ctx, |executor, replication, reply, ctx| {
                let response;
                (response, update) = match step {
                    BlockingStep::Attempt(number) => {
                        executor.attempt(replication, invocation, (caller, number), command, ctx)?
                    }
                    BlockingStep::Join => executor.join(invocation, (caller, None), command, ctx),
                    BlockingStep::JoinFor(first) => executor.join(invocation, (caller, Some(first)), command, ctx),
                    BlockingStep::Recall(number) => {
                        let receipts = executor.receipts(replication, (caller, number), ctx);
                        (receipts.map_or_else(errors::uncertain, |it| it.recall(ctx)).into(), Update::None)
                    }
                    BlockingStep::Await(_) | BlockingStep::Leave => {
                        (known.expect("it was set above").into(), Update::None)
                    }
                };
                Ok(respond(reply, response))
            })?;
        match update {
            Update::Join(conditions, role) => self.waiters.join(caller, conditions, role, ctx),
            Update::Leave => self.leave(replication, caller, ctx),
            Update::None => {}
        }
        Ok(status)
    }

    /// Tries a blocking command, unless an earlier blocked client has priority. Leaves its changes
    /// in the change log.
    fn attempt<'a>(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        (caller, number): (Caller, u64),
        command: Args<'a>,
        ctx: &mut Context,
    ) -> Result<(Response, Update<'a>), Blocked> {
        let range = caller.range;
        let Some(call) = Call::new(command).filter(|call| call.may_block()) else {
            return Ok((errors::syntax().into(), Update::None));
        };
        if let Some(result) = self.receipts(replication, (caller, number), ctx).and_then(|it| it.find()) {
            return Ok((result.into(), Update::None));
        }
        if let Some(objection) = self.ranges[range].objection(invocation, ctx) {
            return Ok((objection.into(), Update::Leave));
        }
        let wall_ms = ctx.now.wall_ms;
        let conditions = self.conditions(range, call, ctx);
        if !self.waiters.must_yield(caller, &conditions, &self.ranges[range].keyspace, wall_ms) {
            let reply = &mut ReplyWriter::building();
            self.run(replication, &Invocation { operation: Operation::Data(call, None), ..*invocation }, reply, ctx)?;
            match take_reply(reply) {
                Response::Reply(Reply::Null | Reply::NullArray) if !conditions.is_empty() => {}
                response => {
                    if let Response::Reply(result) = &response
                        && !ctx.shared.change_log().is_empty()
                        && call.command.writes()
                        && let Some(receipts) = self.receipts(replication, (caller, number), ctx)
                    {
                        receipts.keep(result, ctx);
                    }
                    return Ok((response, Update::Leave));
                }
            }
        }
        let is_presumed = self.waiters.is_offered_to_proxy(range, &conditions, &self.ranges[range].keyspace, wall_ms);
        let blocked =
            if is_presumed { BlockingReply::Presumed } else { BlockingReply::Blocked(resolved_ids(&conditions)) };
        Ok(self.enter_line((caller, Role::Client(call.demand())), conditions, blocked.into(), ctx))
    }

    /// None once the mesh has no node of 0.7.0.
    fn receipts(
        &self,
        replication: &Replication,
        (caller, attempt): (Caller, u64),
        ctx: &Context,
    ) -> Option<Receipts<'_>> {
        let keyspace = &self.ranges[caller.range].keyspace;
        let receipts = Receipts { keyspace, sequence: replication.log().next_sequence(), caller, attempt };
        (ctx.shared.env.mesh.feature_level() < FeatureLevel::NUMBERED_POPS).then_some(receipts)
    }

    /// Adds a coordinator to the wait queues of some keys in one range. It is woken at once if one of the keys is ready.
    fn join<'a>(
        &mut self,
        invocation: &Invocation<'_>,
        (caller, first): (Caller, Option<FirstClient>),
        command: Args<'a>,
        ctx: &mut Context,
    ) -> (Response, Update<'a>) {
        if let Some(objection) = self.ranges[caller.range].objection(invocation, ctx) {
            return (objection.into(), Update::Leave);
        }
        let Some(call) = Call::new(command) else { return (errors::syntax().into(), Update::None) };
        let conditions = self.conditions(caller.range, call, ctx);
        // The command will fail, so nobody is queued. An `Await` then returns at once, and each client's try reports the error.
        if conditions.is_empty() {
            return (Supply::Share(u32::MAX).reply(Vec::new()).into(), Update::Leave);
        }
        let role = Role::Proxy(first.map(|first| (first.number, invocation.reply_to.since - first.waited)));
        let reply = match self.supply((caller, role), &conditions, ctx.now) {
            Some(supply) => supply.reply(resolved_ids(&conditions)),
            None => BlockingReply::Blocked(resolved_ids(&conditions)).into(),
        };
        self.enter_line((caller, role), conditions, reply, ctx)
    }

    /// What the key of a `Join` holds for the caller. None if there are several keys.
    fn supply(&self, (caller, role): (Caller, Role), conditions: &Conditions<'_>, now: Now) -> Option<Supply> {
        let [(key, condition)] = conditions.as_slice() else { return None };
        let keyspace = &self.ranges[caller.range].keyspace;
        let elements = condition.elements(keyspace, key, now.wall_ms);
        let share = self.waiters.share((caller, role), (key, condition), elements, now.instant);
        Some(match elements {
            0 if matches!(condition, Condition::Holds(_)) && keyspace.get(key, now.wall_ms).is_some() => {
                Supply::WrongType
            }
            0 => Supply::Empty,
            _ => Supply::Share(u32::try_from(share).unwrap_or(u32::MAX)),
        })
    }

    fn conditions<'a>(&mut self, range: RangeId, call: Call<'a>, ctx: &mut Context) -> Conditions<'a> {
        let context = ctx.call_context(range);
        conditions(call, &mut Txn::begin(&mut self.ranges[range].keyspace, ctx.shared.change_log(), context))
    }

    /// Puts a client in line with this reply, if there is room for it.
    fn enter_line<'a>(
        &self,
        (caller, role): (Caller, Role),
        conditions: Conditions<'a>,
        reply: Reply,
        ctx: &Context,
    ) -> (Response, Update<'a>) {
        let is_full = ctx.shared.waiter_bytes + waiters::footprint(&conditions) > MAX_WAITER_BYTES;
        if is_full && !self.waiters.contains(caller) {
            return (Reply::error("ERR too many clients are blocked on the keys of this node").into(), Update::None);
        }
        (reply.into(), Update::Join(conditions, role))
    }

    fn leave(&mut self, replication: &mut Replication, caller: Caller, ctx: &mut Context) {
        answer_listeners(replication, self.waiters.remove(caller, ctx), BlockingReply::Woken, ctx);
    }

    /// Wakes the blocked clients that are entitled to a ready key, and handles those whose deadline has passed.
    #[inline]
    pub(super) fn wake_waiters(&mut self, replication: &mut Replication, ctx: &mut Context) {
        if !self.waiters.is_empty() {
            answer_listeners(replication, self.waiters.expire(ctx), BlockingReply::Idle, ctx);
            answer_listeners(replication, self.waiters.wake(&self.ranges, ctx.now), BlockingReply::Woken, ctx);
        }
    }

    /// Drops all blocked clients, because this head's tenure has ended. They retry at the next head.
    pub(super) fn dismiss_waiters(&mut self, replication: &Replication, ctx: &mut Context) {
        for listener in self.waiters.remove_all(|_| true, ctx) {
            ctx.answer(listener, Outcome::NotApplied(NotApplied::NotHead(replication.epoch())));
        }
    }

    pub fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Wakes and drops some blocked clients, which then attempt their commands again. The caller must have the shard settled.
    pub fn release_waiters(
        &mut self,
        replication: &mut Replication,
        is_selected: impl Fn(Caller) -> bool,
        ctx: &mut Context,
    ) {
        answer_listeners(replication, self.waiters.remove_all(is_selected, ctx), BlockingReply::Woken, ctx);
    }
}

/// Answers the `Await` requests of blocked clients. A head without leases may not reply (guard G11 in docs/internals/protocol.md), so it
/// has the router resend them.
fn answer_listeners(
    replication: &mut Replication,
    listeners: impl IntoIterator<Item = ReplyTo>,
    reply: BlockingReply,
    ctx: &mut Context,
) {
    for listener in listeners {
        let outcome = match replication.may_reply(ctx) {
            true => Outcome::Replied(reply.clone().into()),
            false => Outcome::NotApplied(NotApplied::Held),
        };
        ctx.answer(listener, outcome);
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
