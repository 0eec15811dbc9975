//! A spread for memory stays urgent until it is complete, whichever node leaves meanwhile.

use std::time::Duration;

use keyval_messages::ownership::Order;
use keyval_types::NodeId;

use super::test_mesh::TestMesh;
use keyval_dictionary::groups::GroupChange;
use keyval_dictionary::spread::{Prospect, Spread};

/// Three drones, of which the third is empty and gets no copy yet.
fn spreading() -> TestMesh {
    let mut mesh = TestMesh::with_shards(Spread::Auto, 3, 2, 1);
    assert_eq!(mesh.held(3), 0);
    assert_eq!(prospect(&mesh), Some(Prospect::Commander));
    mesh.copies_per_beat = 0;
    mesh.order(1, GroupChange::SpreadUrgently("it is full".into()).to_order());
    mesh.run(Duration::from_secs(1));
    assert_eq!(prospect(&mesh), Some(Prospect::Copy));
    mesh.copies_per_beat = 1;
    mesh
}

fn prospect(mesh: &TestMesh) -> Option<Prospect> {
    Prospect::of(&mesh.dictionary)
}

/// Runs the mesh until the urgency ends, and asserts that these drones have their shares by then.
fn assert_urgent_until_balanced(mesh: &mut TestMesh, ids: &[u64]) {
    let deadline = mesh.now + Duration::from_secs(90);
    while mesh.dictionary.is_spreading_urgently() {
        assert!(mesh.now < deadline, "the urgency does not end");
        mesh.beat();
    }
    mesh.assert_replicas_balanced(ids);
    assert_eq!(prospect(mesh), None);
    if mesh.has_waiting_node() {
        mesh.settle();
    }
    mesh.assert_balanced(ids);
}

#[test]
fn the_urgency_outlasts_a_short_or_long_absence_of_any_drone() {
    type Fault = fn(&mut TestMesh, u64);
    let faults: [(Fault, Fault); 2] = [(TestMesh::kill, TestMesh::restart), (TestMesh::pause, TestMesh::resume)];
    for (fail, come_back) in faults {
        for node in 1..=3 {
            for seconds in [3, 90] {
                let mut mesh = spreading();
                fail(&mut mesh, node);
                if node == 1 {
                    mesh.elect(2);
                }
                mesh.run(Duration::from_secs(seconds));
                assert_eq!(prospect(&mesh), Some(Prospect::Drone), "n{node} away for {seconds} s");
                come_back(&mut mesh, node);
                assert_urgent_until_balanced(&mut mesh, &[1, 2, 3]);
            }
        }
    }
}

#[test]
fn a_replacement_completes_the_spread_without_waiting_for_the_absent_drone() {
    let mut mesh = spreading();
    mesh.kill(3);
    mesh.run(Duration::from_secs(3));
    mesh.join(4);
    mesh.run(Duration::from_secs(10));
    mesh.assert_balanced(&[1, 2, 4]);
    assert_urgent_until_balanced(&mut mesh, &[1, 2, 4]);
}

#[test]
fn the_urgency_ends_when_too_few_drones_stay() {
    let mut mesh = spreading();
    mesh.order(1, Order::Drain { node: NodeId(3) });
    mesh.beat();
    assert_eq!(prospect(&mesh), None);
    assert_urgent_until_balanced(&mut mesh, &[1, 2]);
}

#[test]
fn only_a_mesh_that_can_gain_memory_has_a_prospect() {
    for (spread, drones) in [(Spread::Never, 3), (Spread::Always, 3), (Spread::Auto, 2)] {
        assert_eq!(prospect(&TestMesh::with_shards(spread, drones, 2, 1)), None);
    }
    let mut mesh = TestMesh::with_shards(Spread::Auto, 3, 2, 1);
    mesh.kill(3);
    mesh.settle();
    assert_eq!(prospect(&mesh), Some(Prospect::Drone));
}
