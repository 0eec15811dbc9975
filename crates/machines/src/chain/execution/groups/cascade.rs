//! Keeps a session's commands in order behind one that a head hands to a coordinator.
//!
//! Such a command runs later, as a transaction. So the session's later requests for the range that have already arrived are *cascaded*:
//! each is marked, and relocated in its turn unless the reply log has its reply. The router holds back those that it has not sent yet.

use std::collections::BTreeSet;

use keyval_messages::request::BlockingStep;
use keyval_messages::response::{Rejection, Response};
use keyval_types::RangeId;

use crate::chain::context::StoreContext;
use crate::chain::execution::Execution;
use crate::chain::execution::execute::Invocation;
use crate::chain::execution::queue::{PendingRequest, Session};
use crate::chain::execution::request::RequestKind;
use crate::coordinator::OWN_SESSION;

/// The sessions that have had a command handed to a coordinator in this step of the store, each with the range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cascades(BTreeSet<(Session, RangeId)>);

impl Cascades {
    #[inline]
    pub fn start_step(&mut self) {
        if !self.0.is_empty() {
            self.0.clear();
        }
    }

    /// Marks a request from the rest of the message, or from among the lock waiters, before it runs or is held.
    #[inline]
    pub fn mark(&self, pending: &mut PendingRequest) {
        if !self.0.is_empty() && self.0.contains(&(pending.session(), pending.request.range)) {
            pending.cascade();
        }
    }
}

impl PendingRequest {
    /// Has the request relocated, if it is one whose order matters to its client.
    pub(in crate::chain::execution) fn cascade(&mut self) {
        self.is_cascaded = matches!(
            self.kind,
            RequestKind::Data(_)
                | RequestKind::Exec(_)
                | RequestKind::Watch
                | RequestKind::Blocking(_, BlockingStep::Attempt(_))
        );
    }
}

impl Invocation<'_> {
    #[inline]
    pub(in crate::chain::execution) fn is_cascaded(&self) -> bool {
        self.request.is_some_and(|pending| pending.is_cascaded)
    }
}

impl Execution {
    /// Cascades the requests behind one that is handed to a coordinator. A coordinator's own requests need no order.
    #[cold]
    pub(in crate::chain::execution) fn start_cascade(&mut self, pending: &PendingRequest, shared: &mut StoreContext) {
        let is_ordered = pending.request.session & OWN_SESSION == 0;
        if is_ordered && shared.cascades.0.insert((pending.session(), self.range)) {
            self.queue.cascade(pending.session());
        }
    }

    /// Cascades the requests behind a resent command, if its recorded reply hands it to a coordinator.
    #[cold]
    pub(in crate::chain::execution) fn repeat_cascade(
        &mut self,
        invocation: &Invocation<'_>,
        recorded: &Response,
        shared: &mut StoreContext,
    ) {
        if let Some(pending) = invocation.request
            && recorded.rejection().is_some_and(Rejection::needs_coordinator)
        {
            self.start_cascade(pending, shared);
        }
    }
}
