//! The newest sizes and traffic of all nodes and of their pinned and group ranges, as the commander knows them.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_types::{Database, Instant, NodeId, RangeId};

use super::{MoveProgress, NodeLoad, RangeLoad};
use crate::memory_rules::Scope;

/// Older figures are forgotten. Nodes report once a second.
const MAX_AGE: Duration = Duration::from_secs(5);

/// About how many simple commands one core runs in a second.
pub const COMMANDS_PER_CORE: f64 = 100_000.0;

/// The size and traffic of a pinned or group range. The rates are None until its head has reported twice.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RangeFigures {
    /// The number of keys.
    pub keys: u64,
    /// The memory of those keys.
    pub bytes: u64,
    /// All commands.
    pub commands_per_second: Option<f64>,
    /// The transactions, scripts and multi-key commands.
    pub multi_key_per_second: Option<f64>,
    /// Zero if the range shrinks.
    pub growth_per_second: Option<f64>,
}

#[derive(Debug)]
struct Reported {
    received: Instant,
    load: NodeLoad,
    ranges: BTreeMap<RangeId, RangeFigures>,
    /// For each of those ranges, the commands per second by the node that received them from a client.
    arrivals: BTreeMap<RangeId, Vec<(NodeId, f64)>>,
    sharded_per_second: Option<f64>,
    /// The part of the time for which the worker of a packed mesh's shard was busy.
    packed_utilization: Option<f64>,
}

/// The newest report of each node.
#[derive(Debug, Default)]
pub struct Loads {
    nodes: BTreeMap<NodeId, Reported>,
}

impl Loads {
    /// Keeps a node's report, and derives rates from its previous one.
    pub fn record(&mut self, now: Instant, node: NodeId, load: NodeLoad) {
        let previous = self.nodes.get(&node).map(|known| &known.load).filter(|previous| previous.at < load.at);
        let seconds = previous.map_or(1.0, |previous| load.at.since(previous.at).as_secs_f64());
        let rate = |new: u64, old: u64| new.saturating_sub(old) as f64 / seconds;
        let figures = |new: &RangeLoad| {
            let old = previous.and_then(|previous| followable(previous).find(|old| old.range == new.range));
            RangeFigures {
                keys: new.keys,
                bytes: new.bytes,
                commands_per_second: old.map(|old| rate(new.commands, old.commands)),
                multi_key_per_second: old.map(|old| rate(new.multi_key, old.multi_key)),
                growth_per_second: old.map(|old| rate(new.bytes, old.bytes)),
            }
        };
        let ranges: BTreeMap<RangeId, RangeFigures> = followable(&load).map(|new| (new.range, figures(new))).collect();
        let totals = previous.iter().flat_map(|previous| &previous.forwarded);
        let totals: BTreeMap<(RangeId, NodeId), u64> =
            totals.map(|(range, from, total)| ((*range, *from), *total)).collect();
        let forwarded = load.forwarded.iter().map(|&(range, from, total)| {
            let before = totals.get(&(range, from)).copied().unwrap_or(0);
            (load.packed.map_or(range, |packed| packed.total.range), from, rate(total, before))
        });
        let arrivals = by_receiver(node, &ranges, forwarded);
        let comparable = previous.filter(|previous| previous.sharded.ranges == load.sharded.ranges);
        let sharded_per_second = comparable.map(|previous| rate(load.sharded.commands, previous.sharded.commands));
        let packed = load.packed.zip(previous.and_then(|previous| previous.packed));
        let packed_utilization = packed.map(|(new, old)| rate(new.cpu_us, old.cpu_us) / 1e6);
        self.nodes
            .insert(node, Reported { received: now, load, ranges, arrivals, sharded_per_second, packed_utilization });
    }

    /// Forgets the nodes that have stopped reporting.
    pub fn expire(&mut self, now: Instant) {
        self.nodes.retain(|_, reported| now.since(reported.received) <= MAX_AGE);
    }

    /// The newest report of each node.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeLoad)> {
        self.nodes.iter().map(|(node, reported)| (*node, &reported.load))
    }

    /// The newest report of a node.
    pub fn node(&self, node: NodeId) -> Option<&NodeLoad> {
        self.nodes.get(&node).map(|reported| &reported.load)
    }

    /// The most memory that database 0 takes on any node.
    pub(crate) fn most_in_database_zero(&self) -> u64 {
        self.nodes().map(|(_, load)| load.bytes_in(Scope::Database(Database::ZERO))).max().unwrap_or(0)
    }

    /// The commands per second in the sharded ranges that a node heads.
    pub fn sharded_per_second(&self, node: NodeId) -> Option<f64> {
        self.nodes.get(&node)?.sharded_per_second
    }

    /// The commands per second in all ranges that a node heads. A range that it has only just got counts as idle.
    pub fn commands_per_second(&self, node: NodeId) -> Option<f64> {
        let reported = self.nodes.get(&node)?;
        let unsharded = reported.load.ranges.iter().filter_map(|load| reported.ranges[&load.range].commands_per_second);
        Some(reported.sharded_per_second? + unsharded.sum::<f64>())
    }

    /// The part of the time, from 0 to 1, for which a node's worker with the packed shard was busy.
    pub fn packed_utilization(&self, node: NodeId) -> Option<f64> {
        self.nodes.get(&node)?.packed_utilization
    }

    /// The figures of a pinned or group range, or of a packed mesh's shard. After a change of
    /// head, the later report counts.
    pub fn range(&self, range: RangeId) -> Option<RangeFigures> {
        let reports = self.nodes.values().filter_map(|it| Some((it.received, *it.ranges.get(&range)?)));
        reports.max_by_key(|(received, _)| *received).map(|(_, figures)| figures)
    }

    /// The commands per second of a pinned or group range, by the node that received them from a client. Empty until its head has
    /// reported twice.
    pub fn arrivals(&self, range: RangeId) -> &[(NodeId, f64)] {
        let newest = self.nodes.values().filter(|it| it.ranges.contains_key(&range)).max_by_key(|it| it.received);
        newest.and_then(|it| it.arrivals.get(&range)).map(Vec::as_slice).unwrap_or_default()
    }

    /// How far the sweep of a group's range has come.
    pub fn progress(&self, range: RangeId) -> Option<MoveProgress> {
        let sweeps = self.nodes.values().flat_map(|it| it.load.moves.iter().map(move |sweep| (it.received, *sweep)));
        let newest = sweeps.filter(|(_, sweep)| sweep.0 == range).max_by_key(|(received, _)| *received);
        newest.map(|(_, (_, progress))| progress)
    }
}

/// The loads whose heads can follow their clients: the pinned and group ranges, and a packed shard.
fn followable(load: &NodeLoad) -> impl Iterator<Item = &RangeLoad> {
    load.ranges.iter().chain(load.packed.as_ref().map(|packed| &packed.total))
}

/// Divides the rate of each range among the nodes that have forwarded commands, and the head, which has received the rest itself.
fn by_receiver(
    head: NodeId,
    ranges: &BTreeMap<RangeId, RangeFigures>,
    forwarded: impl Iterator<Item = (RangeId, NodeId, f64)>,
) -> BTreeMap<RangeId, Vec<(NodeId, f64)>> {
    let all = ranges.iter().filter_map(|(range, figures)| Some((*range, vec![(head, figures.commands_per_second?)])));
    let mut arrivals: BTreeMap<RangeId, Vec<(NodeId, f64)>> = all.collect();
    for (range, from, rate) in forwarded {
        if let Some(rates) = arrivals.get_mut(&range) {
            rates[0].1 = (rates[0].1 - rate).max(0.0);
            rates.push((from, rate));
        }
    }
    arrivals
}
