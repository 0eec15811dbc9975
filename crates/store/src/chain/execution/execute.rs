//! The path of every command through a shard: admit, run, commit, reply.
//!
//! A command arrives in one of two ways. A *request* comes in a step of the store, and may be held.
//! A *direct* command is read by a session from its input buffer between two steps. It is declined
//! where it would have to wait, except that a write may wait for replication. The session then sends
//! it as a request.
//!
//! - A command that is blocked has had no effect.
//! - A reply leaves only under valid leases, and only when every write that it reflects is clean
//!   (guard G11 in docs/internals/protocol.md).
//! - A numbered command runs at most once, and its reply is recorded before its write can be
//!   forwarded (guard G28).
//! - Only a head commits. Another replica answers keyed reads of clean keys, where the mesh allows
//!   that (guard G26).

use keyval_engine::commands::{Call, Flags, ReplyWriter};
use keyval_engine::keyspace::Hint;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::response::{Rejection, Response};
use keyval_types::RangeId;

use super::Executor;
use super::cross_range::Conflict;
use super::disk_faults::refuses_writes;
use super::memory::waits_for_memory;
use super::replies::ReplyKind;
use super::request::{PendingRequest, ReplyTo, Session};
use crate::chain::context::{Context, StoreContext};
use crate::exactly_once::{Attempt, WriteId};
use keyval_replication::Replication;
use keyval_replication::Verdict;

/// A command, and how it arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Invocation<'a> {
    pub operation: Operation<'a>,
    /// The command's home. It decides the database, and whose memory limit applies.
    pub range: RangeId,
    /// Whether a data command may use the other ranges of the shard.
    pub spans_shard: bool,
    /// The number of ranges after the home in its shard that a command on all keys covers too.
    pub following: u16,
    pub writes: bool,
    /// None for a direct command.
    pub request: Option<&'a PendingRequest>,
    /// Present if the command is numbered.
    pub id: Option<&'a WriteId>,
    /// Whether the client accepts a read from a replica that is not the head.
    pub replica_reads: bool,
    pub reply_to: ReplyTo,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation<'a> {
    /// A data command, with a lookup hint for its first key or routing key if that was prefetched.
    Data(Call<'a>, Option<Hint>),
    /// Any other request, such as `WATCH`, `MESH FOLLOW` or an unknown command from a peer.
    Other(&'a PendingRequest),
    /// A request from the coordinator of a cross-range transaction. Its handler checks locks itself.
    Participant,
}

/// Where the reply of an executed command is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// It is in the `ReplyWriter`, and may be sent.
    Replied,
    /// The executor has it, and sends it later.
    Waiting,
}

/// Why a command cannot run now. It has had no effect.
#[derive(Clone, Debug)]
pub(crate) enum Blocked {
    /// It waits for leases, for room in the log or for memory. Any step of the shard may bring them.
    Later,
    /// A long script has this range.
    Lent(RangeId),
    /// A cross-range transaction has one of its keys.
    Locked(Box<Conflict>),
    /// Its script is long, and must run on a thread of its own with these ranges.
    NeedsThread(Vec<RangeId>),
}

/// What a handler has left in the `ReplyWriter`. Its changes are in the change log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handled {
    /// The command's reply.
    Done,
    /// Like `Done`, and the handler knows that the reply reflects only clean keys.
    Clean,
    /// A rejection that hands the command to a coordinator, because it needs more than it may use here.
    Escaped,
    /// Like `Escaped`, because of the key groups. That is true without leases, too.
    Relocated,
    /// The reply from the reply log. The handler did not run.
    Repeated,
}

/// What `admit` found out about a command that may run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admission {
    /// The leases allow a reply at this instant. A new head may execute commands without them, and reply later.
    pub may_reply: bool,
    /// Whether the shard has no other replica and no archive, so that a write is committed as soon as it is applied.
    pub is_unreplicated: bool,
}

impl<'a> Invocation<'a> {
    #[inline(always)]
    pub fn is_direct(&self) -> bool {
        self.request.is_none()
    }

    /// The node and client id of a request.
    #[inline(always)]
    pub fn requester(&self) -> Option<Session> {
        self.request.map(PendingRequest::session)
    }

    /// Whether the command is a script or an `EXEC`.
    pub fn is_compound(&self) -> bool {
        matches!(self.operation, Operation::Data(call, _) if call.command.work.is_compound)
    }

    /// Whether the command may need memory.
    pub(super) fn may_grow(&self) -> bool {
        self.is_compound()
            || matches!(self.operation, Operation::Data(call, _) if call.command.flags.has(Flags::DENYOOM))
    }

    /// The data command, if it accesses only the keys among its arguments.
    #[inline(always)]
    pub(super) fn keyed(&self) -> Option<Call<'a>> {
        match self.operation {
            Operation::Data(call, _) if call.command.is_keyed() && !call.command.work.is_compound => Some(call),
            _ => None,
        }
    }

    /// Whether the command is a direct call of this process. If it is answered at once, its reply cannot be lost.
    #[inline(always)]
    fn is_own_direct(&self, id: &WriteId, shared: &StoreContext) -> bool {
        self.is_direct() && (id.sender.node, id.sender.incarnation) == (shared.env.me, shared.env.incarnation)
    }
}

impl Executor {
    /// Executes a direct command. `reply` is empty afterwards, unless the status says that it may be sent.
    #[inline(always)]
    pub fn execute(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Status, Blocked> {
        let executed = self.execute_with(
            replication,
            invocation,
            reply,
            ctx,
            #[inline(always)]
            |executor, replication, reply, ctx| executor.run(replication, invocation, reply, ctx),
        );
        executed.map(|(status, _)| status)
    }

    /// Takes a command through its four steps, with `run` as the second.
    #[inline(always)]
    pub(super) fn execute_with(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
        run: impl FnOnce(&mut Self, &mut Replication, &mut ReplyWriter<'_>, &mut Context) -> Result<Handled, Blocked>,
    ) -> Result<(Status, Handled), Blocked> {
        debug_assert!(ctx.shared.change_log().is_empty(), "an earlier command has left changes");
        let admission = self.admit(replication, invocation, ctx)?;
        if let Some(id) = invocation.id
            && let Some(status) = self.repeat_reply(replication, id, invocation, admission, reply, ctx)?
        {
            return Ok((status, Handled::Repeated));
        }
        self.check_locks(replication, invocation, ctx)?;
        let recorded_id = invocation
            .id
            .filter(|id| replication.is_head() && (invocation.writes || !invocation.is_own_direct(id, ctx.shared)));
        if invocation.writes && !admission.is_unreplicated || recorded_id.is_some() {
            // The reply will probably wait for replication or be recorded, so build it as a value
            // instead of encoding it into the output buffer.
            reply.restart_as_value();
        }
        let log = ctx.shared.change_log();
        log.enter_range(invocation.range);
        let tally = log.tally.mark();
        let checked = run(self, replication, reply, ctx).and_then(|handled| {
            let is_final = self.check_result(replication, invocation, (admission, handled), reply, ctx)?;
            Ok((handled, is_final))
        });
        let (handled, mut is_final) = checked.inspect_err(|_| {
            ctx.shared.change_log().roll_back(&mut self.ranges);
            ctx.shared.change_log().tally.roll_back_to(tally);
            reply.restart_as_value();
        })?;

        // Nothing blocks the command from here on.
        self.count_traffic(invocation, handled, ctx.shared);
        let log = ctx.shared.change_log();
        let has_changes = !log.is_empty();
        let publishes = log.outbox.publishes();
        let messages = (!log.outbox.is_empty()).then(|| log.outbox.take());
        if let Some(id) = recorded_id.filter(|id| !is_final || !invocation.is_own_direct(id, ctx.shared)) {
            record_reply(replication, (id, invocation), has_changes, reply, ctx);
        }
        if has_changes {
            self.commit(replication, invocation, admission, ctx);
        }
        if let Some(messages) = messages {
            if has_changes {
                self.hold_messages(replication, invocation.range, messages, ctx);
            } else if publishes && self.may_write_for(&messages, replication, ctx) {
                self.commit_internal(replication, invocation.range, Vec::new(), ctx);
                self.hold_messages(replication, invocation.range, messages, ctx);
                is_final = false;
            } else if publishes || self.announcements.has_room(ctx) {
                self.hold_unwritten_messages(replication, invocation.range, messages, ctx);
            }
        }
        // A direct write replies here only if it is neither replicated nor archived.
        let is_clean = || !invocation.is_direct() && admission.may_reply && replication.is_clean();
        if is_final || has_changes && (admission.is_unreplicated || is_clean()) {
            return Ok((Status::Replied, handled));
        }
        let kind = ReplyKind::of(if has_changes || invocation.is_direct() { invocation.writes } else { publishes });
        self.reply_later(replication, invocation.reply_to, take_reply(reply), kind, ctx);
        Ok((Status::Waiting, handled))
    }

    /// Checks role, leases, pauses, back pressure and memory. Another replica than the head admits only reads.
    #[inline(always)]
    pub(super) fn admit(
        &self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<Admission, Blocked> {
        let home = invocation.range;
        if !replication.is_head() {
            let is_read = invocation.replica_reads && !invocation.writes && invocation.keyed().is_some();
            require(is_read && replication.serves_replica_reads(ctx))?;
            return Ok(Admission { may_reply: true, is_unreplicated: false });
        }
        if self.ranges[home].is_lent {
            return Err(Blocked::Lent(home));
        }
        // The leases are checked for the instant of this step, at which the value is read (guard G11).
        let may_reply = replication.may_reply(ctx);
        if invocation.is_direct() {
            require(may_reply && !self.held.is_stalled(home))?;
        } else if may_reply || replication.may_execute_early(ctx) {
            replication.advance_clean(ctx);
        } else {
            let objection = self.ranges[home].objection(invocation, ctx);
            require(!invocation.spans_shard && objection == Some(Rejection::Relocated))?;
            return Ok(Admission { may_reply: false, is_unreplicated: false });
        }
        // `run` refuses a write that the archives cannot take, so that must not wait for them.
        if invocation.writes && !refuses_writes(replication, ctx) {
            require(!replication.writes_wait(ctx))?;
            let waits = waits_for_indexes(invocation, ctx.shared)
                || waits_for_memory(replication, home, invocation.is_direct(), || invocation.may_grow(), ctx);
            // A script that has finished on its own thread was admitted when it began.
            require(!waits || ctx.shared.scripts.has_finished())?;
        }
        Ok(Admission { may_reply, is_unreplicated: may_reply && replication.is_unreplicated(ctx) })
    }

    /// Answers a numbered command from the reply log. None if the command may run.
    #[inline]
    pub(super) fn repeat_reply(
        &mut self,
        replication: &mut Replication,
        id: &WriteId,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Option<Status>, Blocked> {
        // Only the head knows whether a read has run before.
        if !replication.is_head() {
            require(id.attempt == Attempt::First)?;
            return Ok(None);
        }
        require(!replication.membership().predates_tenure(Some(id)))?;
        let replies = &mut ctx.shared.resources.replies;
        let Verdict::Answer(answer) = replication.verdict(id, invocation.range, invocation.writes, replies) else {
            return Ok(None);
        };
        let pending = invocation.request.ok_or(Blocked::Later)?;
        if answer.rejection().is_some_and(Rejection::needs_coordinator) {
            self.start_cascade(pending, ctx.shared);
        }
        // The recorded reply may reflect any write so far (guard G11).
        if admission.may_reply && replication.is_clean() {
            reply.respond(answer);
            return Ok(Some(Status::Replied));
        }
        require(self.has_reply_room(ctx))?;
        self.reply_later(replication, invocation.reply_to, answer, ReplyKind::of(invocation.writes), ctx);
        Ok(Some(Status::Waiting))
    }

    /// Checks that a command which has run can be committed and answered. Returns whether its reply
    /// may be sent as it is, because the command has changed nothing and seen only clean keys.
    #[inline(always)]
    fn check_result(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        (admission, handled): (Admission, Handled),
        reply: &ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<bool, Blocked> {
        require(!reply.overflowed())?;
        let is_direct = invocation.is_direct();
        let log = ctx.shared.change_log();
        let has_changes = !log.is_empty();
        let publishes = log.outbox.publishes();
        // A direct reply would leave now, ahead of the messages, which only the shard's step sends.
        require(!(publishes && is_direct && (!has_changes || admission.is_unreplicated)))?;
        // A read has changes too, if it has found an expired key (guard G9).
        if has_changes {
            log.sort_by_range();
            self.check_changed_keys(replication, invocation, ctx)?;
            // `admit` has accepted such a write, and nothing since then can hold up a shard without replicas.
            if invocation.writes && admission.is_unreplicated {
                return Ok(false);
            }
            let may_wait = match is_direct {
                true => invocation.writes && self.has_reply_room(ctx),
                false => self.may_reply_or_wait(replication, admission, ctx),
            };
            require(
                replication.is_head() && (admission.is_unreplicated || may_wait) && replication.accepts_writes(ctx),
            )?;
            return Ok(false);
        }
        let follows_write = || invocation.request.is_some_and(|pending| pending.follows_write);
        let is_clean = replication.is_clean()
            || !publishes && !follows_write() && (handled != Handled::Done || !has_dirty_key(replication, invocation));
        if handled == Handled::Relocated || admission.may_reply && is_clean {
            return Ok(true);
        }
        // A write without effect, such as `SADD` of a present member, waits like any other if it can
        // be resent. As a request, it would take the rest of its pipeline off the direct route.
        let is_resendable = invocation.writes && invocation.id.is_some() && invocation.keyed().is_some();
        let may_wait = match is_direct {
            true => is_resendable && self.has_reply_room(ctx),
            false => self.may_reply_or_wait(replication, admission, ctx),
        };
        require(replication.is_head() && may_wait)?;
        Ok(false)
    }

    /// Whether a reply can be queued, or can be sent at once and so needs no room.
    fn may_reply_or_wait(&self, replication: &Replication, admission: Admission, ctx: &Context) -> bool {
        self.has_reply_room(ctx)
            || admission.may_reply
                && !replication.downstream().waits_for_successor()
                && !replication.authority().is_clean_frozen(ctx.instant())
    }
}

/// Blocks the command for now, unless the condition holds.
#[inline(always)]
pub(super) fn require(condition: bool) -> Result<(), Blocked> {
    if condition { Ok(()) } else { Err(Blocked::Later) }
}

/// Whether a write may add to the queues of the search indexes, and must wait until those are shorter.
#[inline(always)]
fn waits_for_indexes(invocation: &Invocation<'_>, shared: &StoreContext) -> bool {
    let is_indexed = |call: Call<'_>| call.keys().any(|key| shared.indexes.covers(invocation.range, key));
    shared.indexes.holds_writes
        && matches!(invocation.operation, Operation::Data(call, _) if invocation.is_compound() || is_indexed(call))
}

/// Whether a command may have read a key whose last write is not on all replicas yet.
fn has_dirty_key(replication: &Replication, invocation: &Invocation<'_>) -> bool {
    let is_dirty = |key: &[u8]| replication.log().is_dirty(key);
    let may_be_dirty = |call: Call<'_>| call.command.reads_unnamed_keys() || call.keys().any(is_dirty);
    invocation.keyed().is_none_or(may_be_dirty) && !planted::is(Bug::DirtyRead)
}

/// Adds a reply to the reply log, with the last entry of the write that follows.
#[inline]
pub(super) fn record_reply(
    replication: &mut Replication,
    (id, invocation): (&WriteId, &Invocation<'_>),
    has_changes: bool,
    reply: &mut ReplyWriter<'_>,
    ctx: &mut Context,
) {
    let response = take_reply(reply);
    let log = ctx.shared.change_log();
    let entries = if has_changes { log.clones().len() + log.by_range().count() } else { 1 };
    let is_pop =
        || invocation.keyed().is_some_and(Call::may_block) || invocation.request.is_some_and(|it| it.kind.is_attempt());
    replication.record_reply(id, &response, entries, is_pop, &mut ctx.shared.resources.replies);
    reply.respond(response);
}

/// Makes a response the result of a handler.
pub(super) fn respond(reply: &mut ReplyWriter<'_>, response: Response) -> Handled {
    let handled = match response.rejection() {
        Some(Rejection::Relocated) => Handled::Relocated,
        Some(Rejection::Escaped | Rejection::Oversized) => Handled::Escaped,
        _ => Handled::Done,
    };
    reply.respond(response);
    handled
}

/// Rejects a command. Only a head hands one to a coordinator, and only a request passes a
/// coordinator on its way back.
#[cold]
pub(super) fn reject(
    rejection: Rejection,
    replication: &Replication,
    invocation: &Invocation<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Handled, Blocked> {
    require(!invocation.is_direct() && (rejection == Rejection::Stale || replication.is_head()))?;
    Ok(respond(reply, rejection.into()))
}

#[inline]
pub(super) fn done(reply: &mut ReplyWriter<'_>, value: Reply) -> Handled {
    reply.replace(value);
    Handled::Done
}

pub(super) fn take_reply(reply: &mut ReplyWriter<'_>) -> Response {
    reply.take_response().expect("a reply that may wait is built as a value")
}
