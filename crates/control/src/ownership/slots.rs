//! Keeps the placement plan and the owners of the slots in agreement, so that the primaries of a
//! spread mesh forward nothing.
//!
//! When the drones change, the owners follow the plan, which copies as little as it can. At all other
//! times the plan follows the owners, so that clients see no change.

use std::collections::BTreeMap;

use keyval_dictionary::Dictionary;
use keyval_messages::node::SlotOwners;
use keyval_types::NodeId;

use crate::placement::{self, CurrentReplicas, Drone, PlacementInput};

/// The owners of the slots, unless the drones have changed since. The `awaited` ones are absent, and keep their slots.
pub(super) fn valid_owners<'a>(
    dictionary: &'a Dictionary,
    drones: &[Drone],
    awaited: &[NodeId],
) -> Option<&'a SlotOwners> {
    let present =
        |owners: &SlotOwners| owners.drones.iter().filter(|(node, _)| !awaited.contains(node)).eq(&weights(drones));
    dictionary.slot_owners().filter(|owners| present(owners))
}

/// The owners that follow a plan for new drones.
pub(super) fn new_owners(plan: &[Vec<NodeId>], dictionary: &Dictionary, drones: &[Drone]) -> Option<SlotOwners> {
    let heads = |plan: &[Vec<NodeId>]| {
        plan[..dictionary.sharded_ranges()].iter().map(|chain| chain.first().copied()).collect::<Option<Vec<_>>>()
    };
    let ranges = if dictionary.is_packed() { heads(&plan_of_spread(dictionary, drones)) } else { heads(plan) }?;
    Some(SlotOwners { drones: weights(drones), ranges })
}

fn weights(drones: &[Drone]) -> BTreeMap<NodeId, u32> {
    drones.iter().map(|drone| (drone.node, drone.weight)).collect()
}

/// Presents a range to the planner as if its owner were the head already.
pub(super) fn assume_head(present: &mut CurrentReplicas, owner: NodeId, factor: usize) {
    if !present.holders.contains(&owner) && present.holders.len() >= factor {
        present.traces.extend(present.holders.pop());
    }
    present.holders.retain(|node| *node != owner);
    present.holders.insert(0, owner);
}

/// A plan that moves as few slots as possible. The ranges of a packed mesh are all in the same place, so any of them suits any drone.
fn plan_of_spread(dictionary: &Dictionary, drones: &[Drone]) -> Vec<Vec<NodeId>> {
    let owner = |range: usize| dictionary.slot_owners().map(|owners| owners.ranges[range]);
    let present = (0..dictionary.sharded_ranges())
        .map(|range| CurrentReplicas { holders: owner(range).into_iter().collect(), traces: Vec::new() })
        .collect();
    placement::plan(&PlacementInput { drones: drones.to_vec(), factor: dictionary.settings.factor.into(), present })
}

/// Makes each range's owner its planned head. Returns false if the planned shares differ too much for that.
///
/// A placement by load gives the drones other shares on purpose. It is aligned only where that is free, which is
/// before a packed mesh spreads. The remaining slots are forwarded.
pub(super) fn align(plan: &mut [Vec<NodeId>], owners: &SlotOwners, dictionary: &Dictionary) -> bool {
    let is_by_load = !dictionary.footprints().is_unused();
    let are_alike = dictionary.sharded().all(|(_, chain)| chain.holders == dictionary.chains[0].holders);
    if is_by_load && !are_alike {
        return true;
    }
    let misplaced = exchange(plan, owners, dictionary);
    if is_by_load {
        return true;
    }
    // Some shares may still be rounded the other way.
    if misplaced.len() > owners.drones.len() {
        return false;
    }
    for range in misplaced {
        let headed = plan.iter().filter(|chain| chain.first() == Some(&owners.ranges[range]));
        let Some(chain) = headed.min_by_key(|chain| copies(dictionary, range, chain)).cloned() else { return false };
        plan[range] = chain;
    }
    true
}

/// Exchanges the planned chains among the ranges, so that their owners head them. Returns those for which that is impossible.
fn exchange(plan: &mut [Vec<NodeId>], owners: &SlotOwners, dictionary: &Dictionary) -> Vec<usize> {
    let mut ranges: Vec<usize> =
        (0..owners.ranges.len()).filter(|range| plan[*range].first() != Some(&owners.ranges[*range])).collect();
    let mut unassigned: BTreeMap<Vec<NodeId>, usize> = BTreeMap::new();
    ranges.iter().for_each(|range| *unassigned.entry(plan[*range].clone()).or_default() += 1);
    let mut assign = |range: usize, head: Option<NodeId>| {
        let suits = |chain: &[NodeId]| head.is_none() || chain.first() == head.as_ref();
        let candidates = unassigned.iter_mut().filter(|(chain, count)| **count > 0 && suits(chain));
        let (chain, count) =
            candidates.min_by_key(|(chain, _)| (**chain != plan[range], copies(dictionary, range, chain)))?;
        *count -= 1;
        plan[range].clone_from(chain);
        Some(())
    };
    ranges.retain(|range| assign(*range, Some(owners.ranges[*range])).is_none());
    ranges.iter().for_each(|range| assign(*range, None).expect("each range has left one chain"));
    ranges
}

/// How many replicas a range lacks for a chain.
fn copies(dictionary: &Dictionary, range: usize, chain: &[NodeId]) -> usize {
    chain.iter().filter(|node| dictionary.chains[range].serving().all(|replica| replica.node != **node)).count()
}
