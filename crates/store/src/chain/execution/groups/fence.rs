//! Checks a command against the table of groups, just before it runs (guards K1 to K3 in docs/internals/protocol.md).
//!
//! By then a numbered command has been looked up in the reply log, and no intent is left on the command's keys. So a key that
//! lives here is not about to move.

use keyval_engine::commands::groups::Fence;
use keyval_engine::commands::{Args, Call, Route, arg_list};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::request::BlockingStep;
use keyval_messages::response::Rejection;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::RangeData;
use crate::chain::execution::execute::{Invocation, Operation};
use crate::chain::execution::request::{PendingRequest, RequestKind};

impl RangeData {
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
            Some(pending) if pending.request.following > 0 => {
                self.is_stale(pending, shared).then_some(Rejection::Stale)
            }
            // The gate checks the keys of such a command.
            _ if invocation.spans_shard => invocation.is_cascaded().then_some(Rejection::Relocated),
            // The store has just located the keys of a direct call by this table.
            None if !shared.groups.is_moving() => {
                debug_assert!(self.passes_fence(invocation, ctx), "{}: located by another table", self.id);
                None
            }
            Some(pending) if self.is_stale(pending, shared) => Some(Rejection::Stale),
            _ => (invocation.is_cascaded() || !self.passes_fence(invocation, ctx)).then_some(Rejection::Relocated),
        }
    }

    /// Whether a request for all keys of the range must be planned again (guard K3). That includes one behind a relocated command,
    /// because a coordinator would run it on the whole database.
    pub(in crate::chain::execution) fn is_stale(&self, pending: &PendingRequest, shared: &StoreContext) -> bool {
        let differs = shared.groups.differs_from(pending.request.groups, self.id);
        match pending.kind {
            RequestKind::Data(command) if !command.is_keyed() => {
                let needs_keys = !matches!(command.work.route, Route::Every(_));
                differs || pending.is_cascaded || needs_keys && shared.groups.was_left_unversioned(self.id)
            }
            RequestKind::Listing { .. } => differs,
            RequestKind::ReadMoving { groups, .. } => shared.groups.differs_from(groups, self.id),
            RequestKind::Data(_) | RequestKind::Exec(_) => {
                pending.request.groups > 0 && (differs || pending.is_cascaded)
            }
            _ => false,
        }
    }

    fn passes_fence(&self, invocation: &Invocation<'_>, ctx: &Context) -> bool {
        let StoreContext { groups, cleared, .. } = &*ctx.shared;
        let Some(fence) = groups.fence(self.id, cleared.of(self.id), ctx.now.wall_ms) else { return true };
        let is_for_source = invocation.request.is_some_and(|it| matches!(it.kind, RequestKind::ReadMoving { .. }));
        match invocation.operation {
            Operation::Data(call, _) if is_for_source => call.keys().all(|key| fence.admits_read(key, &self.keyspace)),
            Operation::Data(call, _) => !call.command.is_keyed() || fence.admits(call, &self.keyspace),
            Operation::Other(pending) => admits_request(fence, pending, &self.keyspace),
            Operation::Participant => true,
        }
    }
}

/// Whether the fence admits the keys of a request that is no data command. A blocked client may always leave or wait.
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
