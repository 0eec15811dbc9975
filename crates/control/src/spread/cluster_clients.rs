//! Whether most commands of a packed mesh come through the cluster port.
//!
//! Cluster clients expect several primaries. After a failure, some ask only the other primaries for
//! the new slot map, and a packed mesh has none.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_types::{Instant, NodeId};

use keyval_dictionary::groups::NodeLoad;

/// Cluster clients must prevail in each of these periods, so that a burst counts for nothing.
const PERIOD: Duration = Duration::from_secs(5);
const PERIODS: usize = 6;

/// Fewer commands in a period may be typed by hand, or come from a health check.
const MIN_COMMANDS: u64 = 20;

/// The running totals of the shard's head.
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

/// The head's totals at the boundaries of the current streak, oldest first.
#[derive(Debug, Default)]
pub(super) struct ClusterClients(VecDeque<Totals>);

impl ClusterClients {
    /// Takes a node's report, which counts only if the node heads the shard.
    pub fn record(&mut self, head: NodeId, load: &NodeLoad) {
        let Some(packed) = load.packed else { return };
        let new = Totals {
            at: load.at,
            head,
            commands: packed.total.commands,
            cluster_port: load.cluster_port_commands,
            multi_key: packed.total.multi_key,
            unsharded: load.ranges.iter().map(|range| range.commands).sum(),
        };
        if let Some(last) = self.0.back() {
            let is_comparable = last.head == head && last.at <= new.at && last.commands <= new.commands;
            if is_comparable && new.at.since(last.at) < PERIOD {
                return;
            }
            let cluster_port = new.cluster_port.saturating_sub(last.cluster_port);
            if !is_comparable || cluster_port < MIN_COMMANDS || cluster_port <= (new.commands - last.commands) / 2 {
                self.0.clear();
            }
        }
        if self.0.len() > PERIODS {
            self.0.pop_front();
        }
        self.0.push_back(new);
    }

    pub fn streak(&self) -> Option<Streak> {
        let first = self.0.front()?;
        let last = self.0.back()?;
        let commands = (last.commands - first.commands).max(1) as f64;
        Some(Streak {
            duration: last.at.since(first.at),
            multi_key_share: last.multi_key.saturating_sub(first.multi_key) as f64 / commands,
            unsharded_share: last.unsharded.saturating_sub(first.unsharded) as f64 / commands,
        })
    }
}
