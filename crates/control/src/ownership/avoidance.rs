//! Keeps the placement plan away from bad links and from unreliable nodes.
//!
//! The replicas of a range must reach each other. Every node forwards its clients' commands to the
//! heads, so a head must be reachable from all nodes. What merely makes a range slow, or puts it at
//! risk, is avoided only if that costs the range no copy, zone or host.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::NodeId;

use super::fitness::{Fitness, FitnessTable};
use crate::placement::{Drone, count_domains};
use crate::poor_links::{Link, link};
use keyval_dictionary::Dictionary;

/// The part of the fitness table that a plan depends on, besides the eligible drones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Avoidance {
    unusable: BTreeSet<Link>,
    /// The unusable links, the slow ones, and those that have failed lately.
    poor: BTreeSet<Link>,
    /// The nodes that are not sound as heads.
    heads: BTreeMap<NodeId, Fitness>,
}

impl Avoidance {
    pub fn new(table: &FitnessTable) -> Self {
        let links_from = |least| table.links().filter(|(_, link)| link.plan >= least).map(|(link, _)| link).collect();
        let heads = table.nodes().map(|(node, fitness)| (node, fitness.head));
        Self {
            unusable: links_from(Fitness::CutOff),
            poor: links_from(Fitness::Slow),
            heads: heads.filter(|(_, head)| *head != Fitness::Sound).collect(),
        }
    }

    /// Whether some nodes cannot reach this one.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        degree(&self.unusable, node) > 0
    }

    /// Whether the plan may move ranges off this node because of one of its links.
    pub fn has_poor_link(&self, node: NodeId) -> bool {
        degree(&self.poor, node) > 0
    }

    pub fn has_poor_links(&self) -> bool {
        !self.poor.is_empty()
    }

    /// Whether the node should head no range.
    pub fn is_unreliable(&self, node: NodeId) -> bool {
        self.heads.contains_key(&node)
    }

    /// Changes each range's planned replicas so that they reach each other, and puts the best head first.
    pub fn apply(&self, plan: &mut [Vec<NodeId>], dictionary: &Dictionary, drones: &BTreeSet<NodeId>) {
        if *self == Self::default() {
            return;
        }
        let mut load: BTreeMap<NodeId, usize> = drones.iter().map(|node| (*node, 0)).collect();
        plan.iter().flatten().for_each(|node| *load.entry(*node).or_default() += 1);
        // The ranges of a shard stay together, so that no move waits for a split.
        let mut choices = BTreeMap::new();
        for ((range, chain), planned) in dictionary.ranges().zip(plan) {
            let current: Vec<NodeId> = chain.holders.iter().map(|replica| replica.node).collect();
            let chosen = choices.entry((dictionary.shard_of(range), planned.clone())).or_insert_with(|| {
                // Replicas that have the range already come first, so that as little as possible is copied.
                let position = |node: &NodeId| current.iter().position(|it| it == node).unwrap_or(usize::MAX);
                let mut candidates: Vec<NodeId> = drones.iter().chain(&*planned).copied().collect();
                candidates.sort_by_key(|node| (position(node), !planned.contains(node), load[node]));
                let mut chosen = self.choose(planned, &candidates, dictionary);
                self.put_head_first(&mut chosen, current.first().copied());
                chosen
            });
            let added = chosen.iter().filter(|node| !planned.contains(node));
            added.for_each(|node| *load.entry(*node).or_default() += 1);
            planned.clone_from(chosen);
        }
    }

    fn choose(&self, planned: &[NodeId], candidates: &[NodeId], dictionary: &Dictionary) -> Vec<NodeId> {
        // If every drone has a slow link, as in a mesh of two sites, no placement is faster.
        if self.poor != self.unusable && candidates.iter().any(|node| !self.has_poor_link(*node)) {
            let fast = connected_replicas(&self.poor, planned, candidates, dictionary);
            if fast.len() == planned.len() && domains_of(&fast, dictionary) >= domains_of(planned, dictionary) {
                return fast;
            }
        }
        connected_replicas(&self.unusable, planned, candidates, dictionary)
    }

    fn put_head_first(&self, replicas: &mut [NodeId], current_head: Option<NodeId>) {
        let drawbacks = |node: NodeId| (degree(&self.unusable, node), self.heads.get(&node), degree(&self.poor, node));
        let Some(planned_head) = replicas.first().copied() else { return };
        // Of equal replicas, the planned head is preferred, unless it has drawbacks and would have to take over.
        let preferred = if drawbacks(planned_head) == (0, None, 0) { Some(planned_head) } else { current_head };
        let best = (0..replicas.len()).min_by_key(|at| (drawbacks(replicas[*at]), Some(replicas[*at]) != preferred));
        replicas[..=best.expect("there is a replica")].rotate_right(1);
    }
}

/// Removes the unwanted drones, as far as the present ones can hold as many copies in as many zones and hosts.
pub(super) fn remove_unwanted(
    drones: &mut Vec<Drone>,
    dictionary: &Dictionary,
    is_unwanted: impl Fn(NodeId) -> bool,
    is_present: impl Fn(NodeId) -> bool,
) {
    let nodes = drones.iter().map(|drone| drone.node);
    let (unwanted, mut kept): (Vec<NodeId>, Vec<NodeId>) = nodes.partition(|node| is_unwanted(*node));
    // If most drones have trouble, the cause is a common one, and moves would only add to it.
    if unwanted.len() > kept.len() {
        return;
    }
    kept.retain(|node| is_present(*node));
    let factor = usize::from(dictionary.settings.factor);
    let capacity = |nodes: &[NodeId]| {
        let (zones, hosts) = domains_of(nodes, dictionary);
        [nodes.len(), zones, hosts].map(|count| count.min(factor))
    };
    for node in unwanted {
        let with_node = [&kept[..], &[node]].concat();
        if capacity(&with_node) == capacity(&kept) {
            drones.retain(|drone| drone.node != node);
        } else {
            kept = with_node;
        }
    }
}

/// The planned replicas if they avoid these links, and otherwise as many candidates as do. One of
/// them has as few such links as any candidate, to be the head. A sole replica stays where it is.
fn connected_replicas(
    links: &BTreeSet<Link>,
    planned: &[NodeId],
    candidates: &[NodeId],
    dictionary: &Dictionary,
) -> Vec<NodeId> {
    let reaches = |node: NodeId, others: &[NodeId]| others.iter().all(|other| !links.contains(&link(node, *other)));
    let Some(head) = candidates.iter().copied().min_by_key(|node| degree(links, *node)) else { return Vec::new() };
    let has_head = planned.iter().any(|node| degree(links, *node) == degree(links, head));
    if planned.len() <= 1 || has_head && planned.iter().all(|node| reaches(*node, planned)) {
        return planned.to_vec();
    }
    let mut chosen = vec![head];
    // First those in a new zone, then those on a new host, then any.
    for (new_zones, new_hosts) in [(1, 1), (0, 1), (0, 0)] {
        for node in candidates.iter().copied() {
            if chosen.len() == planned.len() || chosen.contains(&node) || !reaches(node, &chosen) {
                continue;
            }
            let before = domains_of(&chosen, dictionary);
            chosen.push(node);
            let (zones, hosts) = domains_of(&chosen, dictionary);
            if zones < before.0 + new_zones || hosts < before.1 + new_hosts {
                chosen.pop();
            }
        }
    }
    chosen
}

/// How many of these links end at a node.
fn degree(links: &BTreeSet<Link>, node: NodeId) -> usize {
    links.iter().filter(|(one, other)| [*one, *other].contains(&node)).count()
}

/// The number of zones and of hosts that these nodes are in.
fn domains_of(nodes: &[NodeId], dictionary: &Dictionary) -> (usize, usize) {
    let drones: Vec<Drone> = nodes.iter().filter_map(|node| dictionary.member(*node)).map(Drone::from).collect();
    count_domains(&drones)
}
