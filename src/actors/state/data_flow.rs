//! Whether each peer's data connections to this node deliver anything.
//!
//! A connection only sets a flag when it has read. The heartbeat actor collects the flags once per
//! interval, so the workers need not read the clock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use keyval_messages::node::DataLink;
use keyval_types::NodeId;

use crate::actors::runtime::sync::lock;

/// A connection is silent after this many checks without data. It also has to outlive as many
/// checks: one that stalls at its first large packet is dialled again and again, and delivers a few
/// small frames each time.
const SILENT_CHECKS: u32 = 2;

/// The inbound data connections, by peer and by the worker that has dialled. The shared one has none.
#[derive(Debug, Default)]
pub struct DataFlows(Mutex<BTreeMap<(NodeId, Option<usize>), Flow>>);

#[derive(Debug, Default)]
struct Flow {
    has_read: Arc<AtomicBool>,
    checks: u32,
    checks_without_data: u32,
}

/// The state of all data connections from one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerFlow {
    /// One of them delivers, so the network works and the peer runs.
    pub is_any_flowing: bool,
    /// The shared one exists, and all deliver.
    pub are_all_flowing: bool,
}

fn key(peer: NodeId, role: DataLink) -> (NodeId, Option<usize>) {
    match role {
        DataLink::Shared => (peer, None),
        DataLink::Worker { worker, .. } => (peer, Some(worker)),
    }
}

impl DataFlows {
    /// Registers a connection in place of an earlier one. It must set the flag whenever it has read.
    pub fn add(&self, peer: NodeId, role: DataLink, has_read: Arc<AtomicBool>) {
        lock(&self.0).insert(key(peer, role), Flow { has_read, ..Flow::default() });
    }

    pub fn remove(&self, peer: NodeId, role: DataLink, has_read: &Arc<AtomicBool>) {
        let mut flows = lock(&self.0);
        if flows.get(&key(peer, role)).is_some_and(|flow| Arc::ptr_eq(&flow.has_read, has_read)) {
            flows.remove(&key(peer, role));
        }
    }

    /// Collects the flags of a peer's connections.
    pub fn check(&self, peer: NodeId) -> PeerFlow {
        let mut flows = lock(&self.0);
        let mut state = PeerFlow { is_any_flowing: false, are_all_flowing: flows.contains_key(&(peer, None)) };
        for (_, flow) in flows.range_mut((peer, None)..=(peer, Some(usize::MAX))) {
            let has_read = flow.has_read.swap(false, Ordering::Relaxed);
            flow.checks = flow.checks.saturating_add(1);
            flow.checks_without_data = match has_read && flow.checks > SILENT_CHECKS {
                true => 0,
                false => flow.checks_without_data.saturating_add(1),
            };
            let is_flowing = flow.checks > SILENT_CHECKS && flow.checks_without_data < SILENT_CHECKS;
            state.is_any_flowing |= is_flowing;
            state.are_all_flowing &= is_flowing;
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    /// Whether a new connection counts as flowing at each check, if it has read before those marked.
    fn flows_at(reads: [bool; 6]) -> [bool; 6] {
        let flows = DataFlows::default();
        let has_read = Arc::new(AtomicBool::new(false));
        flows.add(PEER, DataLink::Shared, has_read.clone());
        reads.map(|read| {
            has_read.store(read, Ordering::Relaxed);
            flows.check(PEER).are_all_flowing
        })
    }

    #[test]
    fn a_connection_flows_until_it_has_missed_two_checks() {
        assert_eq!(flows_at([true, true, true, false, false, true]), [false, false, true, true, false, true]);
    }

    #[test]
    fn a_connection_that_stalls_at_once_never_flows() {
        assert_eq!(flows_at([true, true, false, false, false, false]), [false; 6]);
    }
}
