//! Calls between nodes: a request, and the wait for its response.
//!
//! - A request is sent once. If it or its response is lost, the call times out.
//! - Only the called node can end a call.
//! - A call leaves nothing behind when its future is dropped.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_messages::node::{Call, ServiceMessage, ServiceResponse};
use keyval_types::{NodeId, Now};
use tokio::sync::oneshot;

use super::Node;
use crate::actors::runtime::sync::lock;
use crate::actors::state::messages::Caller;

/// Why a call has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("the node is unreachable")]
    Unreachable,
    #[error("the node did not answer in time")]
    TimedOut,
    #[error("the node's answer is unreadable")]
    Unreadable,
}

impl Node {
    /// Sends a request to a node, which may be this one, and waits for the response. The caller must
    /// have checked that the mesh's feature level allows the request.
    pub async fn call<C: Call>(&self, to: NodeId, call: C, limit: Duration) -> Result<C::Response, CallError> {
        let request = call.into_request();
        let mut pending = self.calls.begin(to);
        self.send(to, ServiceMessage::Request { id: pending.id, request }).map_err(|_| CallError::Unreachable)?;
        let Ok(Ok(response)) = timeout(limit, &mut pending.response).await else { return Err(CallError::TimedOut) };
        C::response_from(response).ok_or(CallError::Unreadable)
    }

    /// Answers a request. If the response cannot be sent, the call times out.
    pub fn respond(&self, caller: Caller, response: ServiceResponse) {
        let _ = self.send(caller.node, ServiceMessage::Response { id: caller.id, response });
    }
}

/// This node's calls that wait for a response.
pub(super) struct Calls {
    next_id: AtomicU64,
    /// By the called node and the id of the call.
    pending: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<ServiceResponse>>>,
}

impl Calls {
    /// The ids start from the clock, so that a late response to this node's previous process matches no
    /// call of this one.
    pub fn new(now: Now) -> Self {
        Self { next_id: AtomicU64::new(now.wall_ms << 16), pending: Mutex::default() }
    }

    /// Hands a response to its call. Returns false if no call waits for it.
    pub fn complete(&self, from: NodeId, id: u64, response: ServiceResponse) -> bool {
        let waiting = lock(&self.pending).remove(&(from, id));
        waiting.is_some_and(|waiting| waiting.send(response).is_ok())
    }

    fn begin(&self, to: NodeId) -> PendingCall<'_> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        lock(&self.pending).insert((to, id), sender);
        PendingCall { calls: self, to, id, response }
    }
}

/// Removes its entry from [`Calls`] when it is dropped.
struct PendingCall<'a> {
    calls: &'a Calls,
    to: NodeId,
    id: u64,
    response: oneshot::Receiver<ServiceResponse>,
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        lock(&self.calls.pending).remove(&(self.to, self.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALLED: NodeId = NodeId(1);
    const RESPONSE: ServiceResponse = ServiceResponse::ClientCount(3);

    #[test]
    fn only_the_first_response_of_the_called_node_ends_a_call() {
        let calls = Calls::new(Now::default());
        let mut call = calls.begin(CALLED);
        let mut other_call = calls.begin(CALLED);
        assert!(!calls.complete(NodeId(2), call.id, RESPONSE));
        assert!(calls.complete(CALLED, call.id, RESPONSE));
        assert!(!calls.complete(CALLED, call.id, RESPONSE));
        assert_eq!(call.response.try_recv(), Ok(RESPONSE));
        assert!(other_call.response.try_recv().is_err());
    }

    #[test]
    fn a_dropped_call_is_forgotten() {
        let calls = Calls::new(Now::default());
        drop(calls.begin(CALLED));
        assert!(lock(&calls.pending).is_empty());
    }
}
