//! The commands per second in one period, by range and by the node that received them.

use std::collections::BTreeMap;

use keyval_types::{NodeId, RangeId};

use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::Loads;

/// A sample is taken about once a second.
const SAMPLES_PER_PERIOD: u32 = 5;
pub(super) const PERIODS_PER_MINUTE: u32 = 60 / SAMPLES_PER_PERIOD;

/// Below this many commands per second, forwarding costs too little to move anything for it.
const MIN_RATE: f64 = 200.0;

/// The share of a clear majority. It is above two thirds, which three equal clients on two nodes would reach.
const MAJORITY: f64 = 0.7;

/// A script, transaction or multi-key command costs its head about this many simple commands more.
const MULTI_KEY_COST: f64 = 4.0;

/// Commands per second, by node.
#[derive(Clone, Debug, Default)]
pub(super) struct Rates(BTreeMap<NodeId, f64>);

impl Rates {
    pub fn add(&mut self, node: NodeId, rate: f64) {
        *self.0.entry(node).or_default() += rate;
    }

    pub fn of(&self, node: NodeId) -> f64 {
        self.0.get(&node).copied().unwrap_or(0.0)
    }

    pub fn total(&self) -> f64 {
        self.0.values().sum()
    }

    /// A node's part of the total, from 0 to 1.
    pub fn share(&self, node: NodeId) -> f64 {
        self.of(node) / self.total().max(1.0)
    }

    pub fn is_busy(&self) -> bool {
        self.total() >= MIN_RATE
    }

    /// The node with a clear majority, if the total is high enough to matter.
    pub fn majority(&self) -> Option<NodeId> {
        let least = self.total() * MAJORITY;
        self.0.iter().find(|(_, rate)| **rate >= least).map(|(node, _)| *node).filter(|_| self.is_busy())
    }
}

/// The averages over a period. A second without a report counts as idle.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    samples: u32,
    /// For each pinned and group range in use, or for a packed mesh's shard, the commands by the
    /// node that received them from a client.
    pub ranges: BTreeMap<RangeId, Rates>,
    /// The commands in the sharded ranges, by the node that heads them.
    pub sharded: Rates,
    multi_key: BTreeMap<RangeId, f64>,
}

impl Traffic {
    pub fn sample(&mut self, dictionary: &Dictionary, loads: &Loads) {
        let part = |rate: Option<f64>| rate.unwrap_or(0.0) / f64::from(SAMPLES_PER_PERIOD);
        self.samples += 1;
        let mut followable = vec![Dictionary::PACKED_SHARD.first_range()];
        if !dictionary.is_packed() {
            for (node, _) in loads.nodes() {
                self.sharded.add(node, part(loads.sharded_per_second(node)));
            }
            let unsharded = dictionary.ranges().skip(dictionary.sharded_ranges()).map(|(range, _)| range);
            followable = unsharded.filter(|range| !dictionary.is_spare_range(*range)).collect();
        }
        for range in followable {
            let rates = self.ranges.entry(range).or_default();
            for (node, rate) in loads.arrivals(range) {
                rates.add(*node, part(Some(*rate)));
            }
            *self.multi_key.entry(range).or_default() +=
                part(loads.range(range).and_then(|it| it.multi_key_per_second));
        }
    }

    pub fn is_complete(&self) -> bool {
        self.samples >= SAMPLES_PER_PERIOD
    }

    pub fn busiest_first(&self) -> Vec<(RangeId, &Rates)> {
        let mut ranges: Vec<(RangeId, &Rates)> = self.ranges.iter().map(|(range, rates)| (*range, rates)).collect();
        ranges.sort_by(|(_, one), (_, other)| other.total().total_cmp(&one.total()));
        ranges
    }

    /// The commands per second of a range.
    pub fn rate(&self, range: RangeId) -> f64 {
        self.ranges.get(&range).map_or(0.0, Rates::total)
    }

    /// The work of a range's head, in simple commands per second.
    pub fn work(&self, range: RangeId) -> f64 {
        self.rate(range) + MULTI_KEY_COST * self.multi_key.get(&range).copied().unwrap_or(0.0)
    }
}
