//! Decodes a request on its arrival, and hands it to the handler for its kind. A request that waits is tried many times, but decoded once.

use keyval_engine::commands::cross_range::ParticipantRequest;
use keyval_engine::commands::scripting::KILL;
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{Args, Call, DataCommand, ReplyWriter, arg_list, errors};
use keyval_messages::client::Reply;
use keyval_messages::request::{BatchKind, BlockingStep, RangeOperation, RangeRequest, WaiterId};
use keyval_wire::codec;

use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::cross_range::renew_in_siblings;
use crate::chain::execution::execute::{Handled, Invocation, Operation, ReplyTo, Status, take_reply};
use crate::chain::execution::follow::{follow_reply, stamps_reply};
use crate::chain::execution::key_count::key_count_reply;
use crate::chain::execution::mirror::{is_mirror_request, mirror_reply};
use crate::chain::execution::queue::PendingRequest;
use crate::chain::execution::script::nothing_to_kill;
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;

/// What a request asks of a range, with its command looked up.
#[derive(Clone, Debug)]
pub(crate) enum RequestKind {
    Data(&'static DataCommand),
    /// A transaction within the range.
    Exec(&'static DataCommand),
    Blocking(WaiterId, BlockingStep),
    /// A request from the coordinator of a cross-range transaction. None if it is malformed.
    Participant(Option<Box<ParticipantRequest>>),
    /// A coordinator's batch for the whole shard.
    Batch(BatchKind),
    /// Lists the keys that must leave the range.
    Listing {
        cursor: u64,
        count: usize,
    },
    /// Moves keys within the shard.
    Pull,
    /// A read of a moving key, which its source may serve.
    ReadMoving {
        command: &'static DataCommand,
        groups: u64,
    },
    /// `SCRIPT KILL`.
    Kill,
    Watch,
    Unwatch,
    /// `MESH STAMPS`.
    Stamps,
    /// `MESH FOLLOW`.
    Follow,
    KeyCount,
    Unknown,
}

impl RequestKind {
    #[inline]
    pub fn decode(request: &RangeRequest) -> Self {
        let args = arg_list(&request.words);
        let args = Args(&args);
        match request.operation {
            RangeOperation::Command => {
                Call::new(args).map_or_else(|| Self::of_other(args), |call| Self::Data(call.command))
            }
            RangeOperation::Blocking(waiter, step) => Self::Blocking(waiter, step),
            RangeOperation::Participant(ref payload) => Self::Participant(codec::decode(payload).ok().map(Box::new)),
            RangeOperation::Batch(kind, _) => Self::Batch(kind),
            RangeOperation::ListMoving { cursor, count } => Self::Listing { cursor, count },
            RangeOperation::KeyCount => Self::KeyCount,
            RangeOperation::Pull(_) => Self::Pull,
            RangeOperation::ReadMoving { groups } => Call::new(args)
                .filter(|call| call.reads_one_key())
                .map_or(Self::Unknown, |call| Self::ReadMoving { command: call.command, groups }),
            // The store takes a search or a read of the log before any range sees it.
            RangeOperation::CountSlots(_) | RangeOperation::Search(_) | RangeOperation::Log(_) => Self::Unknown,
            RangeOperation::RetiredOnce | RangeOperation::RetiredAged => Self::Unknown,
        }
    }

    /// The kind of a command that is no data command.
    fn of_other(args: Args<'_>) -> Self {
        if let Some(Call { command, .. }) = exec_call(args) {
            return Self::Exec(command);
        }
        match args.0 {
            [b"WATCH", ..] => Self::Watch,
            [b"UNWATCH", ..] => Self::Unwatch,
            all if *all == KILL => Self::Kill,
            [_, _, ..] if args.is(0, "mesh") && args.is(1, "stamps") => Self::Stamps,
            [_, _, _, ..] if args.is(0, "mesh") && args.is(1, "follow") => Self::Follow,
            _ => Self::Unknown,
        }
    }

    /// Whether the reply log serves such a request. The others have receipts or commit records, or read again on purpose.
    pub fn may_be_numbered(&self) -> bool {
        !matches!(
            self,
            Self::Blocking(..)
                | Self::Participant(_)
                | Self::Batch(_)
                | Self::Listing { .. }
                | Self::Pull
                | Self::ReadMoving { .. }
        )
    }

    /// Whether the request watches keys or releases them, once it has run.
    pub fn changes_watches(&self) -> bool {
        matches!(self, Self::Exec(_) | Self::Watch | Self::Unwatch)
    }
}

impl Execution {
    /// Executes a queued request, and answers it now or later. Returns the request if it is blocked.
    #[expect(clippy::result_large_err, reason = "a blocked request is handed back, which must not allocate")]
    pub fn execute_request(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        pending: PendingRequest,
        ctx: &mut Context,
    ) -> Result<(), PendingRequest> {
        let blocked = if self.locks.is_behind_waiter(&pending) {
            Err(pending)
        } else {
            self.try_request(replication, siblings, pending, ctx)
        };
        match blocked {
            Err(pending) if self.locks.has_blocked_request() || self.locks.is_behind_waiter(&pending) => {
                self.locks.wait(pending, ctx);
                Ok(())
            }
            other => other,
        }
    }

    /// Like [`Execution::execute_request`], but also returns a request that has met a lock.
    #[expect(clippy::result_large_err, reason = "a blocked request is handed back, which must not allocate")]
    pub(super) fn try_request(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        mut pending: PendingRequest,
        ctx: &mut Context,
    ) -> Result<(), PendingRequest> {
        ctx.shared.cascades.mark(&mut pending);
        let mut reply = ReplyWriter::building();
        match self.dispatch(replication, siblings, &pending, &mut reply, ctx) {
            (Status::Replied | Status::RepliedWithExpiry, _) => pending.answer(take_reply(&mut reply), ctx),
            (Status::Waiting, _) => {}
            (Status::Blocked, Handled::NeedsThread) => self.lend(replication, siblings, pending, ctx),
            (Status::Blocked, _) => return Err(pending),
        }
        Ok(())
    }

    /// Executes a request with the handler for its kind.
    fn dispatch(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        pending: &PendingRequest,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        let args = arg_list(&pending.request.words);
        let args = Args(&args);
        let operation = match pending.kind {
            RequestKind::Data(command) | RequestKind::Exec(command) | RequestKind::ReadMoving { command, .. } => {
                Operation::Data(Call { command, args }, None)
            }
            _ => Operation::Other(pending),
        };
        let invocation = Invocation {
            operation,
            writes: pending.request.write,
            request: Some(pending),
            id: pending.request.id.as_ref(),
            // The router sends a read to a replica other than the head only if the client accepts that.
            replica_reads: true,
            reply_to: ReplyTo { ticket: pending.ticket, place: pending.place, since: pending.since },
        };
        if ctx.shared.groups.is_moving() {
            self.move_named_keys(replication, siblings, (pending, args), &invocation, ctx);
        }
        let (status, handled) = match pending.kind {
            RequestKind::Blocking(waiter, step) => (
                self.execute_blocking(replication, (pending.from, waiter), (step, args), &invocation, reply, ctx),
                Handled::Done,
            ),
            RequestKind::Participant(ref request) => {
                if let Some(ParticipantRequest::Renew(id)) = request.as_deref() {
                    renew_in_siblings(siblings, *id, pending.since, ctx);
                }
                (self.execute_participant(replication, request.as_deref(), &invocation, reply, ctx), Handled::Done)
            }
            RequestKind::Batch(kind) => {
                let batch = (kind, &pending.request.contents()[0][..]);
                (self.execute_batch(replication, siblings, batch, &invocation, reply, ctx), Handled::Done)
            }
            RequestKind::Listing { cursor, count } => {
                self.execute_listing(replication, (cursor, count), &invocation, reply, ctx)
            }
            RequestKind::Pull => self.execute_pull(replication, siblings, pending, &invocation, reply, ctx),
            RequestKind::Data(_) | RequestKind::Exec(_) if pending.request.spans_shard => {
                self.execute_on_shard(replication, siblings, &invocation, reply, ctx)
            }
            _ => self.execute(replication, &invocation, reply, ctx),
        };
        // If a script reached outside this range, a coordinator reruns the transaction and checks its watched keys. The
        // session releases those of a transaction for a whole shard, which may have gone the same way.
        if pending.kind.changes_watches()
            && !pending.request.spans_shard
            && handled == Handled::Done
            && status != Status::Blocked
        {
            self.update_watches(replication, args, ctx);
        }
        if matches!(handled, Handled::Escaped | Handled::Relocated) && status != Status::Blocked {
            self.start_cascade(pending, ctx.shared);
        }
        (status, handled)
    }

    /// The reply to a request that is no data command and has no handler of its own.
    #[inline(never)]
    pub(super) fn other_reply(
        &mut self,
        replication: &mut Replication,
        pending: &PendingRequest,
        ctx: &mut Context,
    ) -> Reply {
        let words = &pending.request.words;
        let reply = match pending.kind {
            RequestKind::Stamps => Some(stamps_reply(replication, (self.range, &self.keyspace), ctx)),
            RequestKind::Follow if is_mirror_request(words) => {
                Some(mirror_reply(replication, (self.range, &mut self.keyspace), words, ctx))
            }
            RequestKind::Follow => Some(follow_reply(replication, (self.range, &self.keyspace), words, ctx)),
            RequestKind::Watch | RequestKind::Unwatch => self.watch_reply(replication, Args(&arg_list(words)), ctx),
            RequestKind::Kill => Some(nothing_to_kill()),
            RequestKind::KeyCount => Some(key_count_reply(&self.keyspace)),
            _ => None,
        };
        reply.unwrap_or_else(|| errors::unknown_command(words))
    }
}
