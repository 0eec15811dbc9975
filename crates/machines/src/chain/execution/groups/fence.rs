//! Checks a command against the table of groups, just before it runs (guards K1 to K3 in docs/internals/protocol.md).
//!
//! By then a numbered command has been looked up in the reply log, and no intent is left on the command's keys. So a key that
//! lives here is not about to move.

use keyval_engine::commands::groups::Fence;
use keyval_engine::commands::{Args, Call, ReplyWriter, Route, arg_list};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::request::BlockingStep;
use keyval_messages::response::Rejection;
use keyval_types::RangeId;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Handled, Invocation, Operation, respond};
use crate::chain::execution::queue::PendingRequest;
use crate::chain::execution::request::RequestKind;
use crate::chain::replication::Replication;

/// Decides whether a command belongs in a range, given the keys that the range has.
pub(in crate::chain::execution) struct GroupFence<'a> {
    range: RangeId,
    keyspace: &'a Keyspace,
}

impl Execution {
    #[inline(always)]
    pub(in crate::chain::execution) fn fence(&self) -> GroupFence<'_> {
        GroupFence { range: self.range, keyspace: &self.keyspace }
    }

    /// Counts a command that has passed the fence. The moving keys that it deletes are cleared, since they were here and so not at their
    /// sources. That keeps a queue that runs empty on the fast path.
    #[inline(never)]
    pub(in crate::chain::execution) fn note_fenced_command(
        &mut self,
        replication: &Replication,
        spans_shard: bool,
        invocation: &Invocation<'_>,
        shared: &mut StoreContext,
    ) {
        match invocation.operation {
            // A transaction may delete a key because it moves it away, under an earlier table.
            Operation::Participant => return,
            Operation::Data(call, _) if shared.groups.version() > 0 && !spans_shard => {
                self.groups.multi_key += u64::from(call.command.work.is_compound || call.keys().nth(1).is_some());
            }
            Operation::Other(pending) if matches!(pending.kind, RequestKind::Blocking(_, BlockingStep::Attempt(_))) => {
                let args = arg_list(&pending.request.words);
                self.groups.multi_key += u64::from(Call::new(Args(&args)).is_some_and(|call| call.keys().count() > 1));
            }
            _ => {}
        }
        let StoreContext { groups, cleared, change_log, .. } = shared;
        // The commit of a command on the shard does the rest, range by range.
        if !groups.is_moving() || !replication.is_head() || spans_shard {
            return;
        }
        cleared.note_deleted(self.range, change_log.iter().flat_map(|log| log.changes()), groups);
    }
}

impl GroupFence<'_> {
    /// Why this range must not run a command, given where its keys are. None if it may run.
    #[inline(always)]
    pub(in crate::chain::execution) fn objection(
        &self,
        invocation: &Invocation<'_>,
        ctx: &Context,
    ) -> Option<Rejection> {
        let is_marked = invocation.request.is_some_and(|pending| pending.is_cascaded || pending.request.groups > 0);
        if ctx.shared.groups.is_active() || is_marked { self.find_objection(invocation, ctx) } else { None }
    }

    #[inline(never)]
    fn find_objection(&self, invocation: &Invocation<'_>, ctx: &Context) -> Option<Rejection> {
        let shared = &*ctx.shared;
        match invocation.request {
            // The store has just located the keys of a direct call by this table.
            None if !shared.groups.is_moving() => {
                debug_assert!(self.passes_fence(invocation, ctx), "{}: located by another table", self.range);
                None
            }
            Some(pending) if self.is_stale(pending, shared) => Some(Rejection::Stale),
            _ => (invocation.is_cascaded() || !self.passes_fence(invocation, ctx)).then_some(Rejection::Relocated),
        }
    }

    /// Whether a request for all keys of the range must be planned again (guard K3). That includes one behind a relocated command,
    /// because a coordinator would run it on the whole database.
    pub(in crate::chain::execution) fn is_stale(&self, pending: &PendingRequest, shared: &StoreContext) -> bool {
        let differs = shared.groups.differs_from(pending.request.groups, self.range);
        match pending.kind {
            RequestKind::Data(command) if !command.is_keyed() => {
                let needs_keys = !matches!(command.work.route, Route::Every(_));
                differs || pending.is_cascaded || needs_keys && shared.groups.was_left_unversioned(self.range)
            }
            RequestKind::Listing { .. } => differs,
            RequestKind::ReadMoving { groups, .. } => shared.groups.differs_from(groups, self.range),
            RequestKind::Data(_) | RequestKind::Exec(_) => {
                pending.request.groups > 0 && (differs || pending.is_cascaded)
            }
            _ => false,
        }
    }

    fn passes_fence(&self, invocation: &Invocation<'_>, ctx: &Context) -> bool {
        let StoreContext { groups, cleared, .. } = &*ctx.shared;
        let Some(fence) = groups.fence(self.range, cleared.of(self.range), ctx.now.wall_ms) else { return true };
        let is_for_source = invocation.request.is_some_and(|it| matches!(it.kind, RequestKind::ReadMoving { .. }));
        match invocation.operation {
            Operation::Data(call, _) if is_for_source => call.keys().all(|key| fence.admits_read(key, self.keyspace)),
            Operation::Data(call, _) => !call.command.is_keyed() || fence.admits(call, self.keyspace),
            Operation::Other(pending) => admits_request(fence, pending, self.keyspace),
            Operation::Participant => true,
        }
    }

    /// Whether a request will be relocated. That promises nothing about any key, so it needs no lease.
    #[cold]
    pub(in crate::chain::execution) fn will_relocate(&self, invocation: &Invocation<'_>, ctx: &Context) -> bool {
        self.objection(invocation, ctx) == Some(Rejection::Relocated)
    }
}

/// Replies with an objection. Only a head relocates, and only a request passes a coordinator on its way back.
#[cold]
pub(in crate::chain::execution) fn object(
    replication: &Replication,
    objection: Rejection,
    invocation: &Invocation<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let must_wait = objection == Rejection::Relocated && (invocation.is_direct() || !replication.is_head());
    if must_wait { Handled::MustWait } else { respond(reply, objection.into()) }
}

/// Whether the fence admits the keys of a request that is no data command. A blocked client may always leave, wait or ask for a result.
fn admits_request(fence: Fence<'_>, pending: &PendingRequest, keyspace: &Keyspace) -> bool {
    let arguments = &pending.request.words;
    match pending.kind {
        RequestKind::Watch => arguments[1..].iter().all(|key| fence.admits_key(key, keyspace)),
        RequestKind::Blocking(_, BlockingStep::Attempt(_) | BlockingStep::Join | BlockingStep::JoinFor(_)) => {
            let command = arg_list(arguments);
            Call::new(Args(&command)).is_none_or(|call| fence.admits(call, keyspace))
        }
        _ => true,
    }
}
