//! The queues of the requests about clients that nodes send to each other. `client::mesh_clients` works with them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyval_types::NodeId;
use tokio::sync::{Notify, Semaphore};

use crate::actors::runtime::sync::lock;

/// The id of a `MonitoringMessage::Report` that answers no request, and holds a request about the receiver's clients.
pub const CLIENTS_MESSAGE_ID: u64 = u64::MAX - 16;

/// The most unanswered requests to one peer. The answers share a connection with heartbeats, and must not delay them.
const MAX_IN_FLIGHT: usize = 2;

/// The most bytes of requests that wait. A request that is dropped times out at its sender.
const MAX_INBOX_BYTES: usize = 32 << 20;

#[derive(Debug, Default)]
pub struct ClientRequests {
    /// Each request in JSON, with its sender, and their total length. They are parsed off the control thread.
    inbox: Mutex<(Vec<(NodeId, String)>, usize)>,
    arrived: Notify,
    windows: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl ClientRequests {
    /// Queues a peer's request. Returns false if the inbox is full.
    pub fn offer(&self, from: NodeId, json: String) -> bool {
        let mut inbox = lock(&self.inbox);
        if inbox.1 + json.len() > MAX_INBOX_BYTES {
            return false;
        }
        inbox.1 += json.len();
        inbox.0.push((from, json));
        self.arrived.notify_one();
        true
    }

    /// Waits for requests, and returns them in the order of their arrival.
    pub async fn take(&self) -> Vec<(NodeId, String)> {
        self.arrived.notified().await;
        std::mem::take(&mut *lock(&self.inbox)).0
    }

    /// The permits to send a request to a peer.
    pub fn window(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut windows = lock(&self.windows);
        windows.retain(|_, window| Arc::strong_count(window) > 1);
        windows.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(MAX_IN_FLIGHT))).clone()
    }
}
