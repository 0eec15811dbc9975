//! The peers to which the data connection is down. `peer::link` writes this, and `client::slot_map_delay` reads it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;

use keyval_types::{Instant, NodeId};

use crate::actors::runtime::sync::lock;

#[derive(Debug, Default)]
pub struct LostPeers {
    since: Mutex<BTreeMap<NodeId, Instant>>,
    /// The number of slot map replies that are being delayed.
    pub delayed_replies: AtomicUsize,
}

impl LostPeers {
    pub fn link_down(&self, peer: NodeId, now: Instant) {
        lock(&self.since).entry(peer).or_insert(now);
    }

    pub fn link_up(&self, peer: NodeId) {
        lock(&self.since).remove(&peer);
    }

    /// The peers whose data connection is down, each with the time at which it broke.
    pub fn snapshot(&self) -> BTreeMap<NodeId, Instant> {
        lock(&self.since).clone()
    }
}
