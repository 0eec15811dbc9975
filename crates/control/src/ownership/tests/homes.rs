//! Drones that are killed, and come back with their archives.

use std::collections::BTreeSet;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::test_mesh::{TestMesh, candidate};
use crate::dictionary::Dictionary;
use keyval_messages::ownership::{MeshSettings, NodeDescriptor};
use keyval_types::{MeshId, NodeId, RangeId};

fn archiving(ids: &[u64]) -> TestMesh {
    let drone = |id| NodeDescriptor { archives: true, ..candidate(id, 1) };
    let settings = MeshSettings { ranges: 128, factor: 2, ..MeshSettings::default() };
    let mut mesh = TestMesh::of(Dictionary::bootstrap(MeshId(7), settings, drone(ids[0])));
    for id in ids[1..].iter().copied() {
        mesh.start_as(drone(id));
        mesh.ask_to_join(ids[0], id, drone(id));
    }
    mesh.settle();
    mesh
}

fn copies(mesh: &TestMesh) -> BTreeSet<(RangeId, NodeId)> {
    let chains = mesh.dictionary.ranges();
    chains.flat_map(|(range, chain)| chain.holders.iter().map(move |replica| (range, replica.node))).collect()
}

/// Placement depends on the drones' ids, so the test tries many.
#[test]
fn a_killed_drone_that_returns_gets_the_same_ranges_back() {
    for seed in 0..12 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let ids: Vec<u64> = (0..5).map(|_| random.r#gen()).collect();
        let mut mesh = archiving(&ids);
        let (victim, before) = (ids[1], copies(&mesh));
        mesh.kill(victim);
        mesh.settle();
        mesh.restart(victim);
        mesh.settle();
        let strays: Vec<_> = copies(&mesh).symmetric_difference(&before).copied().collect();
        assert_eq!(strays, [], "seed {seed}");
    }
}
