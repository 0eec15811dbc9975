//! The command path of a range: admit, run the handler, commit, reply. Every data command takes it, wherever it comes from.
//!
//! A command arrives in one of two ways. A *queued* command is a request in a step of the store, and may wait in the range's queue. A
//! *direct* command is read by a session from its input buffer between two steps. It is declined where it would have to wait for
//! anything but its own replication, and the session then sends it as a request.
//!
//! - A command that is blocked has had no effect.
//! - A reply leaves only under valid leases, and only when every write that it reflects is clean (guard G11 in docs/protocol.md).
//! - Only a head commits. Another replica answers keyed reads of clean keys, where the mesh allows that (guard G26).

use std::time::Duration;

use keyval_engine::commands::blocking::BlockingRequest;
use keyval_engine::commands::cross_range::{is_oversized, oversized};
use keyval_engine::commands::scripting::Retry;
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::transaction_id::TransactionId;
use keyval_engine::commands::{
    Args, Call, CallRules, ChangeLog, Flags, KeyMap, KeyScope, ReplyWriter, Route, Txn, arg_list, check_write_size,
    errors,
};
use keyval_engine::keyspace::Hint;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::Write;
use keyval_messages::client::{Reply, Request};
use keyval_messages::writes::WriteRef;
use keyval_types::{FeatureLevel, Instant};

use crate::chain::cross_range::{aged_read, is_participant_request};
use crate::chain::queue::{PendingRequest, ReplyKind};
use crate::chain::script::nothing_to_kill;
use crate::chain::{Context, RangeReplica, memory};

/// Identifies the command that a reply belongs to, for a reply that is sent later.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyTo {
    /// Identifies the batch that the command arrived in.
    pub ticket: u64,
    /// The command's index in that batch.
    pub place: u32,
    /// When the command arrived.
    pub since: Instant,
}

/// A command for one range, and how it arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Invocation<'a> {
    pub operation: Operation<'a>,
    pub writes: bool,
    pub is_direct: bool,
    /// Whether the client accepts a read from a replica that is not the head.
    pub replica_reads: bool,
    pub reply_to: ReplyTo,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation<'a> {
    /// A data command, with a lookup hint for its first key if that was prefetched.
    Data(Call<'a>, Option<Hint>),
    /// Any other request, such as `WATCH`, `MESH FOLLOW` or an unknown command from a peer.
    Other(&'a Request),
    /// A request from the coordinator of a cross-range transaction. Its handler checks locks itself.
    Participant,
}

/// The result of trying to execute a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// The reply is in the `ReplyWriter` and may be sent.
    Replied,
    /// Like `Replied`, but the caller must also call `settle`: the command set an expiry, deleted a large collection, queued
    /// messages, or changed a key that clients are blocked on.
    RepliedWithExpiry,
    /// The command has run, and its reply waits for replication or leases. The caller must call `settle`.
    Waiting,
    /// The command cannot run now, and has had no effect.
    Blocked,
}

/// What `admit` found out about a command that may run.
#[derive(Clone, Copy, Debug)]
struct Admission {
    /// The leases allow a reply at this instant. A new head may execute commands without them, and reply later.
    may_reply: bool,
    /// Whether the range has no other replica and no archive, so that a write is committed as soon as it is applied.
    is_unreplicated: bool,
}

impl<'a> Invocation<'a> {
    /// Whether the command is a script or an `EXEC`.
    pub fn is_compound(&self) -> bool {
        matches!(self.operation, Operation::Data(call, _) if call.command.work.is_compound)
    }

    /// The data command, if it accesses only the keys among its arguments.
    #[inline(always)]
    fn keyed(&self) -> Option<Call<'a>> {
        match self.operation {
            Operation::Data(call, _) if call.command.is_keyed() && !call.command.work.is_compound => Some(call),
            _ => None,
        }
    }
}

impl RangeReplica {
    /// Executes a queued request, and answers it now or later. Returns the request if it is blocked.
    pub fn execute_request(&mut self, pending: PendingRequest, ctx: &mut Context) -> Result<(), PendingRequest> {
        let blocked = if self.locks.is_behind_waiter(&pending) { Err(pending) } else { self.try_request(pending, ctx) };
        match blocked {
            Err(pending) if self.locks.has_blocked_request() || self.locks.is_behind_waiter(&pending) => {
                self.locks.wait(pending, ctx);
                Ok(())
            }
            other => other,
        }
    }

    /// Like [`RangeReplica::execute_request`], but also returns a request that has met a lock.
    pub(super) fn try_request(&mut self, pending: PendingRequest, ctx: &mut Context) -> Result<(), PendingRequest> {
        let mut reply = ReplyWriter::building();
        ctx.shared.is_no_touch = pending.request.session & Request::NO_TOUCH != 0;
        let status = {
            let (request, args) = (&pending.request, arg_list(&pending.request.words));
            let command = Call::new(Args(&args));
            let call = command.or_else(|| exec_call(Args(&args)));
            let invocation = Invocation {
                operation: call.map_or(Operation::Other(request), |call| Operation::Data(call, None)),
                writes: request.write,
                is_direct: false,
                // The router sends a read to a replica other than the head only if the client accepts that.
                replica_reads: true,
                reply_to: ReplyTo { ticket: pending.ticket, place: pending.place, since: pending.since },
            };
            ctx.shared.listeners.requester = Some((pending.from, request.session & !Request::NO_TOUCH));
            let status = match call.is_none().then(|| BlockingRequest::parse(Args(&args))).flatten() {
                Some(blocking) => self.execute_blocking(pending.from, blocking, &invocation, &mut reply, ctx),
                None if call.is_none() && is_participant_request(request) => {
                    self.execute_participant(Args(&args), &invocation, &mut reply, ctx)
                }
                None => match (TransactionId::of(Args(&args)), aged_read(Args(&args))) {
                    (Some(id), _) => self.execute_once((pending.from, id), &invocation, &mut reply, ctx),
                    (None, Some(read)) => self.execute_aged(read, &invocation, &mut reply, ctx),
                    (None, None) => self.execute(&invocation, &mut reply, ctx),
                },
            };
            ctx.shared.listeners.requester = None;
            // If a script reached outside this range, a coordinator reruns the transaction and checks its watched keys.
            if !std::mem::take(&mut ctx.shared.scripts.has_escaped) && command.is_none() && status != Status::Blocked {
                self.update_watches(Args(&args), ctx);
            }
            status
        };
        ctx.shared.is_no_touch = false;
        match status {
            Status::Replied | Status::RepliedWithExpiry => pending.answer(take_reply(&mut reply), ctx),
            Status::Waiting => {}
            Status::Blocked if std::mem::take(&mut ctx.shared.scripts.needs_thread) => self.lend(pending, ctx),
            Status::Blocked => return Err(pending),
        }
        Ok(())
    }

    /// Executes a command. `reply` is empty afterwards, unless the status says that it may be sent.
    #[inline(always)]
    pub(crate) fn execute(
        &mut self,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        self.execute_with(
            invocation,
            reply,
            ctx,
            #[inline(always)]
            |replica, reply, ctx| replica.run(invocation, reply, ctx),
        )
    }

    /// Like [`RangeReplica::execute`], with `run` in place of the command's handler.
    #[inline(always)]
    pub(super) fn execute_with(
        &mut self,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
        run: impl FnOnce(&mut Self, &mut ReplyWriter<'_>, &mut Context),
    ) -> Status {
        let Some(admission) = self.admit(invocation, ctx) else { return Status::Blocked };
        let has_transactions = self.has_transactions();
        if has_transactions && !self.passes_locks(invocation, ctx) {
            return Status::Blocked;
        }
        if invocation.writes && !admission.is_unreplicated {
            // The reply will probably wait for replication, so build it as a value instead of encoding it into the output buffer.
            reply.restart_as_value();
        }
        let tally = ctx.shared.change_log().tally.mark();
        run(self, reply, ctx);
        let status = match () {
            () if reply.overflowed() || ctx.shared.scripts.retry.is_some() => Status::Blocked,
            () if matches!(invocation.operation, Operation::Participant)
                && std::mem::take(&mut ctx.shared.is_declined) =>
            {
                Status::Blocked
            }
            () if has_transactions && !ctx.shared.change_log().is_empty() && !self.may_change(invocation, ctx) => {
                Status::Blocked
            }
            () if !ctx.shared.change_log().outbox.is_empty() => self.finish_messages(invocation, admission, reply, ctx),
            () if ctx.shared.change_log().is_empty() => self.finish_read(invocation, admission, reply, ctx),
            () => self.finish_write(invocation, admission, reply, ctx),
        };
        if status == Status::Blocked {
            ctx.shared.scripts.note_blocked(invocation.is_direct);
            if ctx.shared.scripts.needs_thread && self.locks.holder_count() > 0 {
                ctx.shared.scripts.needs_thread = self.may_lend(invocation, ctx);
            }
            ctx.shared.change_log().roll_back(&mut self.keyspace);
            ctx.shared.change_log().tally.roll_back_to(tally);
            reply.restart_as_value();
        } else if matches!(invocation.operation, Operation::Data(..)) {
            ctx.shared.count_command(self.range);
        }
        status
    }

    /// Checks role, leases, pauses and back pressure. None if the command has to wait, or belongs to the head.
    #[inline(always)]
    fn admit(&mut self, invocation: &Invocation<'_>, ctx: &mut Context) -> Option<Admission> {
        if !self.is_head() {
            let is_read = invocation.replica_reads && !invocation.writes && invocation.keyed().is_some();
            return (is_read && self.serves_replica_reads(ctx))
                .then_some(Admission { may_reply: true, is_unreplicated: false });
        }
        if self.is_lent() {
            return None;
        }
        // The leases are checked for the instant of this step, which is also the instant at which the value is read (guard G11).
        let may_reply = self.may_reply(ctx);
        if invocation.is_direct {
            // A command on the fast path must not overtake queued commands, and cannot trigger eviction, which only the store's
            // `step` does.
            if !may_reply
                || self.queue.held() > 0
                || invocation.writes && !memory::allows_direct_write((self.range, &self.chain), ctx.shared)
            {
                return None;
            }
        } else if may_reply || self.may_execute_early(ctx) {
            self.advance_clean(ctx);
        } else {
            return None;
        }
        if invocation.writes && self.writes_wait(ctx) {
            return None;
        }
        Some(Admission { may_reply, is_unreplicated: may_reply && self.is_unreplicated(ctx) })
    }

    /// Runs the command, and leaves its changes in the store's change log.
    #[inline(always)]
    pub(super) fn run(&mut self, invocation: &Invocation<'_>, reply: &mut ReplyWriter<'_>, ctx: &mut Context) {
        if let Some(finished) = ctx.shared.take_finished_script() {
            return reply.replace(finished);
        }
        // A command that may look at any key, such as `DBSIZE`, first has a batch of expired keys deleted (guard G9).
        if invocation.keyed().is_none() && self.expires_now(ctx) {
            self.expire(ctx);
        }
        let (call, hint) = match invocation.operation {
            Operation::Data(call, hint) => (call, hint),
            Operation::Other(request) => {
                let answer = self.follow_reply(&request.words, ctx);
                let answer = answer.or_else(|| self.watch_reply(Args(&arg_list(&request.words)), ctx));
                let answer = answer.or_else(|| nothing_to_kill(request)).or_else(|| self.key_count_reply(request));
                return reply.replace(answer.unwrap_or_else(|| errors::unknown_command(&request.words)));
            }
            Operation::Participant => unreachable!("a coordinator's request has its own handler"),
        };
        if let Some(refusal) = self.refusal(call, ctx) {
            return reply.replace(refusal);
        }
        if is_oversized(call, &self.keyspace, ctx.shared.limits.keys_a_step)
            && ctx.shared.options(self.range).level >= FeatureLevel::LARGE_TRANSACTIONS
        {
            // Only a request passes a coordinator on its way back, so a direct command must become one first.
            match invocation.is_direct {
                true => ctx.shared.scripts.retry = Some(Retry::Later),
                false => ctx.shared.scripts.has_escaped = true,
            }
            return reply.replace(oversized());
        }
        if call.command.work.is_compound
            && let Some(aborted) = self.watch_reply(call.args, ctx)
        {
            return reply.replace(aborted);
        }
        let (now, evicts, options) = (ctx.now, ctx.shared.limits.eviction.evicts(), ctx.shared.options(self.range));
        let nest = || (self.key_scope(ctx), self.refuse_growth(ctx), ctx.shared.scripting(invocation.is_direct));
        let nesting = call.command.work.is_compound.then(nest);
        let is_no_touch = ctx.shared.is_no_touch;
        let log = ctx.shared.change_log.as_deref_mut().expect("no commit is under way");
        let mut txn = Txn::new(&mut self.keyspace, log, now);
        if let Some((scope, out_of_memory, scripting)) = &nesting {
            txn.set_scripting(scripting);
            txn.set_audience(ctx.shared.listeners.audience.as_deref());
            txn.set_rules(CallRules { scope: *scope, read_only: false, out_of_memory: out_of_memory.as_ref() });
        }
        txn.count_reads(evicts);
        txn.set_no_touch(is_no_touch);
        txn.configure(options);
        if let Some((key, hint)) = call.first_key().zip(hint) {
            txn.use_hint(key, hint);
        }
        if let Err(error) = call.run(&mut txn, reply).and_then(|()| check_write_size(log, reply)) {
            log.roll_back(&mut self.keyspace);
            reply.replace(error.into());
        }
        if let Some((.., scripting)) = &nesting {
            (ctx.shared.scripts.retry, ctx.shared.scripts.has_escaped) = (scripting.retry(), scripting.has_escaped());
        }
    }

    /// The keys that belong to this range.
    pub(super) fn key_scope(&self, ctx: &Context) -> KeyScope {
        match ctx.shared.mesh.dictionary().map(|dictionary| dictionary.key_map_of(self.range)) {
            Some(KeyMap::Sharded(ranges)) => KeyScope::Shard { range: self.range, ranges },
            _ => KeyScope::Database,
        }
    }

    /// The error if a command is not allowed now: its feature level is too high, its database has moved, or memory is full.
    #[inline(always)]
    fn refusal(&self, call: Call<'_>, ctx: &Context) -> Option<Reply> {
        if call.command.work.level > FeatureLevel::BASE
            && let Some(Err(refusal)) = ctx.shared.mesh.dictionary().map(|it| it.check_command(call.command))
        {
            return Some(refusal);
        }
        if ctx.shared.databases.is_unused(self.range) && !matches!(call.command.work.route, Route::Every(_)) {
            return Some(errors::database_moved());
        }
        if call.command.flags.has(Flags::DENYOOM) { self.refuse_growth(ctx) } else { None }
    }

    /// The error for a command that may need memory, if a replica of the range has none to spare.
    #[inline]
    pub(super) fn refuse_growth(&self, ctx: &Context) -> Option<Reply> {
        memory::refuse_growth((self.range, &self.chain), ctx.shared)
    }

    /// Finishes a command that changed nothing. If it read a key whose last write is not on all replicas yet, its reply waits for that.
    #[inline(always)]
    fn finish_read(
        &mut self,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let saw_dirty =
            self.clean < self.applied.sequence && self.has_dirty_key(invocation) && !planted::is(Bug::DirtyRead);
        if admission.may_reply && !saw_dirty {
            return Status::Replied;
        }
        if invocation.is_direct || !self.is_head() || !self.has_room_for_reply(admission, ctx) {
            return Status::Blocked;
        }
        self.queue.wait(invocation.reply_to, take_reply(reply), self.applied.sequence, ReplyKind::Read, ctx);
        Status::Waiting
    }

    /// Finishes a command that has changes. That includes a read that found an expired key (guard G9).
    #[inline(always)]
    fn finish_write(
        &mut self,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let Invocation { is_direct, writes, .. } = *invocation;
        let may_wait = |replica: &Self| match is_direct {
            true => writes && replica.queue.has_room(ctx),
            false => replica.has_room_for_reply(admission, ctx),
        };
        if !self.is_head() || !(admission.is_unreplicated || may_wait(self)) || !self.accepts_writes(ctx) {
            return Status::Blocked;
        }
        let expiry = ctx.shared.change_log().earliest_expiry();
        self.commit(invocation, admission, ctx);
        // A write on the fast path replies here only if it is neither replicated nor archived. Otherwise `settle` sends its reply.
        if admission.is_unreplicated || !is_direct && admission.may_reply && self.clean == self.applied.sequence {
            let is_covered = expiry.is_none_or(|expiry| self.wakes_by(expiry, ctx)) && !self.is_sweep_behind();
            return if is_covered && !self.has_announcements() && !self.may_wake() {
                Status::Replied
            } else {
                Status::RepliedWithExpiry
            };
        }
        let kind = if writes { ReplyKind::Write } else { ReplyKind::Read };
        self.queue.wait(invocation.reply_to, take_reply(reply), self.applied.sequence, kind, ctx);
        Status::Waiting
    }

    /// Finishes a command that has published messages or caused keyspace notifications, with or without changes.
    #[inline(never)]
    fn finish_messages(
        &mut self,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let log = ctx.shared.change_log();
        let (is_read, publishes, messages) = (log.is_empty(), log.outbox.publishes(), log.outbox.take());
        let status = match (is_read, publishes) {
            // On the fast path the reply would leave now, ahead of the messages, which only `settle` sends. So the command must be
            // queued.
            (_, true) if invocation.is_direct && (is_read || admission.is_unreplicated) => Status::Blocked,
            (false, _) => self.finish_write(invocation, admission, reply, ctx),
            (true, false) => self.finish_read(invocation, admission, reply, ctx),
            (true, true) if admission.may_reply && self.clean == self.applied.sequence => Status::Replied,
            (true, true) if !self.queue.has_room(ctx) => Status::Blocked,
            (true, true) => {
                self.queue.wait(invocation.reply_to, take_reply(reply), self.applied.sequence, ReplyKind::Write, ctx);
                Status::Waiting
            }
        };
        if status != Status::Blocked && (publishes || !is_read || self.has_room_to_announce(ctx)) {
            self.hold_messages(messages);
        }
        if status == Status::Replied { Status::RepliedWithExpiry } else { status }
    }

    /// Makes the changes in the log the range's next write.
    #[inline(always)]
    fn commit(&mut self, invocation: &Invocation<'_>, admission: Admission, ctx: &mut Context) {
        let mut log: Box<ChangeLog> = ctx.shared.change_log.take().expect("one command runs at a time");
        ctx.shared.memory.count_expired(log.expired());
        if log.expired() > 0 {
            // `NOLOOP` must not hide an expiry from the client that came across it.
            ctx.shared.listeners.requester = None;
        }
        let recipe = match invocation.operation {
            Operation::Data(call, _) => self.recipe(call, &log, ctx),
            Operation::Other(_) | Operation::Participant => None,
        };
        log.pack();
        let owned;
        let write = match log.as_write() {
            Some(write) if recipe.is_none() => write,
            _ => {
                owned = Write { changes: log.to_changes(), recipe };
                WriteRef::Apart(&owned)
            }
        };
        self.record_by(self.next_stamp(), write, ctx, |replica, _, ctx| {
            log.apply(&mut replica.keyspace, |cleared| ctx.shared.garbage.add_keyspace(cleared));
        });
        self.charge_sweep(&log);
        log.finish(|cleared| ctx.shared.garbage.add_keyspace(cleared));
        ctx.shared.change_log = Some(log);
        if admission.is_unreplicated {
            self.clean = self.applied.sequence;
        } else {
            self.advance_clean(ctx);
        }
    }

    /// Whether the reply can be queued, or can be sent at once and so needs no room.
    fn has_room_for_reply(&self, admission: Admission, ctx: &Context) -> bool {
        self.queue.has_room(ctx) || admission.may_reply && !self.waits_for_successor() && !self.is_clean_frozen(ctx)
    }

    fn has_dirty_key(&self, invocation: &Invocation<'_>) -> bool {
        let is_dirty = |key| self.dirty.has(key, self.clean);
        invocation.keyed().is_none_or(|call| call.command.reads_unnamed_keys() || call.keys().any(is_dirty))
    }

    /// Whether the range's timer already fires by this wall-clock time, so that a new expiry needs no `settle` to set it.
    fn wakes_by(&self, expires_ms: u64, ctx: &Context) -> bool {
        let deadline = ctx.instant() + Duration::from_millis(expires_ms.saturating_sub(ctx.now.wall_ms));
        self.alarm.is_some_and(|alarm| alarm <= deadline) && !self.is_expiry_behind()
    }
}

fn take_reply(reply: &mut ReplyWriter<'_>) -> Reply {
    reply.take_value().expect("a reply that may wait is built as a value")
}
