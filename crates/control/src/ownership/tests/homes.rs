//! Drones that are killed, and come back with their archives.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::test_mesh::{TestMesh, candidate};
use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::Spread;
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

/// The others lend heads meanwhile, which splits their shards.
#[test]
fn only_the_shards_of_an_awaited_drone_are_copied_and_it_gets_them_back() {
    for (count, seed) in [4, 5, 6, 8].into_iter().flat_map(|count| (0..4).map(move |seed| (count, seed))) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let ids: Vec<u64> = (0..count).map(|_| random.r#gen()).collect();
        let mut mesh = archiving_with_shards(&ids, Spread::Always, 128);
        let victim = NodeId(ids[1]);
        let before = copies(&mesh);
        mesh.kill(victim.0);
        for _ in 0..20 {
            mesh.run(Duration::from_secs(1));
            let mut added = copies(&mesh);
            added.retain(|copy| !before.contains(copy) && !before.contains(&(copy.0, victim)));
            assert_eq!(added, BTreeSet::new(), "{count} drones, seed {seed}");
        }
        mesh.restart(victim.0);
        mesh.settle();
        assert_eq!(copies(&mesh), before, "{count} drones, seed {seed}");
    }
}

fn archiving_with_shards(ids: &[u64], spread: Spread, ranges: u16) -> TestMesh {
    let drone = |id| NodeDescriptor { archives: true, ..candidate(id, 1) };
    let settings = MeshSettings { ranges, factor: 2, ..MeshSettings::default() };
    let dictionary = Dictionary::bootstrap(MeshId(7), settings, drone(ids[0])).founded_with(spread);
    let mut mesh = TestMesh::with_workers(dictionary, Some(1));
    for id in ids[1..].iter().copied() {
        mesh.start_as(drone(id));
        mesh.ask_to_join(ids[0], id, drone(id));
    }
    mesh.settle();
    mesh
}

/// Three drones with archives, and the two that hold the one shard, head first.
fn packed() -> (TestMesh, Vec<u64>) {
    let mesh = archiving_with_shards(&[1, 2, 3], Spread::Auto, 16);
    let replicas = replicas(&mesh);
    assert_eq!(replicas.len(), 2);
    (mesh, replicas)
}

fn replicas(mesh: &TestMesh) -> Vec<u64> {
    mesh.dictionary.chain(RangeId(0)).holders.iter().map(|replica| replica.node.0).collect()
}

#[test]
fn a_packed_mesh_waits_for_a_killed_replica_to_return_with_its_archive() {
    for place in [0, 1] {
        let (mut mesh, before) = packed();
        let victim = before[place];
        let survivor = before[1 - place];
        mesh.kill(victim);
        if victim == 1 {
            mesh.elect(survivor);
        }
        mesh.run(Duration::from_secs(10));
        assert_eq!(replicas(&mesh), [survivor]);
        mesh.restart(victim);
        mesh.settle();
        assert_eq!(BTreeSet::from_iter(replicas(&mesh)), BTreeSet::from_iter(before));
    }
}

#[test]
fn a_packed_mesh_replaces_a_killed_replica_after_repair_after() {
    let (mut mesh, before) = packed();
    let victim = before.into_iter().find(|node| *node != 1).expect("two replicas");
    mesh.kill(victim);
    mesh.run(mesh.dictionary.settings.repair_after);
    mesh.settle();
    let after = replicas(&mesh);
    assert!(after.len() == 2 && !after.contains(&victim), "{after:?}");
}
