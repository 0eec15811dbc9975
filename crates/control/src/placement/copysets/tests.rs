//! Grows, drains and repairs meshes, and checks their chains, their shares and what they copy.

use std::collections::{BTreeMap, BTreeSet};

use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::placement::domains::Domains;
use crate::placement::{CurrentReplicas, Drone};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Equal,
    Zones,
    Weights,
    Both,
}

struct Mesh {
    drones: Vec<Drone>,
    factor: usize,
    chains: Vec<Vec<NodeId>>,
}

impl Mesh {
    fn packed(drones: Vec<Drone>, factor: usize) -> Self {
        let chain = drones.iter().take(factor).map(|drone| drone.node).collect();
        Self { drones, factor, chains: vec![chain; 1_024] }
    }

    /// Returns the number of copies that the new plan needs.
    fn replan(&mut self) -> usize {
        let current = |chain: &Vec<NodeId>| CurrentReplicas { holders: chain.clone(), traces: Vec::new() };
        let present = self.chains.iter().map(current).collect();
        let plan = plan_copysets(&PlacementInput { drones: self.drones.clone(), factor: self.factor, present });
        let before = std::mem::replace(&mut self.chains, plan);
        let copies = |(old, new): (&Vec<NodeId>, &Vec<NodeId>)| new.iter().filter(|it| !old.contains(it)).count();
        before.iter().zip(&self.chains).map(copies).sum()
    }

    fn held(&self, node: NodeId) -> usize {
        self.chains.iter().filter(|chain| chain.contains(&node)).count()
    }

    /// How many distinct chains each drone heads.
    fn chain_counts(&self) -> Vec<usize> {
        let mut by_head: BTreeMap<NodeId, BTreeSet<BTreeSet<NodeId>>> = BTreeMap::new();
        for chain in &self.chains {
            by_head.entry(chain[0]).or_default().insert(chain.iter().copied().collect());
        }
        by_head.values().map(BTreeSet::len).collect()
    }

    fn most_chains(&self) -> usize {
        self.chain_counts().into_iter().max().expect("a drone")
    }

    /// Each drone has its share of the heads and of the replicas, and the zones are apart.
    fn assert_even(&self, context: &str) {
        let drones = sorted(&self.drones);
        let factor = self.factor.min(drones.len());
        let domains = Domains::of(&drones, factor);
        let (held, headed) = Bounds::of_drones(&Weights::of(&drones), &domains, factor, self.chains.len());
        let mut counts = vec![(0, 0); drones.len()];
        for chain in &self.chains {
            let index = |node: &NodeId| drones.binary_search_by_key(node, |drone| drone.node).expect("a drone");
            let replicas: BTreeSet<usize> = chain.iter().map(index).collect();
            assert_eq!(replicas.len(), factor, "{context}: {chain:?}");
            for zone in &domains.zones {
                let in_zone = zone.iter().flatten().filter(|drone| replicas.contains(drone));
                assert!(in_zone.count() <= domains.zone_copies, "{context}: {chain:?}");
            }
            for replica in &replicas {
                counts[*replica].0 += 1;
            }
            counts[index(&chain[0])].1 += 1;
        }
        for (index, (holds, heads)) in counts.into_iter().enumerate() {
            for (count, bounds, slack) in [(holds, held[index], 1), (heads, headed[index], usize::from(factor == 1))] {
                assert!(
                    count + slack >= bounds.low && count <= bounds.high + slack,
                    "{context}: {count} of {bounds:?}"
                );
            }
        }
    }
}

fn drone(node: u64, weight: u32, zone: &str) -> Drone {
    Drone { node: NodeId(node), weight, zone: zone.into(), host: String::new() }
}

fn equal(count: u64) -> Vec<Drone> {
    (1..=count).map(|node| drone(node, 100, "")).collect()
}

/// The zone with the fewest drones gets the newcomer, as from a scheduler.
fn newcomer(kind: Kind, drones: &[Drone], random: &mut ChaCha8Rng) -> Drone {
    let size = |zone: &&str| drones.iter().filter(|drone| drone.zone == **zone).count();
    let zone = ["a", "b", "c"].into_iter().min_by_key(size).filter(|_| matches!(kind, Kind::Zones | Kind::Both));
    let weights: &[u32] = if matches!(kind, Kind::Weights | Kind::Both) { &[100, 100, 150, 200] } else { &[100] };
    drone(random.r#gen(), *weights.choose(random).expect("a weight"), zone.unwrap_or_default())
}

/// Goes up to `most` drones and down again, with steps in both directions on the way.
fn run_history(seed: u64, kind: Kind, factor: usize, most: usize) {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let mut drones = Vec::new();
    (0..=factor).for_each(|_| drones.push(newcomer(kind, &drones, random)));
    let mut mesh = Mesh::packed(drones, factor);
    mesh.replan();
    let mut is_growing = true;
    while is_growing || mesh.drones.len() > factor + 1 {
        let context = format!("seed {seed}, {kind:?}, factor {factor}, from {} drones", mesh.drones.len());
        if mesh.drones.len() <= factor + 1 || random.gen_bool(if is_growing { 0.85 } else { 0.15 }) {
            let new = newcomer(kind, &mesh.drones, random);
            mesh.drones.push(new.clone());
            let copies = mesh.replan();
            // With a replica in each of three zones, every head that moves unsettles the shares of two other zones.
            let is_confined = factor == 3 && !new.zone.is_empty() && mesh.drones.len() > 30;
            let share = mesh.held(new.node);
            assert!(2 * copies <= if is_confined { 5 } else { 4 } * share, "{context}: {copies} copies for {share}");
        } else {
            // The fullest zone loses a drone, which either drains or has failed.
            let size = |drone: &Drone| mesh.drones.iter().filter(|other| other.zone == drone.zone).count();
            let fullest = mesh.drones.iter().map(size).max();
            let candidates: Vec<&Drone> = mesh.drones.iter().filter(|drone| Some(size(drone)) == fullest).collect();
            let gone = candidates.choose(random).expect("a drone").node;
            mesh.drones.retain(|drone| drone.node != gone);
            if random.r#gen() {
                mesh.chains.iter_mut().for_each(|chain| chain.retain(|node| *node != gone));
            }
            mesh.replan();
        }
        mesh.assert_even(&context);
        let limit = match kind {
            Kind::Equal if mesh.drones.len() <= SMALL_MESH => 1,
            Kind::Equal => 3,
            _ => 4,
        };
        assert!(mesh.most_chains() <= limit, "{context}: chains {:?}", mesh.chain_counts());
        let settled = mesh.chains.clone();
        mesh.replan();
        assert!(mesh.chains == settled, "{context}: planning again has moved ranges");
        is_growing &= mesh.drones.len() < most;
    }
}

const KINDS: [Kind; 4] = [Kind::Equal, Kind::Zones, Kind::Weights, Kind::Both];

#[test]
fn drones_keep_few_chains_and_even_shares_through_any_history() {
    for factor in [2, 3] {
        run_history(0, Kind::Equal, factor, 100);
        for kind in KINDS {
            (1..5).for_each(|seed| run_history(seed, kind, factor, 14));
        }
    }
}

#[test]
#[ignore = "model: make test-long"]
fn so_do_a_hundred_drones_with_zones_or_weights() {
    for kind in KINDS {
        for factor in [2, 3] {
            (0..4).for_each(|seed| run_history(seed, kind, factor, 100));
        }
    }
}

#[test]
fn a_mesh_that_spreads_at_any_size_has_few_chains() {
    for count in [3, 4, 8, 9, 12, 24, 100] {
        for factor in [2, 3] {
            let mut mesh = Mesh::packed(equal(count), factor);
            mesh.replan();
            mesh.assert_even(&format!("{count} drones"));
            assert!(mesh.most_chains() <= if count <= 8 { 1 } else { 3 }, "{:?}", mesh.chain_counts());
        }
    }
}

#[test]
fn a_mesh_with_a_chain_for_every_pair_is_brought_to_few() {
    for count in [6, 12, 48] {
        let mut mesh = Mesh::packed(equal(count), 2);
        let present = vec![CurrentReplicas::default(); 1_024];
        mesh.chains = crate::placement::plan(&PlacementInput { drones: equal(count), factor: 2, present });
        assert!(mesh.most_chains() > 4);
        assert!(mesh.replan() <= 1_024, "no range needs both replicas anew");
        mesh.assert_even(&format!("{count} drones"));
        assert!(mesh.most_chains() <= if count <= 8 { 1 } else { 3 }, "{:?}", mesh.chain_counts());
    }
}

#[test]
fn most_drones_of_a_large_mesh_head_several_chains() {
    let mut mesh = Mesh::packed(equal(3), 2);
    for count in 3..=16 {
        mesh.drones = equal(count);
        mesh.replan();
    }
    assert!(mesh.chain_counts().iter().filter(|count| **count > 1).count() >= 14, "{:?}", mesh.chain_counts());
}

#[test]
fn heads_that_were_handed_over_return_without_a_copy() {
    for count in [5, 12] {
        let mut mesh = Mesh::packed(equal(count), 2);
        mesh.replan();
        mesh.chains.iter_mut().filter(|chain| chain[0] == NodeId(3)).for_each(|chain| chain.reverse());
        assert_eq!(mesh.replan(), 0);
        mesh.assert_even(&format!("{count} drones"));
    }
}

/// Such meshes may need more chains than the limit.
#[test]
fn any_weights_zones_and_numbers_of_ranges_get_even_shares_and_a_stable_plan() {
    for seed in 0..150 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut mesh = Mesh::packed(Vec::new(), random.gen_range(1..=4));
        mesh.chains.truncate(1 << random.gen_range(4..=8));
        let zones = &["", "a", "b", "c"][..random.gen_range(1..=4)];
        for step in 0..4 {
            mesh.drones.retain(|_| random.gen_bool(0.8));
            for _ in 0..random.gen_range(1..6) {
                let weight = *[1, 100, 100, 250, 1_000].choose(random).expect("a weight");
                mesh.drones.push(drone(random.r#gen(), weight, zones.choose(random).expect("a zone")));
            }
            mesh.replan();
            mesh.assert_even(&format!("seed {seed}, step {step}"));
            let settled = mesh.chains.clone();
            mesh.replan();
            assert!(mesh.chains == settled, "seed {seed}, step {step}");
        }
    }
}
