//! The command path of a range: admit, run the handler, commit, reply. Every data command takes it, wherever it comes from.
//!
//! A command arrives in one of two ways. A *queued* command is a request in a step of the store, and may wait in the range's queue. A
//! *direct* command is read by a session from its input buffer between two steps. It is declined where it would have to wait for
//! anything but its own replication, and the session then sends it as a request.
//!
//! - A command that is blocked has had no effect.
//! - A reply leaves only under valid leases, and only when every write that it reflects is clean (guard G11 in docs/internals/protocol.md).
//! - A numbered command runs at most once, and its reply is recorded before its write can be forwarded (guard G28).
//! - Only a head commits. Another replica answers keyed reads of clean keys, where the mesh allows that (guard G26).

use std::time::Duration;

use keyval_engine::commands::cross_range::is_oversized;
use keyval_engine::commands::scripting::Retry;
use keyval_engine::commands::transaction::exec_routing_key;
use keyval_engine::commands::{Call, CallRules, ChangeLog, Flags, ReplyWriter, Txn, check_write_size};
use keyval_engine::keyspace::Hint;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::Write;
use keyval_messages::client::Reply;
use keyval_messages::response::{Rejection, Response};
use keyval_messages::writes::{Target, WriteRef};
use keyval_types::{FeatureLevel, Instant};

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::execution::command_replay::recipe;
use crate::chain::execution::groups::object;
use crate::chain::execution::memory::{refuse_growth, waits_for_memory};
use crate::chain::execution::queue::{PendingRequest, ReplyKind, Session};
use crate::chain::execution::shard::{AllRanges, Span};
use crate::chain::replication::Replication;
use crate::chain::replication::replies::Verdict;
use crate::exactly_once::{Attempt, WriteId};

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
    /// The request of a queued command. None for a direct one.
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

/// What has become of a command's handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handled {
    /// It has left its reply, and its changes in the change log.
    Done,
    /// Its reply hands the command to a coordinator, because a script reached outside the range or the command is too large.
    Escaped,
    /// Like `Escaped`, because of the key groups. The reply reflects no key, so it waits for nothing.
    Relocated,
    /// It did not run, because the command is blocked or is answered from the reply log.
    Skipped,
    /// It must be rolled back and run again later, for example once a lock is free.
    MustWait,
    /// It must be rolled back, and its long script must run on a thread of its own.
    NeedsThread,
}

impl Handled {
    #[inline(always)]
    pub fn has_reply(self) -> bool {
        matches!(self, Self::Done | Self::Escaped | Self::Relocated)
    }
}

/// What `admit` found out about a command that may run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admission {
    /// The leases allow a reply at this instant. A new head may execute commands without them, and reply later.
    pub may_reply: bool,
    /// Whether the range has no other replica and no archive, so that a write is committed as soon as it is applied.
    is_unreplicated: bool,
}

impl<'a> Invocation<'a> {
    #[inline(always)]
    pub fn is_direct(&self) -> bool {
        self.request.is_none()
    }

    /// The node and client id of a queued command.
    #[inline(always)]
    pub fn requester(&self) -> Option<Session> {
        self.request.map(|pending| (pending.from, pending.request.session))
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
    fn keyed(&self) -> Option<Call<'a>> {
        match self.operation {
            Operation::Data(call, _) if call.command.is_keyed() && !call.command.work.is_compound => Some(call),
            _ => None,
        }
    }
}

impl Execution {
    /// Executes a command. `reply` is empty afterwards, unless the status says that it may be sent.
    #[inline(always)]
    pub fn execute(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        self.execute_with(
            replication,
            invocation,
            reply,
            ctx,
            #[inline(always)]
            |execution, replication, reply, ctx| execution.run(replication, invocation, reply, ctx),
        )
    }

    /// Like [`Execution::execute`], with `run` in place of the command's handler.
    #[inline(always)]
    pub(super) fn execute_with(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
        run: impl FnOnce(&mut Self, &mut Replication, &mut ReplyWriter<'_>, &mut Context) -> Handled,
    ) -> (Status, Handled) {
        self.execute_in(
            replication,
            None,
            invocation,
            reply,
            ctx,
            #[inline(always)]
            |execution, replication, _, reply, ctx| run(execution, replication, reply, ctx),
        )
    }

    /// Like [`Execution::execute_with`]. With a `span`, `run` may use the other ranges of the shard, and
    /// checks the locks and the key groups itself.
    #[inline(always)]
    pub(super) fn execute_in(
        &mut self,
        replication: &mut Replication,
        mut span: Option<&mut Span<'_, '_>>,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
        run: impl FnOnce(
            &mut Self,
            &mut Replication,
            Option<&mut Span<'_, '_>>,
            &mut ReplyWriter<'_>,
            &mut Context,
        ) -> Handled,
    ) -> (Status, Handled) {
        let Some(admission) = self.admit(replication, invocation, ctx) else {
            return (Status::Blocked, Handled::Skipped);
        };
        if let Some(id) = invocation.id
            && let Some(status) = self.admit_numbered(replication, id, invocation, admission, reply, ctx)
        {
            return (status, Handled::Skipped);
        }
        let has_transactions = span.is_none() && self.has_transactions();
        if has_transactions && !invocation.is_cascaded() && !self.passes_locks(replication, invocation, ctx) {
            return (Status::Blocked, Handled::Skipped);
        }
        let recorded_id = invocation
            .id
            .filter(|id| replication.is_head() && (invocation.writes || !is_own_direct(id, invocation, ctx)));
        if invocation.writes && !admission.is_unreplicated || recorded_id.is_some() {
            // The reply will probably wait for replication or be recorded, so build it as a value instead of encoding it into the
            // output buffer.
            reply.restart_as_value();
        }
        let tally = ctx.shared.change_log().tally.mark();
        let mut handled = run(self, replication, span.as_deref_mut(), reply, ctx);
        let has_changes = !ctx.shared.change_log().is_empty();
        let is_blocked = reply.overflowed()
            || !handled.has_reply()
            || has_transactions && has_changes && !self.may_change(replication, invocation, ctx);
        if ctx.shared.groups.is_active() && !is_blocked && handled == Handled::Done {
            self.note_fenced_command(replication, span.is_some(), invocation, ctx.shared);
        }
        let entry = match recorded_id {
            Some(id) if !is_blocked && (has_changes || !is_own_direct(id, invocation, ctx)) => {
                let value = take_reply(reply);
                let log_entries =
                    if span.is_some() && has_changes { ctx.shared.change_log().by_range().count() } else { 1 };
                let length = replication.record_reply(id, &value, log_entries, &mut ctx.shared.replies);
                reply.respond(value);
                Some(length)
            }
            _ => None,
        };
        let status = match () {
            () if is_blocked => Status::Blocked,
            () if !ctx.shared.change_log().outbox.is_empty() => {
                self.finish_messages(replication, span.as_deref_mut(), invocation, admission, reply, ctx)
            }
            () if has_changes => self.finish_write(replication, span.as_deref_mut(), invocation, admission, reply, ctx),
            () if handled == Handled::Relocated => Status::Replied,
            () => self.finish_read(replication, span.as_deref(), invocation, admission, reply, ctx),
        };
        if status == Status::Blocked {
            if let Some(length) = entry {
                replication.retract_reply(length, &mut ctx.shared.replies);
            }
            if handled == Handled::NeedsThread && span.is_none() && !self.may_start_thread(replication, invocation, ctx)
            {
                handled = Handled::MustWait;
            }
            match span {
                None => ctx.shared.change_log().roll_back(&mut self.keyspace),
                Some(span) => ctx.shared.change_log().roll_back(&mut AllRanges { home: self, siblings: span.siblings }),
            }
            ctx.shared.change_log().tally.roll_back_to(tally);
            reply.restart_as_value();
        } else if matches!(invocation.operation, Operation::Data(..)) {
            ctx.shared.count_command(self.range);
            if span.is_some() {
                self.count_multi_key();
            }
            if let Some(pending) = invocation.request {
                self.count_forwarded(pending.from, ctx.shared);
            }
        }
        (status, handled)
    }

    /// Whether a long script may start now. A command on the fast path gets a thread only when it is resent as a request.
    #[cold]
    fn may_start_thread(&mut self, replication: &Replication, invocation: &Invocation<'_>, ctx: &mut Context) -> bool {
        !invocation.is_direct()
            && !ctx.shared.scripts.is_reclaiming
            && !ctx.shared.scripts.is_awaited(self.range)
            && (self.locks.holder_count() == 0 || self.may_lend(replication, invocation, ctx))
    }

    /// Answers or blocks a numbered command that must not run. None if it may run.
    #[inline]
    fn admit_numbered(
        &mut self,
        replication: &mut Replication,
        id: &WriteId,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Option<Status> {
        // Only the head knows whether a read has run before.
        if !replication.is_head() {
            return (id.attempt != Attempt::First).then_some(Status::Blocked);
        }
        if replication.predates_tenure(Some(id)) {
            return Some(Status::Blocked);
        }
        let Verdict::Answer(answer) = replication.verdict(id, invocation.writes, &mut ctx.shared.replies) else {
            return None;
        };
        self.repeat_cascade(invocation, &answer, ctx.shared);
        // The recorded reply may reflect any write so far (guard G11).
        Some(match () {
            () if invocation.is_direct() => Status::Blocked,
            () if admission.may_reply && replication.is_clean() => {
                reply.respond(answer);
                Status::Replied
            }
            () if !self.queue.has_room(ctx) => Status::Blocked,
            () => {
                let kind = if invocation.writes { ReplyKind::Write } else { ReplyKind::Read };
                self.queue.wait(invocation.reply_to, answer, replication.applied().sequence, kind, ctx);
                Status::Waiting
            }
        })
    }

    /// Checks role, leases, pauses, back pressure and memory. None if the command has to wait, or belongs to the head.
    #[inline(always)]
    pub(super) fn admit(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Option<Admission> {
        if !replication.is_head() {
            let is_read = invocation.replica_reads && !invocation.writes && invocation.keyed().is_some();
            return (is_read && replication.serves_replica_reads(ctx))
                .then_some(Admission { may_reply: true, is_unreplicated: false });
        }
        if self.is_lent() {
            return None;
        }
        // The leases are checked for the instant of this step, which is also the instant at which the value is read (guard G11).
        let may_reply = replication.may_reply(ctx);
        if invocation.is_direct() {
            // A command on the fast path must not overtake queued commands.
            if !may_reply || self.queue.held() > 0 {
                return None;
            }
        } else if may_reply || replication.may_execute_early(ctx) {
            replication.advance_clean(ctx);
        } else {
            let admission = Admission { may_reply: false, is_unreplicated: false };
            let is_fenced = invocation.request.is_some_and(|pending| !pending.request.spans_shard);
            return (is_fenced && self.fence().will_relocate(invocation, ctx)).then_some(admission);
        }
        if invocation.writes && (replication.writes_wait(ctx) || self.waits_for_indexes(invocation, ctx.shared)) {
            return None;
        }
        // A script that has finished on its own thread was admitted when it began.
        if invocation.writes
            && waits_for_memory(replication, self.range, invocation.is_direct(), || invocation.may_grow(), ctx)
            && !ctx.shared.scripts.has_finished()
        {
            return None;
        }
        Some(Admission { may_reply, is_unreplicated: may_reply && replication.is_unreplicated(ctx) })
    }

    /// Whether a write may add to the queues of the search indexes, and must wait until those are shorter.
    #[inline(always)]
    fn waits_for_indexes(&self, invocation: &Invocation<'_>, shared: &StoreContext) -> bool {
        let is_indexed = |call: Call<'_>| call.keys().any(|key| shared.indexes.covers(self.range, key));
        shared.indexes.holds_writes
            && !shared.scripts.has_finished()
            && matches!(invocation.operation, Operation::Data(call, _) if invocation.is_compound() || is_indexed(call))
    }

    /// Runs the command, and leaves its changes in the store's change log.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Handled {
        if let Some(finished) = ctx.shared.take_finished_script() {
            return respond(reply, finished);
        }
        if let Some(objection) = self.fence().objection(invocation, ctx) {
            return object(replication, objection, invocation, reply);
        }
        // A command that may look at any key, such as `DBSIZE`, first has a batch of expired keys deleted (guard G9).
        if invocation.keyed().is_none() && self.expires_now(ctx) {
            self.expire(replication, ctx);
        }
        let (call, hint) = match invocation.operation {
            Operation::Data(call, hint) => (call, hint),
            Operation::Other(pending) => return done(reply, self.other_reply(replication, pending, ctx)),
            Operation::Participant => unreachable!("a coordinator's request has its own handler"),
        };
        if let Some(refusal) = self.refusal(replication, call, ctx) {
            return done(reply, refusal);
        }
        if is_oversized(call, &self.keyspace, ctx.shared.limits.keys_a_step) {
            // Only a request passes a coordinator on its way back, so a direct command must become one first.
            return if invocation.is_direct() {
                Handled::MustWait
            } else {
                respond(reply, Rejection::Oversized.into())
            };
        }
        if call.command.work.is_compound
            && let Some(aborted) = self.watch_reply(replication, call.args, ctx)
        {
            return done(reply, aborted);
        }
        let (now, evicts, options) = (ctx.now, ctx.shared.memory.evicts(), ctx.shared.options(self.range));
        let is_compound = call.command.work.is_compound;
        let out_of_memory = if is_compound { refuse_growth(replication, self.range, ctx) } else { None };
        // A direct transaction has no scripts.
        let may_run_script = is_compound && !(invocation.is_direct() && exec_routing_key(call).is_some());
        let scripting = may_run_script.then(|| ctx.shared.scripting(invocation.is_direct()));
        let log = ctx.shared.change_log.as_deref_mut().expect("no commit is under way");
        let mut txn = Txn::new(&mut self.keyspace, log, now);
        if let Some(scripting) = &scripting {
            txn.set_scripting(scripting);
        }
        if is_compound {
            let scope = ctx.shared.groups.scope(self.range, ctx.shared.cleared.of(self.range), now.wall_ms);
            txn.set_audience(ctx.shared.listeners.audience.as_deref());
            txn.set_rules(CallRules { scope, read_only: false, out_of_memory: out_of_memory.as_ref() });
        }
        txn.count_reads(evicts);
        txn.set_no_touch(invocation.request.is_some_and(PendingRequest::is_no_touch));
        txn.configure(options);
        if let Some(hint) = hint
            && let Some(key) = call.first_key().or_else(|| exec_routing_key(call))
        {
            txn.use_hint(key, hint);
        }
        if let Err(error) = call.run(&mut txn, reply).and_then(|()| check_write_size(log, reply)) {
            log.roll_back(&mut self.keyspace);
            reply.replace(error.into());
        }
        let Some(scripting) = &scripting else { return Handled::Done };
        match scripting.retry() {
            Some(Retry::Later) => Handled::MustWait,
            Some(Retry::OnOwnThread) => Handled::NeedsThread,
            None => scripting.rejection().map_or(Handled::Done, |it| object(replication, it, invocation, reply)),
        }
    }

    /// The error if a command is not allowed now: its feature level is too high, or memory is full.
    #[inline(always)]
    pub(super) fn refusal(&self, replication: &Replication, call: Call<'_>, ctx: &Context) -> Option<Reply> {
        if call.command.work.level > FeatureLevel::OLDEST_LIVE
            && let Some(Err(refusal)) = ctx.shared.mesh.dictionary().map(|it| it.check_command(call.command))
        {
            return Some(refusal);
        }
        if call.command.flags.has(Flags::DENYOOM) { refuse_growth(replication, self.range, ctx) } else { None }
    }

    /// Finishes a command that changed nothing. If it read a key whose last write is not on all replicas yet, its reply waits for that.
    #[inline(always)]
    fn finish_read(
        &mut self,
        replication: &Replication,
        span: Option<&Span<'_, '_>>,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let saw_dirty =
            !replication.is_clean() && has_dirty_key(replication, span, invocation) && !planted::is(Bug::DirtyRead);
        if admission.may_reply && !saw_dirty {
            return Status::Replied;
        }
        if invocation.is_direct() || !replication.is_head() || !self.has_room_for_reply(replication, admission, ctx) {
            return Status::Blocked;
        }
        self.queue.wait(invocation.reply_to, take_reply(reply), replication.applied().sequence, ReplyKind::Read, ctx);
        Status::Waiting
    }

    /// Finishes a command that has changes. That includes a read that found an expired key (guard G9).
    #[inline(always)]
    fn finish_write(
        &mut self,
        replication: &mut Replication,
        span: Option<&mut Span<'_, '_>>,
        invocation: &Invocation<'_>,
        admission: Admission,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Status {
        let is_direct = invocation.is_direct();
        let writes = invocation.writes;
        let may_wait = || match is_direct {
            true => writes && self.queue.has_room(ctx),
            false => self.has_room_for_reply(replication, admission, ctx),
        };
        // `admit` has accepted this write, and nothing that is committed since then can hold up a range without replicas.
        let is_admitted = writes && admission.is_unreplicated;
        let is_accepted = is_admitted
            || replication.is_head() && (admission.is_unreplicated || may_wait()) && replication.accepts_writes(ctx);
        if !is_accepted {
            return Status::Blocked;
        }
        let expiry = if span.is_none() { ctx.shared.change_log().earliest_expiry() } else { None };
        let has_touched = self.commit(replication, span, invocation, admission, ctx);
        // A write on the fast path replies here only if it is neither replicated nor archived. Otherwise `settle` sends its reply.
        if admission.is_unreplicated || !is_direct && admission.may_reply && replication.is_clean() {
            return if !has_touched && self.announcements.is_empty() && !self.is_unsettled_by(expiry, ctx) {
                Status::Replied
            } else {
                Status::RepliedWithExpiry
            };
        }
        let kind = if writes { ReplyKind::Write } else { ReplyKind::Read };
        self.queue.wait(invocation.reply_to, take_reply(reply), replication.applied().sequence, kind, ctx);
        Status::Waiting
    }

    /// Finishes a command that has published messages or caused keyspace notifications, with or without changes.
    #[inline(never)]
    fn finish_messages(
        &mut self,
        replication: &mut Replication,
        span: Option<&mut Span<'_, '_>>,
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
            (_, true) if invocation.is_direct() && (is_read || admission.is_unreplicated) => Status::Blocked,
            (false, _) => self.finish_write(replication, span, invocation, admission, reply, ctx),
            (true, false) => self.finish_read(replication, span.as_deref(), invocation, admission, reply, ctx),
            (true, true) if admission.may_reply && replication.is_clean() => Status::Replied,
            (true, true) if !self.queue.has_room(ctx) => Status::Blocked,
            (true, true) => {
                self.queue.wait(
                    invocation.reply_to,
                    take_reply(reply),
                    replication.applied().sequence,
                    ReplyKind::Write,
                    ctx,
                );
                Status::Waiting
            }
        };
        if status != Status::Blocked && (publishes || !is_read || self.announcements.has_room(ctx)) {
            self.announcements.hold_messages(replication.applied().sequence, messages);
        }
        if status == Status::Replied { Status::RepliedWithExpiry } else { status }
    }

    /// Makes the changes in the log the next write. Returns whether that has left work for `settle`
    /// in some range of `span`.
    #[inline(always)]
    pub(super) fn commit(
        &mut self,
        replication: &mut Replication,
        span: Option<&mut Span<'_, '_>>,
        invocation: &Invocation<'_>,
        admission: Admission,
        ctx: &mut Context,
    ) -> bool {
        let mut log: Box<ChangeLog> = ctx.shared.change_log.take().expect("one command runs at a time");
        ctx.shared.memory.count_expired(log.expired());
        // `NOLOOP` must not hide an expiry from the client that came across it.
        let requester = invocation.requester().filter(|_| log.expired() == 0);
        let has_touched = match span {
            Some(span) => {
                // A transaction may delete a key because it moves it away, under an earlier table of groups.
                if ctx.shared.groups.is_moving() && !matches!(invocation.operation, Operation::Participant) {
                    let StoreContext { cleared, groups, .. } = &mut *ctx.shared;
                    log.by_range().for_each(|part| cleared.note_deleted(part.range(), part.changes(), groups));
                }
                self.commit_on_shard(replication, span.siblings, (&log, requester), ctx)
            }
            None => {
                self.commit_in_range(replication, invocation, (&mut log, requester), ctx);
                false
            }
        };
        log.finish(|(range, cleared)| ctx.keep_flushed(range, cleared));
        ctx.shared.change_log = Some(log);
        if admission.is_unreplicated {
            replication.finish_unreplicated();
        } else {
            replication.advance_clean(ctx);
        }
        has_touched
    }

    #[inline(always)]
    fn commit_in_range(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        (log, requester): (&mut ChangeLog, Option<Session>),
        ctx: &mut Context,
    ) {
        let recipe = match invocation.operation {
            Operation::Data(call, _) => recipe(replication, call, log, ctx),
            Operation::Other(_) | Operation::Participant => None,
        };
        let is_unread = log.len() > 1 && !self.reads_changes(replication, ctx);
        if !is_unread {
            log.pack();
        }
        let owned;
        let write = match log.as_write() {
            _ if is_unread => WriteRef::Packed(&[]),
            Some(write) if recipe.is_none() => write,
            _ => {
                owned = Write { changes: log.to_changes(), recipe };
                WriteRef::Apart(&owned)
            }
        };
        let range = self.range;
        self.apply_write(replication, write, requester, ctx, |keyspace, ctx| {
            log.apply(keyspace, |cleared| ctx.keep_flushed(range, cleared));
        });
        replication.append(Target::whole(self.range), write, ctx);
        self.charge_sweep(log.changes());
    }

    /// Whether a write to this range needs a `settle` for its timer, its sweep or its blocked clients.
    /// `expiry` is the earliest that the write has set.
    #[inline(always)]
    pub(super) fn is_unsettled_by(&self, expiry: Option<u64>, ctx: &Context) -> bool {
        expiry.is_some_and(|expiry| !self.wakes_by(expiry, ctx)) || self.is_sweep_behind() || self.may_wake()
    }

    /// Whether the reply can be queued, or can be sent at once and so needs no room.
    fn has_room_for_reply(&self, replication: &Replication, admission: Admission, ctx: &Context) -> bool {
        self.queue.has_room(ctx)
            || admission.may_reply && !replication.waits_for_successor() && !replication.is_clean_frozen(ctx)
    }

    /// Whether the range's timer already fires by this wall-clock time, so that a new expiry needs no `settle` to set it.
    fn wakes_by(&self, expires_ms: u64, ctx: &Context) -> bool {
        let deadline = ctx.instant() + Duration::from_millis(expires_ms.saturating_sub(ctx.now.wall_ms));
        self.alarm.is_some_and(|alarm| alarm <= deadline) && !self.is_expiry_behind()
    }
}

fn has_dirty_key(replication: &Replication, span: Option<&Span<'_, '_>>, invocation: &Invocation<'_>) -> bool {
    if let Some(span) = span.filter(|_| invocation.is_compound()) {
        return span.saw_dirty_key;
    }
    let is_dirty = |key| replication.is_dirty(key);
    invocation.keyed().is_none_or(|call| call.command.reads_unnamed_keys() || call.keys().any(is_dirty))
}

/// Whether the command is a direct call of this process. If it is answered at once, its reply cannot be lost.
#[inline(always)]
fn is_own_direct(id: &WriteId, invocation: &Invocation<'_>, ctx: &Context) -> bool {
    invocation.is_direct() && (id.sender.node, id.sender.incarnation) == (ctx.shared.me, ctx.shared.incarnation)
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

#[inline]
pub(super) fn done(reply: &mut ReplyWriter<'_>, value: Reply) -> Handled {
    reply.replace(value);
    Handled::Done
}

pub(super) fn take_reply(reply: &mut ReplyWriter<'_>) -> Response {
    reply.take_response().expect("a reply that may wait is built as a value")
}
