//! Adapts the placement plan to broken links between drones that are up.
//!
//! Every node forwards its clients' commands to the heads, so a head must be reachable from all nodes. And the replicas of a range must
//! reach each other. No range is moved only to change its head: a range whose replicas are all cut off keeps its head, and the nodes
//! that cannot reach it fail their health check.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::NodeId;

use crate::dictionary::Dictionary;

/// Pairs of nodes of which one cannot reach the other, lower id first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BrokenLinks(pub BTreeSet<(NodeId, NodeId)>);

impl BrokenLinks {
    /// Whether the node is an end of a broken link.
    pub fn touches(&self, node: NodeId) -> bool {
        self.0.iter().any(|(one, other)| [*one, *other].contains(&node))
    }

    /// Changes each range's planned replicas so that they reach each other, and puts a well-connected one first.
    pub fn avoid(&self, plan: &mut [Vec<NodeId>], dictionary: &Dictionary, drones: &BTreeSet<NodeId>) {
        if self.0.is_empty() {
            return;
        }
        let cut_off = self.cut_off();
        let mut load: BTreeMap<NodeId, usize> = drones.iter().map(|node| (*node, 0)).collect();
        plan.iter().flatten().for_each(|node| *load.entry(*node).or_default() += 1);
        for ((_, chain), planned) in dictionary.ranges().zip(plan) {
            // Replicas that have the range already come first, so that as little as possible is copied.
            let position = |node: &NodeId| chain.holders.iter().position(|it| it.node == *node).unwrap_or(usize::MAX);
            if planned.iter().any(|node| !self.reaches_all(*node, planned)) {
                let mut candidates: Vec<NodeId> = drones.iter().chain(&*planned).copied().collect();
                candidates
                    .sort_by_key(|node| (position(node), cut_off.contains(node), !planned.contains(node), load[node]));
                *planned = self.connected_subset(&candidates, planned.len());
                planned.iter().for_each(|node| *load.entry(*node).or_default() += 1);
            }
            if let Some(head) = planned.iter().position(|node| !cut_off.contains(node)) {
                planned[..=head].rotate_right(1);
            }
        }
    }

    /// The first `count` candidates that reach each other, or as many as do.
    fn connected_subset(&self, candidates: &[NodeId], count: usize) -> Vec<NodeId> {
        let mut chosen = Vec::new();
        for node in candidates {
            if chosen.len() < count && !chosen.contains(node) && self.reaches_all(*node, &chosen) {
                chosen.push(*node);
            }
        }
        chosen
    }

    fn reaches_all(&self, node: NodeId, others: &[NodeId]) -> bool {
        others.iter().all(|other| !self.0.contains(&(node.min(*other), node.max(*other))))
    }

    /// The nodes that should head no range. Of a link's two ends, that is the one with more broken links, or both if they have equally
    /// many. So one node with a bad network does not push the heads off all others.
    fn cut_off(&self) -> BTreeSet<NodeId> {
        let broken = |node: NodeId| self.0.iter().filter(|(one, other)| [*one, *other].contains(&node)).count();
        let ends = self.0.iter().flat_map(|(one, other)| [(*one, *other), (*other, *one)]);
        ends.filter(|(node, peer)| broken(*node) >= broken(*peer)).map(|(node, _)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(pairs: &[(u64, u64)]) -> BrokenLinks {
        BrokenLinks(pairs.iter().map(|(one, other)| (NodeId(*one), NodeId(*other))).collect())
    }

    #[test]
    fn both_ends_of_one_link_give_up_their_heads() {
        assert_eq!(links(&[(2, 3)]).cut_off(), [NodeId(2), NodeId(3)].into());
    }

    #[test]
    fn a_node_with_several_broken_links_gives_up_its_heads_alone() {
        assert_eq!(links(&[(2, 5), (3, 5), (4, 5)]).cut_off(), [NodeId(5)].into());
    }
}
