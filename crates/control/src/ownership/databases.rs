//! Creates the range of a pinned database, one that keeps all its keys in a single range, when a router asks for it. Creates the
//! range of a key group as soon as the dictionary has the group.
//!
//! The commander keeps nothing but the highest range asked for. Routers repeat their request while commands wait, so it survives a
//! change of commander.

use keyval_messages::ownership::{Command, OwnershipMessage, Replica, ReplicaState};
use keyval_types::{Instant, NodeId, RangeId};

use super::leader::LeaderState;
use super::plan::current_replicas;
use super::{Effect, Ownership};
use crate::placement::{self, CurrentReplicas, Drone, PlacementInput};
use keyval_dictionary::Dictionary;

impl Ownership {
    /// Handles a router's request to create a database's range: the commander notes it, and another node forwards its own routers'
    /// requests.
    pub(super) fn on_create_range(&mut self, now: Instant, range: RangeId, is_local: bool, effects: &mut Vec<Effect>) {
        if !self.published.as_ref().is_some_and(|published| published.dictionary.can_create(range)) {
            return;
        }
        if self.leader.is_some() {
            self.update_and_review(now, |leader| leader.wanted_range = leader.wanted_range.max(Some(range)));
        } else if is_local {
            self.send_to_commander(OwnershipMessage::CreateRange(range), effects);
        }
    }
}

impl LeaderState {
    /// The command that creates the wanted range and the missing ones before it, on drones that are up.
    pub(super) fn create_ranges(&self, dictionary: &Dictionary) -> Option<Command> {
        let last_group = dictionary.groups().groups().last().map(|group| group.range);
        let last = self.wanted_range.max(last_group).filter(|range| dictionary.can_create(*range))?;
        let is_up = |drone: &Drone| {
            !self.restarting.contains(drone.node)
                && dictionary.member(drone.node).is_some_and(|member| self.liveness.can_take_ranges(dictionary, member))
        };
        let drones: Vec<Drone> = self.eligible(dictionary, None).into_iter().filter(is_up).collect();
        if drones.is_empty() {
            return None;
        }
        let first = dictionary.chains.len() as u16;
        // In a packed mesh the new ranges get the chain of the others, so that they merge at once.
        let is_usable = |replica: &&Replica| {
            !dictionary.is_dead(replica.node, replica.incarnation) && drones.iter().any(|it| it.node == replica.node)
        };
        let packed = dictionary.chain_of(Dictionary::PACKED_SHARD).serving().filter(is_usable);
        let packed: Vec<Replica> = packed.map(|it| Replica { state: ReplicaState::Serving, ..*it }).collect();
        if dictionary.is_packed() && packed.len() >= drones.len().min(dictionary.settings.factor.into()) {
            let chains = (first..=last.0).map(|_| packed.clone()).collect();
            return Some(Command::CreateRanges { first: RangeId(first), chains });
        }
        let unsharded = dictionary.chains.iter().skip(dictionary.sharded_ranges());
        let present = unsharded.map(|chain| current_replicas(dictionary, chain)).collect();
        let mut input = PlacementInput { drones, factor: dictionary.settings.factor.into(), present };
        let replica = |node: NodeId| Replica {
            node,
            incarnation: dictionary.roster[&node].node.incarnation,
            state: ReplicaState::Serving,
        };
        let chains = (first..=last.0).map(|_| place_next(&mut input).into_iter().map(replica).collect()).collect();
        Some(Command::CreateRanges { first: RangeId(first), chains })
    }
}

/// Adds one range and returns its replicas. Placing them one by one gives neighbouring databases and groups different heads.
fn place_next(input: &mut PlacementInput) -> Vec<NodeId> {
    input.present.push(CurrentReplicas::default());
    let holders = placement::plan(input).pop().expect("a range was added");
    input.present.last_mut().expect("a range was added").holders.clone_from(&holders);
    holders
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn input(drones: Vec<Drone>, factor: usize) -> PlacementInput {
        PlacementInput { drones, factor, present: Vec::new() }
    }

    fn drone(node: usize, weight: u32, zone: &str) -> Drone {
        Drone { node: NodeId(node as u64 + 1), weight, zone: zone.into(), host: String::new() }
    }

    #[test]
    fn the_first_databases_get_different_heads_and_keep_them() {
        for (nodes, factor) in (1..=6).flat_map(|nodes| (1..=3).map(move |factor| (nodes, factor))) {
            let mut input = input((0..nodes).map(|node| drone(node, 100, "")).collect(), factor);
            let placed: Vec<Vec<NodeId>> = (0..nodes).map(|_| place_next(&mut input)).collect();
            let planned = placement::plan(&input);
            assert_eq!(planned.iter().map(|holders| holders[0]).collect::<BTreeSet<_>>().len(), nodes, "{planned:?}");
            assert!(placed.iter().all(|holders| holders.len() == factor.min(nodes)), "{placed:?}");
        }
    }

    proptest! {
        #[test]
        fn the_plan_for_a_few_ranges_is_stable(
            drones in prop::collection::vec((1..400u32, prop::sample::select(vec!["", "a", "b", "c"])), 1..8),
            factor in 1..4usize,
            ranges in 1..=16usize,
        ) {
            let drones = drones.into_iter().enumerate().map(|(node, (weight, zone))| drone(node, weight, zone));
            let mut input = input(drones.collect(), factor);
            (0..ranges).for_each(|_| drop(place_next(&mut input)));
            let mut replan = || {
                let plan = placement::plan(&input);
                input.present = plan.iter().map(|holders| CurrentReplicas { holders: holders.clone(), traces: Vec::new() }).collect();
                plan
            };
            let first = replan();
            prop_assert_eq!(replan(), first);
        }
    }
}
