//! Which ranges drones had that went away with an archive. Others are given these at once; but who comes back is planned for them again,
//! for it lacks only what it missed of them, and all of any other.
//!
//! This is a commander's own note, and only saves work: one that takes over after the repair plans without it.

use std::collections::BTreeMap;

use crate::dictionary::Dictionary;
use crate::placement::Present;
use keyval_types::{NodeId, RangeId};

/// Where drones are to return to.
#[derive(Debug, Default)]
pub(super) struct Homes(BTreeMap<RangeId, Vec<Home>>);

#[derive(Debug)]
struct Home {
    /// Who went away.
    node: NodeId,
    /// Who had the range then, head first.
    holders: Vec<NodeId>,
}

impl Homes {
    /// Before a new plan: notes who has gone since the last one, if there was any, and forgets who is home again or gone for good.
    pub fn note(&mut self, dictionary: &Dictionary, last: &[Vec<NodeId>], is_here: impl Fn(NodeId) -> bool) {
        let keeps = |node| dictionary.member(node).is_some_and(|member| member.node.archives && !member.drains);
        for (range, chain) in dictionary.ranges() {
            let life = |node| chain.holders.iter().find(|holder| holder.node == node).map(|holder| holder.incarnation);
            let is_away = |node| !is_here(node) || life(node).is_some_and(|life| dictionary.is_dead(node, life));
            let serving = || chain.serving().map(|holder| holder.node).collect();
            let holders: Vec<NodeId> = last.get(usize::from(range.0)).cloned().unwrap_or_else(serving);
            let mut homes = self.0.remove(&range).unwrap_or_default();
            homes.retain(|home| keeps(home.node) && (is_away(home.node) || life(home.node).is_none()));
            for node in holders.iter().copied().filter(|node| keeps(*node) && is_away(*node)) {
                // Who merely stood in for another has no claim against it.
                if homes.iter().all(|home| home.node != node && home.holders.contains(&node)) {
                    homes.push(Home { node, holders: holders.clone() });
                }
            }
            if !homes.is_empty() {
                self.0.insert(range, homes);
            }
        }
    }

    /// Counts those who are back among the holders of a range, in place of those who stood in for them.
    pub fn restore(&self, range: RangeId, present: &mut Present, factor: usize, is_here: impl Fn(NodeId) -> bool) {
        let Present { holders, traces } = present;
        for home in self.0.get(&range).into_iter().flatten().filter(|home| is_here(home.node)) {
            if holders.contains(&home.node) {
                continue;
            }
            // Where another holder is about to go, who stands in is needed.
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

    /// After a new plan: who is back, and was not given a range all the same, soon has no copy of it any more.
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
    fn who_stood_in_gives_way_unless_it_is_needed() {
        let [back, partner, stand_in, other] = [1, 2, 3, 4].map(NodeId);
        let homes = Homes([(RangeId(0), vec![Home { node: back, holders: vec![back, partner] }])].into());
        let without = |absent| {
            let mut present = Present { holders: vec![partner, stand_in], traces: Vec::new() };
            homes.restore(RangeId(0), &mut present, 2, |node| node != absent);
            (present.holders, present.traces)
        };
        assert_eq!(without(other), (vec![back, partner], vec![stand_in]));
        assert_eq!(without(back), (vec![partner, stand_in], vec![]));
        assert_eq!(without(partner), (vec![partner, stand_in], vec![back]));
    }
}
