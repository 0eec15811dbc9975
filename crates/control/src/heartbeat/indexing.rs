//! Spreads how far the nodes have indexed their replicas (guard Q5 in docs/internals/protocol.md).
//!
//! A node reports a dictionary version, not a flag. A report that has not arrived yet then reads as "not indexed", so no head moves
//! in the moment between a copy and its report. A node that reports nothing counts as ready.

use std::collections::BTreeMap;

use super::Heartbeat;
use keyval_types::{Instant, NodeId, Version};

impl Heartbeat {
    /// For this node and its peers, the newest version whose replicas each has indexed. Empty in a mesh without indexes.
    pub fn indexed_versions(&self) -> BTreeMap<NodeId, Version> {
        let Some(own) = self.own_indexed_version() else { return BTreeMap::new() };
        let peers = self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.indexed?)));
        peers.chain([(self.me, own)]).collect()
    }

    /// The newest version whose replicas all running nodes have indexed. None in a mesh without indexes.
    pub fn mesh_indexed_version(&self, now: Instant) -> Option<Version> {
        let relayed = self.recent_peers(now).filter_map(|(_, peer)| peer.all_indexed);
        Some(relayed.fold(self.lowest_indexed_version(now)?, Version::min))
    }

    pub(super) fn own_indexed_version(&self) -> Option<Version> {
        let published = self.published.as_ref()?;
        self.indexed.filter(|_| published.dictionary.indexes().iter().next().is_some())
    }

    /// Among this node and the peers that it hears from.
    pub(super) fn lowest_indexed_version(&self, now: Instant) -> Option<Version> {
        let own = self.own_indexed_version()?;
        Some(self.recent_peers(now).filter_map(|(_, peer)| peer.indexed).fold(own, Version::min))
    }
}
