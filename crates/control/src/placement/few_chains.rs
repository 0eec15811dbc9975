//! Prefers the plan with the fewest chains, because each chain is a shard, and work on several keys
//! costs more the more shards it spans.
//!
//! Equal drones are balanced by one chain each: a drone heads its chain, and the next drones in a
//! circle follow it. That plan is taken only where it moves no more than [`plan`] would, as when a
//! packed mesh spreads. So no range ever moves just to save a shard.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::NodeId;

use super::{CurrentReplicas, Drone, PlacementInput, plan, sorted};

/// With more drones, it matters more that many of them share the work of one that fails.
const MAX_DRONES: usize = 8;

/// Like [`plan`].
pub(crate) fn plan_with_few_chains(input: &PlacementInput) -> Vec<Vec<NodeId>> {
    let usual = plan(input);
    let chains = circle(input);
    let distinct: BTreeSet<(Option<&NodeId>, BTreeSet<&NodeId>)> =
        usual.iter().map(|chain| (chain.first(), chain.iter().collect())).collect();
    if chains.is_empty() || chains.len() > MAX_DRONES || distinct.len() <= chains.len() {
        return usual;
    }
    let few = assign(&input.present, &chains);
    let total = |targets: &[Vec<NodeId>]| {
        let moves = input.present.iter().zip(targets).map(|(present, target)| Moves::between(present, target));
        moves.fold(Moves::default(), Moves::plus)
    };
    let own = total(&few);
    let allowed = total(&usual);
    // The two plans may round the shares differently.
    let with_rounding = |moves: usize| moves + (moves / 8).min(input.factor);
    let moves_no_more = own.copies <= with_rounding(allowed.copies) && own.heads <= with_rounding(allowed.heads);
    if moves_no_more && is_balanced(input, &few) { few } else { usual }
}

/// What it takes to reach a target.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moves {
    copies: usize,
    heads: usize,
}

impl Moves {
    fn between(present: &CurrentReplicas, target: &[NodeId]) -> Self {
        Self {
            copies: target.iter().filter(|node| !present.holders.contains(node)).count(),
            heads: usize::from(present.holders.first() != target.first()),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self { copies: self.copies + other.copies, heads: self.heads + other.heads }
    }
}

/// One chain for each drone. The zones take turns in the circle.
fn circle(input: &PlacementInput) -> Vec<Vec<NodeId>> {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let turn = |Drone { node, zone, .. }| {
        let earlier = seen.entry(zone.clone()).or_default();
        *earlier += usize::from(!zone.is_empty());
        (*earlier, zone, node)
    };
    let mut order: Vec<(usize, String, NodeId)> = sorted(&input.drones).into_iter().map(turn).collect();
    order.sort();
    let factor = input.factor.max(1).min(order.len());
    let chain = |first: usize| order.iter().cycle().skip(first).take(factor).map(|(.., node)| *node).collect();
    (0..order.len()).map(chain).collect()
}

/// Divides the ranges evenly among the chains, the cheapest pairs first.
fn assign(ranges: &[CurrentReplicas], chains: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
    let boundary = |chain: usize| chain * ranges.len() / chains.len();
    let mut places: Vec<usize> = (0..chains.len()).map(|chain| boundary(chain + 1) - boundary(chain)).collect();
    let mut pairs = Vec::new();
    for (chain, target) in chains.iter().enumerate() {
        pairs.extend(ranges.iter().enumerate().map(|(range, present)| (Moves::between(present, target), chain, range)));
    }
    pairs.sort_unstable();
    let mut targets = vec![Vec::new(); ranges.len()];
    for (_, chain, range) in pairs {
        if places[chain] > 0 && targets[range].is_empty() {
            places[chain] -= 1;
            targets[range].clone_from(&chains[chain]);
        }
    }
    targets
}

/// Whether the targets meet the weights and zones, so that planning again would move nothing.
fn is_balanced(input: &PlacementInput, targets: &[Vec<NodeId>]) -> bool {
    let reached = |target: &Vec<NodeId>| CurrentReplicas { holders: target.clone(), traces: Vec::new() };
    let present = targets.iter().map(reached).collect();
    plan(&PlacementInput { drones: input.drones.clone(), factor: input.factor, present }) == targets
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drone(node: u64, weight: u32, zone: &str) -> Drone {
        Drone { node: NodeId(node), weight, zone: zone.into() }
    }

    fn packed(drones: Vec<Drone>, holders: &[u64]) -> PlacementInput {
        let present = CurrentReplicas { holders: holders.iter().copied().map(NodeId).collect(), traces: Vec::new() };
        PlacementInput { drones, factor: holders.len(), present: vec![present; 1_024] }
    }

    fn chains(input: &PlacementInput) -> usize {
        plan_with_few_chains(input).into_iter().collect::<BTreeSet<_>>().len()
    }

    #[test]
    fn a_packed_mesh_spreads_to_one_chain_for_each_drone() {
        for count in 3..=8 {
            for holders in [&[1, 2][..], &[2, 1], &[3, 1], &[3, 1, 2]] {
                let drones = (1..=count).map(|node| drone(node, 100, "")).collect();
                assert_eq!(chains(&packed(drones, holders)), count as usize, "{count} drones, from {holders:?}");
            }
        }
    }

    #[test]
    fn the_circle_keeps_the_zones_apart() {
        let drones = [(1, "a"), (2, "a"), (3, "b"), (4, "b")].map(|(node, zone)| drone(node, 100, zone));
        let input = packed(drones.into(), &[1, 3]);
        assert_eq!(chains(&input), 4);
        assert!(plan_with_few_chains(&input).iter().all(|chain| (chain[0].0 < 3) != (chain[1].0 < 3)));
    }

    #[test]
    fn unequal_weights_and_a_balanced_mesh_keep_the_usual_plan() {
        let unequal = packed(vec![drone(1, 100, ""), drone(2, 100, ""), drone(3, 150, "")], &[1, 2]);
        assert_eq!(plan_with_few_chains(&unequal), plan(&unequal));

        let mut balanced = packed((1..=3).map(|node| drone(node, 100, "")).collect(), &[1, 2]);
        let targets = plan(&balanced);
        balanced.present.iter_mut().zip(&targets).for_each(|(present, target)| present.holders.clone_from(target));
        assert_eq!(plan_with_few_chains(&balanced), targets);
    }
}
