//! Which nodes are busy with a large value.
//!
//! Copying, sending and archiving hundreds of megabytes takes longer than a command may normally wait, and delays the commands behind
//! it. While a node makes progress with such a value, it keeps extending its entry here. Routers and stores suspend the deadlines of
//! the commands that depend on that node. When the progress stops, the entry expires and the deadlines apply again.

use std::collections::BTreeMap;

use keyval_messages::ownership::Chain;
use keyval_types::{Instant, NodeId};

/// A request, reply or batch of writes counts as large from this size on.
pub const LARGE_TRANSFER_BYTES: usize = 4 << 20;

/// Until when each node counts as busy with a large value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LargeTransfers {
    until: BTreeMap<NodeId, Instant>,
    /// The latest instant in `until`.
    latest: Instant,
}

impl LargeTransfers {
    /// Marks a node as busy until at least `until`, and forgets the nodes that no longer are.
    pub fn extend(&mut self, now: Instant, node: NodeId, until: Instant) {
        self.until.retain(|_, until| now < *until);
        let entry = self.until.entry(node).or_default();
        *entry = until.max(*entry);
        self.latest = until.max(self.latest);
    }

    /// When the last node stops counting as busy with a large value.
    #[inline]
    pub fn latest(&self) -> Instant {
        self.latest
    }

    /// Until when a node is busy with a large value. In the past if it is not.
    pub fn until(&self, node: NodeId) -> Instant {
        self.until.get(&node).copied().unwrap_or_default()
    }

    /// Until when any member of a chain is busy with a large value.
    pub fn until_in(&self, chain: &Chain) -> Instant {
        chain.holders.iter().map(|holder| self.until(holder.node)).max().unwrap_or_default()
    }
}
