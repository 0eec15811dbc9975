//! Keeps a session's commands in order behind one that a head hands to a coordinator.
//!
//! Such a command runs later, as a transaction. So the session's later requests for the range that have already arrived are *cascaded*:
//! each is marked, and relocated in its turn unless the reply log has its reply. The router holds back those that it has not sent yet.

use std::collections::BTreeSet;

use keyval_messages::request::BlockingStep;

use crate::chain::context::StoreContext;
use crate::chain::execution::Executor;
use crate::chain::execution::execute::Invocation;
use crate::chain::execution::request::{PendingRequest, QueueId, RequestKind};
use crate::coordinator::OWN_SESSION;

/// The queues that have had a command handed to a coordinator in this step of the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cascades(BTreeSet<QueueId>);

impl Cascades {
    #[inline]
    pub fn start_step(&mut self) {
        if !self.0.is_empty() {
            self.0.clear();
        }
    }

    /// Marks a request from the rest of the message, before it runs or is held.
    #[inline]
    pub fn mark(&self, pending: &mut PendingRequest) {
        if !self.0.is_empty() && self.0.contains(&pending.queue()) {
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

impl Executor {
    /// Cascades the requests behind one that is handed to a coordinator. A coordinator's own requests need no order.
    #[cold]
    pub(in crate::chain::execution) fn start_cascade(&mut self, pending: &PendingRequest, shared: &mut StoreContext) {
        let is_ordered = pending.request.session & OWN_SESSION == 0;
        if is_ordered && shared.cascades.0.insert(pending.queue()) {
            self.held.cascade(pending.queue());
        }
    }
}
