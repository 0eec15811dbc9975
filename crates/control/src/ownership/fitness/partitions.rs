//! The reports that one replica cannot reach another. Unlike the checks of links, they cover every
//! pair of nodes that share a chain, also in a large mesh.

use std::collections::BTreeMap;

use keyval_types::{Instant, Timing};

use super::Fitness;
use crate::poor_links::Link;

/// For how many failure timeouts two nodes that were partitioned are kept out of a common chain.
/// Each failed attempt blocks the ranges involved for about two failure timeouts.
const MEMORY_TIMEOUTS: u32 = 120;

#[derive(Debug, Default)]
pub(super) struct Partitions(BTreeMap<Link, Partition>);

/// A series of reports. One report proves nothing: a node that wakes from a pause suspects all its peers.
#[derive(Debug)]
struct Partition {
    first: Instant,
    last: Instant,
    /// When the partition was last confirmed while both nodes had been reachable for a while.
    lasting: Option<Instant>,
}

impl Partition {
    fn is_proven(&self, timing: &Timing) -> bool {
        self.last.since(self.first) >= timing.failure_timeout / 2
    }
}

impl Partitions {
    pub fn record(&mut self, now: Instant, link: Link, is_lasting: bool, timing: &Timing) {
        let partition = self.0.entry(link).or_insert(Partition { first: now, last: now, lasting: None });
        // Reports repeat every failure timeout, so a longer gap starts a new series.
        if now.since(partition.last) > timing.failure_timeout * 2 {
            partition.first = now;
        }
        partition.last = now;
        if is_lasting && partition.is_proven(timing) {
            partition.lasting = Some(now);
        }
    }

    /// Forgets the partitions that no longer count, and returns the verdicts on the others.
    pub fn review(&mut self, now: Instant, timing: &Timing) -> impl Iterator<Item = (Link, Fitness)> {
        let memory = timing.failure_timeout * MEMORY_TIMEOUTS;
        self.0.retain(|_, partition| now.since(partition.last) < memory);
        self.0.iter().map(move |(link, partition)| {
            let is_current = partition.is_proven(timing) && now.since(partition.last) < timing.failure_timeout * 3;
            let is_lasting = partition.lasting.is_some_and(|at| now.since(at) < memory);
            let fitness = match (is_current, is_lasting) {
                (true, true) => Fitness::CutOff,
                (true, false) => Fitness::Down,
                (false, true) => Fitness::OnProbation,
                (false, false) => Fitness::Sound,
            };
            (*link, fitness)
        })
    }
}
