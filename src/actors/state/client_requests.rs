//! The queues of the requests about clients that nodes send to each other. `client::mesh_clients` works with them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyval_messages::node::clients::ClientsRequest;
use keyval_types::NodeId;
use tokio::sync::Semaphore;

use crate::actors::runtime::sync::lock;
use crate::actors::state::inbox::Inbox;
use crate::actors::state::messages::Caller;

/// The most unanswered requests to one peer. The answers share a connection with heartbeats, and must not delay them.
const MAX_IN_FLIGHT: usize = 2;

/// The most bytes of requests that wait. A request that is dropped times out at its sender.
const MAX_INBOX_BYTES: usize = 32 << 20;

#[derive(Debug, Default)]
pub struct ClientRequests {
    inbox: Inbox<(Caller, ClientsRequest), MAX_INBOX_BYTES>,
    windows: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl ClientRequests {
    /// Queues a peer's request. Returns false if the inbox is full.
    pub fn offer(&self, caller: Caller, request: ClientsRequest) -> bool {
        let bytes = request.bytes();
        self.inbox.offer((caller, request), bytes)
    }

    /// Waits for requests, and returns them in the order of their arrival.
    pub async fn take(&self) -> Vec<(Caller, ClientsRequest)> {
        self.inbox.arrival().await;
        self.inbox.take()
    }

    /// The permits to send a request to a peer.
    pub fn window(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut windows = lock(&self.windows);
        windows.retain(|_, window| Arc::strong_count(window) > 1);
        windows.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(MAX_IN_FLIGHT))).clone()
    }
}
