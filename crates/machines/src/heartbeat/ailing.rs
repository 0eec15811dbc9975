//! Spreads health problems, so that an operator sees a full disk whichever node is asked.
//!
//! Each node lists its own problems in its heartbeats. The commander receives heartbeats from all nodes, and relays their problems in
//! its own. Only `ARCHIVE_FAILED` causes ranges to move (see `ownership`).

use std::collections::BTreeMap;

use super::Heartbeat;
use super::peers::Peer;
use keyval_types::{Instant, NodeId};

/// The commander relays the problems of at most this many nodes. If a shared database fails, every node has a problem.
const NAMED: usize = 8;

impl Heartbeat {
    /// The current health problems of other nodes. A node's own report takes precedence over the commander's relayed one.
    pub fn others_ailing(&self, now: Instant) -> BTreeMap<NodeId, Vec<String>> {
        let hearsay = self.lately(now).flat_map(|(_, peer)| peer.others_ailing.iter().cloned());
        let mut all: BTreeMap<_, _> = hearsay.collect();
        all.extend(self.lately(now).map(|(node, peer)| (node, peer.ailing.clone())));
        all.retain(|node, ailing| *node != self.me && !ailing.is_empty());
        all
    }

    /// The problems that the commander relays. Only first-hand reports qualify, or a report could circulate after its cause is gone.
    pub(super) fn ailing_to_say_on(&self, now: Instant) -> Vec<(NodeId, Vec<String>)> {
        if self.reign.is_none() {
            return Vec::new();
        }
        let ailing = self.lately(now).filter(|(_, peer)| !peer.ailing.is_empty());
        ailing.take(NAMED).map(|(node, peer)| (node, peer.ailing.clone())).collect()
    }

    /// The peers whose last heartbeat arrived less than a failure timeout ago.
    pub(super) fn lately(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Peer)> {
        let span = self.timing().map(|timing| timing.failure_timeout).unwrap_or_default();
        let peers = self.peers.iter().map(|(node, peer)| (*node, peer));
        peers.filter(move |(_, peer)| peer.asked.is_some_and(|(_, at)| now.since(at) < span))
    }
}
