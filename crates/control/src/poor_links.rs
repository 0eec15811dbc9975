//! Decides from the reports of all nodes which end of a bad link is at fault (guard H2 in
//! docs/internals/protocol.md). The commander, status and `/health` use the same rules.
//!
//! A node reports a link, never a culprit, so two nodes that accuse each other say the same thing. A
//! node is *isolated* if its usable links reach no majority of the running nodes, while those of
//! another node do. If no node has such a majority, the trouble is general, and nobody is at fault.

use std::collections::{BTreeMap, BTreeSet};

use keyval_messages::node::{HealthProblem, LinkSymptom};
use keyval_types::NodeId;

use keyval_dictionary::Dictionary;

/// The two ends of a link, lower id first.
pub type Link = (NodeId, NodeId);

/// The link between two nodes.
pub fn link(one: NodeId, other: NodeId) -> Link {
    (one.min(other), one.max(other))
}

/// The bad links between the nodes that run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoorLinks {
    running: BTreeSet<NodeId>,
    /// The worst symptom that either end reports. None if nothing arrives at all.
    links: BTreeMap<Link, Option<LinkSymptom>>,
}

impl PoorLinks {
    /// Gathers the links in the problems of the `running` nodes.
    pub fn new(
        dictionary: &Dictionary,
        problems: &BTreeMap<NodeId, Vec<HealthProblem>>,
        running: BTreeSet<NodeId>,
    ) -> Self {
        let mut links = BTreeMap::new();
        for (node, problems) in problems.iter().filter(|(node, _)| running.contains(node)) {
            for problem in problems {
                let (name, symptom) = match problem {
                    HealthProblem::BrokenLink(name) => (name, None),
                    HealthProblem::PoorLink(name, symptom) => (name, Some(*symptom)),
                    _ => continue,
                };
                let is_named = |peer: &&NodeId| dictionary.member(**peer).is_some_and(|it| it.node.name == *name);
                for peer in running.iter().filter(is_named).filter(|peer| *peer != node) {
                    let known = links.entry(link(*node, *peer)).or_insert(symptom);
                    if is_usable(*known) {
                        *known = symptom;
                    }
                }
            }
        }
        Self { running, links }
    }

    /// Each bad link with its symptom, which is None if nothing arrives at all.
    pub fn iter(&self) -> impl Iterator<Item = (Link, Option<LinkSymptom>)> {
        self.links.iter().map(|(link, symptom)| (*link, *symptom))
    }

    /// Whether moving ranges could help: some node has usable links to a majority.
    pub fn has_sound_majority(&self) -> bool {
        self.running.iter().any(|node| self.reaches_majority(*node, false))
    }

    /// Whether a node is cut off from the sound majority.
    pub fn is_isolated(&self, node: NodeId) -> bool {
        self.is_outsider(node, false)
    }

    /// Whether a node's links to most others are slow or worse, unlike those of another node.
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.is_outsider(node, true)
    }

    /// The worst symptom on the links of a node.
    pub fn symptom_of(&self, node: NodeId) -> Option<LinkSymptom> {
        let own = self.iter().filter(|((one, other), _)| [*one, *other].contains(&node));
        own.filter_map(|(_, symptom)| symptom).min_by_key(|symptom| symptom.is_usable())
    }

    fn is_outsider(&self, node: NodeId, needs_speed: bool) -> bool {
        !self.links.is_empty()
            && self.running.contains(&node)
            && !self.reaches_majority(node, needs_speed)
            && self.running.iter().any(|other| self.reaches_majority(*other, needs_speed))
    }

    fn reaches_majority(&self, node: NodeId, needs_speed: bool) -> bool {
        let is_good = |other: &&NodeId| {
            self.links.get(&link(node, **other)).is_none_or(|symptom| is_usable(*symptom) && !needs_speed)
        };
        self.running.iter().filter(is_good).count() * 2 > self.running.len()
    }
}

/// Whether a chain can replicate over a link with this symptom.
pub fn is_usable(symptom: Option<LinkSymptom>) -> bool {
    symptom.is_some_and(LinkSymptom::is_usable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mesh(nodes: u64, symptom: LinkSymptom, pairs: &[(u64, u64)]) -> PoorLinks {
        let links = pairs.iter().map(|(one, other)| (link(NodeId(*one), NodeId(*other)), Some(symptom)));
        PoorLinks { running: (1..=nodes).map(NodeId).collect(), links: links.collect() }
    }

    fn isolated(links: &PoorLinks) -> Vec<u64> {
        links.running.iter().filter(|node| links.is_isolated(**node)).map(|node| node.0).collect()
    }

    #[test]
    fn a_node_without_usable_links_to_a_majority_is_isolated() {
        assert_eq!(isolated(&mesh(3, LinkSymptom::NoData, &[(1, 3), (2, 3)])), [3]);
        assert_eq!(isolated(&mesh(5, LinkSymptom::NoData, &[(1, 5), (2, 5), (3, 5)])), [5]);
    }

    #[test]
    fn two_nodes_that_accuse_each_other_are_not_isolated() {
        let links = mesh(3, LinkSymptom::Unanswered, &[(1, 2)]);
        assert!(isolated(&links).is_empty());
        assert!(links.has_sound_majority());
    }

    #[test]
    fn nobody_is_at_fault_if_all_links_are_bad() {
        let links = mesh(3, LinkSymptom::Late(900), &[(1, 2), (1, 3), (2, 3)]);
        assert!(isolated(&links).is_empty());
        assert!(!links.has_sound_majority() && !links.is_slow(NodeId(1)));
    }

    #[test]
    fn a_slow_node_is_not_isolated() {
        let links = mesh(3, LinkSymptom::Slow(100), &[(1, 3), (2, 3)]);
        assert!(links.is_slow(NodeId(3)) && !links.is_slow(NodeId(1)));
        assert!(isolated(&links).is_empty());
    }
}
