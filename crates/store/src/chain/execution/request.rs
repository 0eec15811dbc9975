//! Decodes a request on its arrival, and hands it to the handler for its kind. A request that waits is tried many times, but decoded once.

use keyval_engine::commands::cross_range::ParticipantRequest;
use keyval_engine::commands::scripting::KILL;
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{Args, Call, DataCommand, ReplyWriter, arg_list, errors};
use keyval_messages::client::Reply;
use keyval_messages::request::{BatchKind, BlockingStep, NotApplied, Outcome, RangeOperation, RangeRequest, WaiterId};
use keyval_messages::response::Response;
use keyval_types::{Instant, NodeId, RangeId};
use keyval_wire::codec;

use super::Executor;
use super::blocking::Caller;
use super::cross_range::Conflict;
use super::execute::{Blocked, Handled, Invocation, Operation, Status, take_reply};
use super::follow::{follow_reply, stamps_reply};
use super::held::RequestNumber;
use super::mirror::{is_mirror_request, mirror_reply};
use super::script::nothing_to_kill;
use crate::chain::context::{Context, StoreContext};
use keyval_replication::Replication;

/// Identifies a client session in the mesh: the node that it is connected to, and its id there.
pub(crate) type Session = (NodeId, u64);

/// Identifies the requests that keep their order: those of one session for one range.
pub(crate) type QueueId = (Session, RangeId);

/// Identifies the command that a reply belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyTo {
    /// Identifies the batch that the command arrived in.
    pub ticket: u64,
    /// The command's index in that batch.
    pub place: u32,
    /// When the command arrived.
    pub since: Instant,
}

/// A request that has not run yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    pub reply_to: ReplyTo,
    /// The node whose router sent the request.
    pub from: NodeId,
    pub request: RangeRequest,
    /// Whether a write of its session precedes it in its message. Its reply then waits for that, because
    /// both must run again if the write is lost.
    pub follows_write: bool,
    pub(super) kind: RequestKind,
    /// A head sets it on arrival.
    pub(super) number: RequestNumber,
    /// The lock that it has last waited for, if any.
    pub(super) conflict: Option<Box<Conflict>>,
    /// Whether the request must be relocated, because an earlier one of its queue was handed to a coordinator.
    pub(super) is_cascaded: bool,
    /// Whether its long script has needed more ranges of the shard than it had borrowed.
    pub(super) needs_all_ranges: bool,
}

impl PendingRequest {
    /// Decodes a request that has arrived from a node's router.
    #[inline]
    pub fn new(reply_to: ReplyTo, from: NodeId, mut request: RangeRequest) -> Self {
        let kind = RequestKind::decode(&request);
        request.id = request.id.filter(|_| kind.may_be_numbered());
        Self {
            reply_to,
            from,
            request,
            follows_write: false,
            kind,
            number: 0,
            conflict: None,
            is_cascaded: false,
            needs_all_ranges: false,
        }
    }

    pub(super) fn session(&self) -> Session {
        (self.from, self.request.session)
    }

    pub(in crate::chain) fn queue(&self) -> QueueId {
        (self.session(), self.request.range())
    }

    /// Whether the request waits behind older writes that are stalled. A coordinator's does not,
    /// because those may be waiting for its transaction to finish.
    pub(super) fn takes_turns(&self) -> bool {
        self.request.write && !self.kind.is_from_coordinator()
    }

    pub(in crate::chain) fn bytes(&self) -> usize {
        self.request.contents().iter().map(|word| word.len() + 32).sum()
    }

    /// Whether the request must be refused as busy: this step of the store has read too many bytes, or has refused its queue before.
    pub fn is_over_step_limit(&self, shared: &StoreContext) -> bool {
        shared.load.is_over_step_limit(self, shared.env.me, &shared.env.limits)
    }

    pub fn refuse(self, why: NotApplied, ctx: &mut Context) {
        ctx.answer(self.reply_to, Outcome::NotApplied(why));
    }

    /// Refuses the request, and with it the later ones of its queue in this step. All get the reason of the first.
    pub fn refuse_with_queue(self, why: NotApplied, ctx: &mut Context) {
        let why = ctx.shared.load.note_refused(&self, why);
        self.refuse(why, ctx);
    }

    /// Sends the reply.
    pub fn answer(&self, response: impl Into<Response>, ctx: &mut Context) {
        let response = response.into();
        if let Response::Reply(reply) = &response {
            ctx.shared.load.count_reply(reply, &ctx.shared.env.limits);
        }
        ctx.answer(self.reply_to, response.into());
    }
}

/// What a request asks of a range, with its command looked up.
#[derive(Clone, Debug)]
pub(super) enum RequestKind {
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

    /// Whether the reply log serves such a request. The others have commit records, or run again on purpose.
    pub fn may_be_numbered(&self) -> bool {
        self.is_attempt()
            || !matches!(
                self,
                Self::Blocking(..)
                    | Self::Participant(_)
                    | Self::Batch(BatchKind::Resolve | BatchKind::Snapshot | BatchKind::Fetch)
                    | Self::Listing { .. }
                    | Self::Pull
                    | Self::ReadMoving { .. }
            )
    }

    /// Whether the request tries a blocking command.
    pub fn is_attempt(&self) -> bool {
        matches!(self, Self::Blocking(_, BlockingStep::Attempt(_)))
    }

    /// Whether the request runs a client's command or transaction.
    pub fn is_data_command(&self) -> bool {
        matches!(self, Self::Data(_) | Self::Exec(_))
    }

    /// Whether the request is a step or a commit of a cross-range transaction.
    pub fn is_from_coordinator(&self) -> bool {
        matches!(self, Self::Participant(_) | Self::Batch(BatchKind::Prepare | BatchKind::Resolve))
    }

    /// Whether the request watches keys or releases them, once it has run.
    pub fn changes_watches(&self) -> bool {
        matches!(self, Self::Exec(_) | Self::Watch | Self::Unwatch)
    }
}

impl Executor {
    /// Executes a request with the handler for its kind, and answers it now or later.
    pub fn execute_request(
        &mut self,
        replication: &mut Replication,
        pending: &mut PendingRequest,
        ctx: &mut Context,
    ) -> Result<(), Blocked> {
        ctx.shared.cascades.mark(pending);
        let pending = &*pending;
        let args = arg_list(&pending.request.words);
        let args = Args(&args);
        let operation = match pending.kind {
            RequestKind::Data(command) | RequestKind::Exec(command) | RequestKind::ReadMoving { command, .. } => {
                Operation::Data(Call { command, args }, None)
            }
            _ => Operation::Other(pending),
        };
        let invocation = &Invocation {
            operation,
            range: pending.request.range(),
            spans_shard: (pending.request.spans_shard || pending.request.following > 0)
                && pending.kind.is_data_command(),
            following: pending.request.following,
            writes: pending.request.write,
            request: Some(pending),
            id: pending.request.id.as_ref(),
            // The router sends a read to a replica other than the head only if the client accepts that.
            replica_reads: true,
            reply_to: pending.reply_to,
        };
        if ctx.shared.groups.is_moving() {
            self.move_named_keys(replication, (pending, args), invocation, ctx);
        }
        let reply = &mut ReplyWriter::building();
        let status = match pending.kind {
            RequestKind::Blocking(waiter, step) => {
                let caller = Caller { range: invocation.range, node: pending.from, waiter };
                self.execute_blocking(replication, caller, (step, args), invocation, reply, ctx)?
            }
            RequestKind::Participant(ref request) => {
                self.execute_participant(replication, request.as_deref(), invocation, reply, ctx)?
            }
            RequestKind::Batch(kind) => {
                self.execute_batch(replication, (kind, &pending.request.contents()[0]), invocation, reply, ctx)?
            }
            _ => self.execute_in_order(replication, (pending, args), invocation, reply, ctx)?,
        };
        if status == Status::Replied {
            pending.answer(take_reply(reply), ctx);
        }
        Ok(())
    }

    /// Executes a request that keeps the later ones of its queue behind it if it goes to a coordinator.
    fn execute_in_order(
        &mut self,
        replication: &mut Replication,
        (pending, args): (&PendingRequest, Args<'_>),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Status, Blocked> {
        let (status, handled) =
            self.execute_with(replication, invocation, reply, ctx, |executor, replication, reply, ctx| match pending
                .kind
            {
                RequestKind::Listing { cursor, count } => {
                    executor.list_departing_keys(replication, (cursor, count), invocation, reply, ctx)
                }
                RequestKind::Pull => Ok(executor.pull(replication, pending, reply, ctx)),
                _ => executor.run(replication, invocation, reply, ctx),
            })?;
        match handled {
            Handled::Escaped | Handled::Relocated => self.start_cascade(pending, ctx.shared),
            // The session releases the watches of a transaction for a whole shard, because that may
            // have gone to a coordinator.
            Handled::Done if pending.kind.changes_watches() && !pending.request.spans_shard => {
                self.ranges[invocation.range].update_watches(replication, args, ctx);
            }
            Handled::Done | Handled::Clean | Handled::Repeated => {}
        }
        Ok(status)
    }

    /// The reply to a request that is no data command and has no handler of its own.
    #[inline(never)]
    pub(super) fn other_reply(
        &mut self,
        replication: &mut Replication,
        pending: &PendingRequest,
        ctx: &mut Context,
    ) -> Reply {
        let range = pending.request.range();
        let words = &pending.request.words;
        let data = &mut self.ranges[range];
        match pending.kind {
            RequestKind::Stamps => stamps_reply(replication, range, ctx),
            RequestKind::Follow if is_mirror_request(words) => {
                let has_intents = self.locks.intents.has_share_in(range);
                mirror_reply(replication, (range, &mut data.keyspace), has_intents, words, ctx)
            }
            RequestKind::Follow => follow_reply(replication, (range, &data.keyspace), words, ctx),
            RequestKind::Watch => data.watch_reply(replication, &words[1..], ctx),
            RequestKind::Unwatch => Reply::ok(),
            RequestKind::Kill => nothing_to_kill(),
            RequestKind::KeyCount => match self.ranges.count_keys(range, pending.request.following) {
                Some(counts) => Reply::Array(counts.map(|count| Reply::Integer(count as i64)).into()),
                None => errors::try_again(),
            },
            _ => errors::unknown_command(words),
        }
    }
}
