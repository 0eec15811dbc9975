//! Decides which drones have a disk that is far slower than the others' (guard H9 in
//! docs/internals/protocol.md). If most disks are slow, the cause is a common one, and moves would
//! only add to it.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_messages::node::HealthProblem;
use keyval_types::{Instant, NodeId, Timing};

/// A disk is slow if a sync takes half a failure timeout, and this many times the median of the other drones.
const SLOW_FACTOR: u32 = 4;

/// For how many failure timeouts a disk must stand out, besides two of its syncs. Nodes notice a
/// common cause at different times.
const PATIENCE_TIMEOUTS: u32 = 4;

/// The drones whose disks stand out.
#[derive(Debug, Default)]
pub(super) struct SlowDisks(BTreeMap<NodeId, Outlier>);

#[derive(Clone, Copy, Debug)]
struct Outlier {
    since: Instant,
    is_confirmed: bool,
    blocks_writes: bool,
}

impl SlowDisks {
    /// Compares the running drones, given the problems that each reports.
    pub fn review(&mut self, now: Instant, drones: &[(NodeId, &[HealthProblem])], timing: &Timing) {
        let sync_time = |problems: &[HealthProblem]| problems.iter().find_map(HealthProblem::sync_time);
        let earlier = std::mem::take(&mut self.0);
        for (node, problems) in drones {
            let Some(sync) = sync_time(problems).filter(|sync| *sync >= timing.failure_timeout / 2) else { continue };
            let others = drones.iter().filter(|(other, _)| other != node);
            let mut others: Vec<Duration> =
                others.map(|(_, problems)| sync_time(problems).unwrap_or_default()).collect();
            others.sort_unstable();
            if others.get(others.len() / 2).is_none_or(|median| sync < *median * SLOW_FACTOR) {
                continue;
            }
            let known = earlier.get(node);
            let since = known.map_or(now, |outlier| outlier.since);
            let is_confirmed = known.is_some_and(|outlier| outlier.is_confirmed)
                || now.since(since) >= timing.failure_timeout * PATIENCE_TIMEOUTS + sync * 2;
            let blocks_writes =
                problems.iter().any(|it| matches!(it, HealthProblem::SlowDisk { blocks_writes: true, .. }));
            self.0.insert(*node, Outlier { since, is_confirmed, blocks_writes });
        }
    }

    /// Whether ranges should leave a drone because of its disk.
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|outlier| outlier.is_confirmed)
    }

    /// Whether writes also fail for as long as the drone is a replica.
    pub fn blocks_writes(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|outlier| outlier.is_confirmed && outlier.blocks_writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The indexes of the slow drones, after they have reported these sync times for some seconds.
    fn slow(syncs_ms: &[u32], seconds: u64) -> Vec<u64> {
        let problems = |sync_ms| {
            Vec::from_iter((sync_ms > 0).then_some(HealthProblem::SlowDisk { sync_ms, blocks_writes: false }))
        };
        let problems: Vec<Vec<HealthProblem>> = syncs_ms.iter().copied().map(problems).collect();
        let drones: Vec<(NodeId, &[HealthProblem])> =
            (0..).map(NodeId).zip(problems.iter().map(Vec::as_slice)).collect();
        let mut disks = SlowDisks::default();
        for second in 0..=seconds {
            disks.review(Instant(0) + Duration::from_secs(second), &drones, &Timing::default());
        }
        drones.iter().filter(|(node, _)| disks.is_slow(*node)).map(|(node, _)| node.0).collect()
    }

    #[test]
    fn a_disk_is_slow_once_it_has_stood_out_for_a_while() {
        assert_eq!(slow(&[0, 2_000, 0], 5), [0; 0]);
        assert_eq!(slow(&[0, 2_000, 0], 6), [1]);
        assert_eq!(slow(&[900, 0, 0, 900, 120], 60), [0, 3]);
    }

    #[test]
    fn no_disk_is_slow_if_most_are() {
        assert_eq!(slow(&[1_000, 1_000, 0], 60), [0; 0]);
        assert_eq!(slow(&[900, 400, 0], 60), [0; 0]);
        assert_eq!(slow(&[5_000], 60), [0; 0]);
    }
}
