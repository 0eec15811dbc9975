//! Whether most commands of a packed mesh come through the cluster port.
//!
//! The primaries forward most of those, which a spread saves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use keyval_types::{Instant, NodeId};

use keyval_dictionary::groups::NodeLoad;

/// Cluster clients must prevail in each of these periods, so that a burst counts for nothing.
const PERIOD: Duration = Duration::from_secs(5);
const PERIODS: usize = 6;

/// Fewer commands in a period may be typed by hand, or come from a health check.
const MIN_COMMANDS: u64 = 20;

/// The running totals of the shard's head, and of all cluster ports.
#[derive(Clone, Copy, Debug)]
struct Totals {
    at: Instant,
    head: NodeId,
    commands: u64,
    cluster_port: u64,
    multi_key: u64,
    /// The commands for pinned databases and key groups.
    unsharded: u64,
}

/// The periods in a row in which most commands came through the cluster port.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streak {
    pub duration: Duration,
    /// The shares of the commands, from 0 to 1.
    pub multi_key_share: f64,
    pub unsharded_share: f64,
}

#[derive(Debug, Default)]
pub(super) struct ClusterClients {
    /// The totals at the boundaries of the current streak, oldest first.
    totals: VecDeque<Totals>,
    /// The commands of each node's cluster port.
    by_node: BTreeMap<NodeId, u64>,
}

impl ClusterClients {
    /// Takes a node's report. Only the head's ends a period.
    pub fn record(&mut self, node: NodeId, load: &NodeLoad) {
        self.by_node.insert(node, load.cluster_port_commands);
        let Some(packed) = load.packed else { return };
        let new = Totals {
            at: load.at,
            head: node,
            commands: packed.total.commands,
            cluster_port: self.by_node.values().sum(),
            multi_key: packed.total.multi_key,
            unsharded: load.ranges.iter().map(|range| range.commands).sum(),
        };
        if let Some(last) = self.totals.back() {
            let is_comparable = last.head == node && last.at <= new.at && last.commands <= new.commands;
            if is_comparable && new.at.since(last.at) < PERIOD {
                return;
            }
            let cluster_port = new.cluster_port.saturating_sub(last.cluster_port);
            if !is_comparable || cluster_port < MIN_COMMANDS || cluster_port <= (new.commands - last.commands) / 2 {
                self.totals.clear();
            }
        }
        if self.totals.len() > PERIODS {
            self.totals.pop_front();
        }
        self.totals.push_back(new);
    }

    pub fn streak(&self) -> Option<Streak> {
        let first = self.totals.front()?;
        let last = self.totals.back()?;
        let commands = (last.commands - first.commands).max(1) as f64;
        Some(Streak {
            duration: last.at.since(first.at),
            multi_key_share: last.multi_key.saturating_sub(first.multi_key) as f64 / commands,
            unsharded_share: last.unsharded.saturating_sub(first.unsharded) as f64 / commands,
        })
    }
}
