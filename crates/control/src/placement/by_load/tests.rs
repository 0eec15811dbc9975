//! Plans by load are even, keep their bounds, and move little.

use std::collections::BTreeSet;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use keyval_dictionary::groups::Affinity;

const SHARDED: usize = 64;
const GIB: u64 = 1 << 30;

#[derive(Clone, Debug)]
struct Mesh {
    drones: Vec<Drone>,
    factor: usize,
    footprints: Footprints,
    affinities: Affinities,
    plan: Vec<Vec<NodeId>>,
}

impl Mesh {
    /// A mesh of equal drones, whose sharded ranges are placed by count.
    fn new(drones: u64, factor: usize, bytes: u64, commands: u64) -> Self {
        let drones = (1..=drones)
            .map(|node| Drone { node: NodeId(node), weight: 100, zone: String::new(), host: String::new() })
            .collect();
        let input = PlacementInput { drones, factor, present: vec![CurrentReplicas::default(); SHARDED] };
        let footprints = Footprints { sharded: Footprint { bytes, commands }, ..Footprints::default() };
        Self {
            plan: crate::placement::plan_copysets(&input),
            drones: input.drones,
            factor,
            footprints,
            affinities: Affinities::new(),
        }
    }

    fn with(mut self, replicas: &[u64], bytes: u64, commands: u64) -> Self {
        self.footprints.ranges.insert(RangeId(self.plan.len() as u16), Footprint { bytes, commands });
        self.plan.push(replicas.iter().copied().map(NodeId).collect());
        self
    }

    /// Has the head of the last range follow its clients to a node.
    fn following(mut self, node: u64) -> Self {
        let affinity = Affinity { node: NodeId(node), percent: 100, commands: 1_000, changes: 0 };
        self.affinities.insert(RangeId(self.plan.len() as u16 - 1), affinity);
        self
    }

    fn planned(&self) -> Self {
        let present = self.plan.iter().map(|holders| CurrentReplicas { holders: holders.clone(), traces: Vec::new() });
        let input = PlacementInput { drones: self.drones.clone(), factor: self.factor, present: present.collect() };
        Self { plan: plan_by_load(input, SHARDED, &self.footprints, &self.affinities, true), ..self.clone() }
    }

    fn held(&self, node: u64) -> usize {
        self.plan[..SHARDED].iter().filter(|replicas| replicas.contains(&NodeId(node))).count()
    }

    fn headed(&self, node: u64) -> usize {
        self.plan[..SHARDED].iter().filter(|replicas| replicas[0] == NodeId(node)).count()
    }

    /// The pinned and group replicas that `before` does not have.
    fn copies_since(&self, before: &Self) -> usize {
        let pairs = before.plan.iter().zip(&self.plan).skip(SHARDED);
        pairs.map(|(old, new)| new.iter().filter(|node| !old.contains(node)).count()).sum()
    }

    fn random(seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let (nodes, factor) = (random.gen_range(1..8u64), random.gen_range(1..4usize));
        let mut figure = |unit: u64| if random.gen_bool(0.3) { 0 } else { unit << random.gen_range(0..8u32) };
        let mut mesh = Self::new(nodes, factor, figure(GIB / 8), figure(1_000));
        for index in 0..1 + seed % 12 {
            let replicas: Vec<u64> = (0..factor as u64).map(|replica| 1 + (index / 3 + replica) % 5).collect();
            mesh = mesh.with(&replicas, figure(GIB / 64), figure(500));
        }
        for drone in &mut mesh.drones {
            drone.weight = random.gen_range(50..300);
            drone.zone = ["", "a", "b", "c"][random.gen_range(0..4usize)].into();
            if random.gen_bool(0.5) {
                mesh.footprints.memory_limits.insert(drone.node, GIB << random.gen_range(0..5u32));
            }
        }
        mesh
    }
}

#[test]
fn sharded_replicas_make_room_for_a_large_group() {
    let before = Mesh::new(4, 2, 3 * GIB, 0).with(&[1, 2], GIB, 0);
    let after = before.planned();
    // Each drone should hold 2 GiB, so those with the group hold a third of the sharded ranges.
    assert!([1, 2].iter().all(|node| (21..=22).contains(&after.held(*node))), "{after:?}");
    assert_eq!(after.copies_since(&before), 0);
}

#[test]
fn the_head_of_a_busy_group_keeps_only_a_few_sharded_heads() {
    for factor in 1..=3 {
        let after = Mesh::new(3, factor, 0, 10_000).with(&[1, 2, 3][..factor], 0, 100_000).planned();
        assert!((1..=3).contains(&after.headed(1)), "{after:?}");
    }
}

#[test]
fn empty_ranges_do_not_move() {
    let before = (0..16).fold(Mesh::new(4, 2, 0, 0).with(&[1, 2], 8 * GIB, 50_000), |mesh, _| mesh.with(&[1, 2], 0, 0));
    assert_eq!(before.planned().plan, before.plan);
}

#[test]
fn equal_groups_are_spread_with_the_fewest_copies() {
    let before = (0..8).fold(Mesh::new(4, 1, 0, 0), |mesh, _| mesh.with(&[1], GIB, 0));
    let after = before.planned();
    assert!((1..=4).all(|node| after.plan[SHARDED..].iter().filter(|it| it[0] == NodeId(node)).count() == 2));
    assert_eq!(after.copies_since(&before), 6);
}

#[test]
fn busy_heads_are_parted_by_a_hand_over() {
    let before = Mesh::new(3, 2, 0, 0).with(&[1, 2], 0, 50_000).with(&[1, 2], 0, 50_000);
    let after = before.planned();
    assert_ne!(after.plan[SHARDED][0], after.plan[SHARDED + 1][0]);
    assert_eq!(after.copies_since(&before), 0);
}

#[test]
fn similar_groups_stay_when_their_order_by_size_changes() {
    for (second, third) in [(9, 8), (8, 9), (10, 8)] {
        let before =
            Mesh::new(2, 1, 0, 0).with(&[1], 8 * GIB, 0).with(&[1], second * GIB, 0).with(&[2], third * GIB, 0);
        assert_eq!(before.planned().plan, before.plan);
    }
}

#[test]
fn a_drone_with_little_memory_gives_up_a_group_and_sharded_ranges() {
    let mut before = Mesh::new(3, 1, 8 * GIB, 0).with(&[1], 2 * GIB, 0);
    before.footprints.memory_limits.insert(NodeId(1), 3 * GIB / 2);
    let after = before.planned();
    assert_ne!(after.plan[SHARDED], [NodeId(1)]);
    assert!((7..=9).contains(&after.held(1)), "{after:?}");
}

#[test]
fn every_range_is_replicated_across_zones_and_every_drone_heads_one() {
    for seed in 0..300 {
        let mesh = Mesh::random(seed).planned();
        let zone = |drone: &Drone| if drone.zone.is_empty() { drone.node.0.to_string() } else { drone.zone.clone() };
        let zones: BTreeSet<String> = mesh.drones.iter().map(zone).collect();
        for replicas in &mesh.plan {
            let drones: Vec<&Drone> = mesh.drones.iter().filter(|drone| replicas.contains(&drone.node)).collect();
            assert_eq!([drones.len(), replicas.len()], [mesh.factor.min(mesh.drones.len()); 2], "seed {seed}");
            let used: BTreeSet<String> = drones.into_iter().map(zone).collect();
            assert!(zones.len() < replicas.len() || used.len() == replicas.len(), "seed {seed}");
        }
        assert!(mesh.drones.iter().all(|drone| mesh.headed(drone.node.0) > 0), "seed {seed}");
    }
}

#[test]
fn planning_again_moves_nothing() {
    for seed in 0..300 {
        let mesh = Mesh::random(seed).planned();
        assert_eq!(mesh.planned().plan, mesh.plan, "seed {seed}");
    }
}

#[test]
fn a_further_empty_range_moves_no_other() {
    for seed in 0..100 {
        let mesh = Mesh::random(seed).planned();
        let grown = mesh.clone().with(&[], 0, 0).planned();
        assert_eq!(grown.plan[..mesh.plan.len()], mesh.plan[..], "seed {seed}");
    }
}

#[test]
fn a_head_follows_its_clients_by_a_hand_over_and_traffic_does_not_move_it_back() {
    let before = Mesh::new(3, 2, 0, 0).with(&[1, 2], 0, 50_000).following(2).with(&[2, 1], 0, 50_000).following(2);
    let after = before.planned();
    assert_eq!(after.plan[SHARDED..], [[NodeId(2), NodeId(1)]; 2]);
}

#[test]
fn the_clients_drone_replaces_the_tail_or_the_replica_in_its_zone() {
    let mut mesh = Mesh::new(3, 2, 0, 0).with(&[1, 2], GIB, 5_000).following(3);
    assert_eq!(mesh.planned().plan[SHARDED], [NodeId(3), NodeId(1)]);
    mesh.drones.iter_mut().zip(["a", "b", "a"]).for_each(|(drone, zone)| drone.zone = zone.into());
    assert_eq!(mesh.planned().plan[SHARDED], [NodeId(3), NodeId(2)]);
}

#[test]
fn a_head_does_not_follow_to_a_drone_that_lacks_memory_or_is_not_eligible() {
    let mut small = Mesh::new(3, 2, 0, 0).with(&[1, 2], GIB, 5_000).following(3);
    small.footprints.memory_limits.insert(NodeId(3), GIB);
    for mesh in [small, Mesh::new(3, 2, 0, 0).with(&[1, 2], GIB, 5_000).following(4)] {
        assert_eq!(mesh.planned().plan[SHARDED], [NodeId(1), NodeId(2)]);
    }
}

#[test]
fn planning_again_moves_nothing_if_heads_follow_their_clients() {
    for seed in 0..300 {
        let mut mesh = Mesh::random(seed);
        for index in (SHARDED..mesh.plan.len()).step_by(2) {
            let affinity =
                Affinity { node: NodeId(1 + (seed + index as u64 / 4) % 4), percent: 90, commands: 500, changes: 0 };
            mesh.affinities.insert(RangeId(index as u16), affinity);
        }
        let mesh = mesh.planned();
        assert_eq!(mesh.planned().plan[SHARDED..], mesh.plan[SHARDED..], "seed {seed}");
    }
}
