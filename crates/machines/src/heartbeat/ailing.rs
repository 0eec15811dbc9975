//! What does not work in other nodes: each says it in its beacons, and the commander, who hears all, says it on in its own. So an operator
//! learns of a full disk at whichever node is asked. Only `ARCHIVE_FAILED` moves ranges (`ownership`).

use std::collections::BTreeMap;

use super::Heartbeat;
use super::peers::Peer;
use keyval_types::{Instant, NodeId};

/// The commander speaks of so many at most: where a database fails that all share, all ail.
const NAMED: usize = 8;

impl Heartbeat {
    /// What ails others these days, as they say themselves, or else as the commander does.
    pub fn others_ailing(&self, now: Instant) -> BTreeMap<NodeId, Vec<String>> {
        let hearsay = self.lately(now).flat_map(|(_, peer)| peer.others_ailing.iter().cloned());
        let mut all: BTreeMap<_, _> = hearsay.collect();
        all.extend(self.lately(now).map(|(node, peer)| (node, peer.ailing.clone())));
        all.retain(|node, ailing| *node != self.me && !ailing.is_empty());
        all
    }

    /// What a beacon says of others: never hearsay, or a rumour would outlive its cause.
    pub(super) fn ailing_to_say_on(&self, now: Instant) -> Vec<(NodeId, Vec<String>)> {
        if self.reign.is_none() {
            return Vec::new();
        }
        let ailing = self.lately(now).filter(|(_, peer)| !peer.ailing.is_empty());
        ailing.take(NAMED).map(|(node, peer)| (node, peer.ailing.clone())).collect()
    }

    /// Those whose last beacon is younger than a failure timeout.
    pub(super) fn lately(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Peer)> {
        let span = self.timing().map(|timing| timing.failure_timeout).unwrap_or_default();
        let peers = self.peers.iter().map(|(node, peer)| (*node, peer));
        peers.filter(move |(_, peer)| peer.asked.is_some_and(|(_, at)| now.since(at) < span))
    }
}
