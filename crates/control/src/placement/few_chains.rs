//! The placement of shards while a link is poor.
//!
//! A small mesh takes the plan of `copysets` only where that moves no more than [`plan`] would, as
//! when a packed mesh spreads. So no range ever moves just to save a shard.

use std::collections::BTreeSet;

use keyval_types::NodeId;

use super::copysets::SMALL_MESH;
use super::{CurrentReplicas, PlacementInput, plan, plan_copysets};

/// Like [`plan`].
pub(crate) fn plan_with_few_chains(input: &PlacementInput) -> Vec<Vec<NodeId>> {
    let usual = plan(input);
    let drones = input.drones.len();
    if drones > SMALL_MESH || distinct_chains(&usual) <= drones {
        return usual;
    }
    let few = plan_copysets(input);
    let total = |targets: &[Vec<NodeId>]| {
        let moves = input.present.iter().zip(targets).map(|(present, target)| Moves::between(present, target));
        moves.fold(Moves::default(), Moves::plus)
    };
    let own = total(&few);
    let allowed = total(&usual);
    // The two plans may round the shares differently.
    let with_rounding = |moves: usize| moves + (moves / 8).min(input.factor);
    let moves_no_more = own.copies <= with_rounding(allowed.copies) && own.heads <= with_rounding(allowed.heads);
    if moves_no_more && distinct_chains(&few) <= drones && is_balanced(input, &few) { few } else { usual }
}

fn distinct_chains(targets: &[Vec<NodeId>]) -> usize {
    let chains = targets.iter().map(|chain| (chain.first(), chain.iter().collect::<BTreeSet<_>>()));
    chains.collect::<BTreeSet<_>>().len()
}

/// What it takes to reach a target.
#[derive(Clone, Copy, Default)]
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

/// Whether the targets meet the weights and zones, so that planning again would move nothing.
fn is_balanced(input: &PlacementInput, targets: &[Vec<NodeId>]) -> bool {
    let reached = |target: &Vec<NodeId>| CurrentReplicas { holders: target.clone(), traces: Vec::new() };
    let present = targets.iter().map(reached).collect();
    plan(&PlacementInput { drones: input.drones.clone(), factor: input.factor, present }) == targets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::Drone;

    fn drone(node: u64, weight: u32, zone: &str) -> Drone {
        Drone { node: NodeId(node), weight, zone: zone.into(), host: String::new() }
    }

    fn packed(drones: Vec<Drone>, holders: &[u64]) -> PlacementInput {
        let present = CurrentReplicas { holders: holders.iter().copied().map(NodeId).collect(), traces: Vec::new() };
        PlacementInput { drones, factor: holders.len(), present: vec![present; 1_024] }
    }

    fn chains(input: &PlacementInput) -> usize {
        distinct_chains(&plan_with_few_chains(input))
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
