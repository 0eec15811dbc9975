//! What a node remembers of its Sentinel clients.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use keyval_dictionary::Published;
use keyval_dispatch::sentinel::basis;
use tokio::sync::{Notify, OnceCell};

use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;

const MAX_NAMES: usize = 64;
const MAX_NAME_BYTES: usize = 256;

#[derive(Debug, Default)]
pub struct SentinelQueries {
    /// The service names that clients have asked for, the most recent last. A client ignores a `+switch-master` for another name.
    names: Mutex<VecDeque<Bytes>>,
    was_asked: AtomicBool,
    /// Notified when a client first sends a Sentinel query to this node.
    pub first_query: Notify,
    /// Set once this node has told the mesh that it has Sentinel clients, or has tried to.
    pub first_use: OnceCell<()>,
}

impl SentinelQueries {
    pub fn record(&self, service: Option<&Bytes>) {
        if !self.was_asked.swap(true, Ordering::Relaxed) {
            self.first_query.notify_one();
        }
        let Some(service) = service.filter(|name| name.len() <= MAX_NAME_BYTES) else { return };
        let mut names = lock(&self.names);
        names.retain(|name| name != service);
        if names.len() == MAX_NAMES {
            names.pop_front();
        }
        // Copy the name, because keeping the argument itself could keep a large input buffer alive.
        names.push_back(Bytes::copy_from_slice(service));
    }

    pub fn was_asked(&self) -> bool {
        self.was_asked.load(Ordering::Relaxed)
    }

    pub fn names(&self) -> Vec<Bytes> {
        lock(&self.names).iter().cloned().collect()
    }
}

/// The state from which this node answers Sentinel clients.
pub fn discovery_state(node: &Node) -> Option<Arc<Published>> {
    Some(basis(node.adopted()?, node.observed()?, node.me.id))
}
