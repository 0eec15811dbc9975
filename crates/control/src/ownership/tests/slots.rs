//! The slot map of cluster clients, as the mesh spreads, packs and changes its drones.

use std::collections::BTreeSet;
use std::time::Duration;

use keyval_dictionary::spread::Spread;
use keyval_messages::ownership::Order;
use keyval_types::NodeId;

use super::test_mesh::TestMesh;

const SETTLING_TIME: Duration = Duration::from_secs(20);

fn primaries(mesh: &TestMesh) -> Vec<NodeId> {
    mesh.dictionary.sharded().map(|(range, _)| mesh.dictionary.primary_of(range).expect("a primary")).collect()
}

fn heads(mesh: &TestMesh) -> Vec<NodeId> {
    mesh.dictionary.sharded().map(|(_, chain)| chain.head().expect("a head").node).collect()
}

fn set_spread(mesh: &mut TestMesh, value: &str) {
    mesh.order(1, Order::Configure { key: Spread::KEY.into(), value: value.into() });
    mesh.run(SETTLING_TIME);
}

#[test]
fn a_spread_gives_each_drone_the_slots_that_it_had_while_the_mesh_was_packed() {
    for (nodes, factor) in [(2, 1), (2, 2), (3, 2), (3, 3), (5, 2), (6, 3), (7, 2), (10, 2)] {
        let mut mesh = TestMesh::with_shards(Spread::Never, nodes, factor, 1);
        mesh.run(SETTLING_TIME);
        let map = primaries(&mesh);
        assert_eq!(map.iter().collect::<BTreeSet<_>>().len() as u64, nodes);
        set_spread(&mut mesh, "always");
        assert_eq!(heads(&mesh), map, "{nodes} drones, {factor} copies");
        set_spread(&mut mesh, "never");
        assert!(mesh.dictionary.is_packed());
        assert_eq!(primaries(&mesh), map);
    }
}

#[test]
fn only_the_slots_of_a_failed_drone_move_and_they_return_with_it() {
    for spread in [Spread::Never, Spread::Always] {
        let mut mesh = TestMesh::with_shards(spread, 4, 2, 1);
        mesh.run(SETTLING_TIME);
        let map = primaries(&mesh);
        mesh.kill(3);
        mesh.run(SETTLING_TIME / 2);
        for (before, now) in map.iter().zip(primaries(&mesh)) {
            assert_eq!(*before == now, *before != NodeId(3), "{spread}");
        }
        mesh.restart(3);
        mesh.run(SETTLING_TIME);
        assert_eq!(primaries(&mesh), map, "{spread}");
        assert!(spread == Spread::Never || heads(&mesh) == map);
    }
}

#[test]
fn a_settled_mesh_forwards_nothing_after_a_join_a_drain_or_a_loss() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 4, 2, 1);
    let changes: [fn(&mut TestMesh); 3] =
        [|mesh| mesh.join(5), |mesh| _ = mesh.order(1, Order::Drain { node: NodeId(2) }), |mesh| mesh.kill(3)];
    for change in changes {
        let before = primaries(&mesh);
        change(&mut mesh);
        mesh.run(5 * SETTLING_TIME);
        assert_ne!(primaries(&mesh), before);
        assert_eq!(primaries(&mesh), heads(&mesh));
    }
}
