//! Remembers the ranges of absent drones that have an archive, so that a returning drone gets the same ranges back.
//!
//! Other drones take over these ranges at once. But a returning drone needs only the writes that it missed for its old ranges, and a
//! full copy of any other. This is only an optimization and is not replicated: a commander elected after the repair plans without it.

use std::collections::BTreeMap;

use crate::placement::CurrentReplicas;
use keyval_dictionary::Dictionary;
use keyval_messages::ownership::Member;
use keyval_types::{NodeId, RangeId};

/// For each range, the absent drones that should get it back.
#[derive(Debug, Default)]
pub(super) struct HomeRanges(BTreeMap<RangeId, Vec<AbsentReplica>>);

#[derive(Debug)]
struct AbsentReplica {
    /// The absent drone.
    node: NodeId,
    /// The range's replicas when the absent drone left, head first.
    holders: Vec<NodeId>,
}

impl HomeRanges {
    /// Before planning: records the drones that left since the plan `last`, and forgets those that rejoined or are gone for good.
    pub fn record_absences(&mut self, dictionary: &Dictionary, last: &[Vec<NodeId>], is_here: impl Fn(NodeId) -> bool) {
        // A drone that regroups gets its ranges back even without an archive, because any others
        // would need splits.
        let gets_ranges_back = |node| {
            let has_home = |member: &Member| member.node.archives || dictionary.workers_of(node).is_some();
            dictionary.member(node).is_some_and(|member| has_home(member) && !member.drains)
        };
        for (range, chain) in dictionary.ranges() {
            let listed_incarnation =
                |node| chain.holders.iter().find(|replica| replica.node == node).map(|replica| replica.incarnation);
            let is_away = |node| {
                !is_here(node)
                    || listed_incarnation(node)
                        .is_some_and(|listed_incarnation| dictionary.is_dead(node, listed_incarnation))
            };
            let serving = || chain.serving().map(|replica| replica.node).collect();
            let holders: Vec<NodeId> = last.get(usize::from(range.0)).cloned().unwrap_or_else(serving);
            let mut homes = self.0.remove(&range).unwrap_or_default();
            homes.retain(|home| {
                gets_ranges_back(home.node) && (is_away(home.node) || listed_incarnation(home.node).is_none())
            });
            for node in holders.iter().copied().filter(|node| gets_ranges_back(*node) && is_away(*node)) {
                // If an absent node was only a temporary substitute for another absent drone, the range stays reserved for the
                // original drone.
                if homes.iter().all(|home| home.node != node && home.holders.contains(&node)) {
                    homes.push(AbsentReplica { node, holders: holders.clone() });
                }
            }
            if !homes.is_empty() {
                self.0.insert(range, homes);
            }
        }
    }

    /// Edits the placement input `present` so that drones that have returned count as replicas of the range, in place of their
    /// substitutes.
    pub fn restore(
        &self,
        range: RangeId,
        present: &mut CurrentReplicas,
        factor: usize,
        is_here: impl Fn(NodeId) -> bool,
    ) {
        let CurrentReplicas { holders, traces } = present;
        for home in self.0.get(&range).into_iter().flatten().filter(|home| is_here(home.node)) {
            if holders.contains(&home.node) {
                continue;
            }
            // Another replica is about to leave, so keep the substitute, and list the returned drone only as a preferred candidate.
            if !holders.iter().all(|node| is_here(*node)) {
                traces.push(home.node);
                continue;
            }
            let old = home.holders.iter().filter(|node| **node == home.node || holders.contains(node));
            let new = holders.iter().filter(|node| !home.holders.contains(node));
            *holders = old.chain(new).copied().collect();
            traces.extend(holders.drain(factor.min(holders.len())..));
        }
    }

    pub fn contains(&self, range: RangeId, node: NodeId) -> bool {
        self.0.get(&range).is_some_and(|homes| homes.iter().any(|home| home.node == node))
    }

    /// After planning: forgets returned drones that did not get their range back, because they will soon discard their copy.
    pub fn forget_unplanned(&mut self, plan: &[Vec<NodeId>], is_here: impl Fn(NodeId) -> bool) {
        for (range, homes) in &mut self.0 {
            homes.retain(|home| !is_here(home.node) || plan[usize::from(range.0)].contains(&home.node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returning_drone_replaces_its_substitute_unless_that_is_still_needed() {
        let [back, partner, substitute, other] = [1, 2, 3, 4].map(NodeId);
        let homes = HomeRanges([(RangeId(0), vec![AbsentReplica { node: back, holders: vec![back, partner] }])].into());
        let without = |absent| {
            let mut present = CurrentReplicas { holders: vec![partner, substitute], traces: Vec::new() };
            homes.restore(RangeId(0), &mut present, 2, |node| node != absent);
            (present.holders, present.traces)
        };
        assert_eq!(without(other), (vec![back, partner], vec![substitute]));
        assert_eq!(without(back), (vec![partner, substitute], vec![]));
        assert_eq!(without(partner), (vec![partner, substitute], vec![back]));
    }
}
