//! Spreads health problems, so that an operator sees a full disk whichever node is asked.
//!
//! Each node lists its own problems in its heartbeats. The commander receives heartbeats from all nodes, and relays their problems in
//! its own. Only a failed archive, a slow disk or a bad link causes ranges to move (see `ownership`).

use std::collections::BTreeMap;

use super::Heartbeat;
use super::peers::Peer;
use keyval_messages::node::HealthProblem;
use keyval_types::{Instant, NodeId};

/// The commander relays the problems of at most this many nodes. If a shared database fails, every node has a problem.
const MAX_RELAYED: usize = 8;

/// The current health problems of all nodes. Those of this node are `own`, and those of its links and its disk.
pub fn all_problems(
    heartbeat: &Heartbeat,
    own: &[HealthProblem],
    now: Instant,
) -> BTreeMap<NodeId, Vec<HealthProblem>> {
    let mut all = heartbeat.peer_problems(now);
    all.insert(heartbeat.me, [own, &heartbeat.measured_problems(now)].concat());
    all
}

impl Heartbeat {
    /// The current health problems of other nodes. A node's own report takes precedence over the commander's relayed one.
    pub(crate) fn peer_problems(&self, now: Instant) -> BTreeMap<NodeId, Vec<HealthProblem>> {
        let relayed = self.recent_peers(now).flat_map(|(_, peer)| peer.relayed_problems.iter().cloned());
        let mut all: BTreeMap<_, _> = relayed.collect();
        all.extend(self.recent_peers(now).map(|(node, peer)| (node, peer.health_problems.clone())));
        all.retain(|node, problems| *node != self.me && !problems.is_empty());
        all
    }

    /// The other nodes' health problems, which the commander repeats in its heartbeats. Only a node's own report qualifies, or a
    /// relayed one could circulate after its cause is gone.
    pub(super) fn problems_to_relay(&self, now: Instant) -> Vec<(NodeId, Vec<HealthProblem>)> {
        if self.commander_since.is_none() {
            return Vec::new();
        }
        let problems = self.recent_peers(now).filter(|(_, peer)| !peer.health_problems.is_empty());
        problems.take(MAX_RELAYED).map(|(node, peer)| (node, peer.health_problems.clone())).collect()
    }

    /// The peers whose last heartbeat arrived less than a failure timeout ago.
    pub(super) fn recent_peers(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Peer)> {
        let timeout = self.timing().map(|timing| timing.failure_timeout).unwrap_or_default();
        let peers = self.peers.iter().map(|(node, peer)| (*node, peer));
        peers.filter(move |(_, peer)| peer.last_request.is_some_and(|(_, at)| now.since(at) < timeout))
    }
}
