//! Drones that are killed, and come back with their archives.

use std::collections::BTreeSet;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::world::{World, candidate};
use crate::dictionary::Dictionary;
use keyval_messages::ownership::{Candidate, MeshSettings};
use keyval_types::{MeshId, NodeId, RangeId};

fn archiving(ids: &[u64]) -> World {
    let drone = |id| Candidate { archives: true, ..candidate(id, 1) };
    let settings = MeshSettings { ranges: 128, factor: 2, ..MeshSettings::default() };
    let mut world = World::of(Dictionary::found(MeshId(7), settings, drone(ids[0])));
    for id in ids[1..].iter().copied() {
        world.start_as(drone(id));
        world.ask_to_join(ids[0], id, drone(id));
    }
    world.settle();
    world
}

fn copies(world: &World) -> BTreeSet<(RangeId, NodeId)> {
    let chains = world.dictionary.ranges();
    chains.flat_map(|(range, chain)| chain.holders.iter().map(move |holder| (range, holder.node))).collect()
}

/// Placement depends on the drones' ids, so the test tries many.
#[test]
fn when_a_killed_drone_is_back_all_lies_where_it_lay() {
    for seed in 0..12 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let ids: Vec<u64> = (0..5).map(|_| random.r#gen()).collect();
        let mut world = archiving(&ids);
        let (victim, before) = (ids[1], copies(&world));
        world.kill(victim);
        world.settle();
        world.restart(victim);
        world.settle();
        let strays: Vec<_> = copies(&world).symmetric_difference(&before).copied().collect();
        assert_eq!(strays, [], "seed {seed}");
    }
}
