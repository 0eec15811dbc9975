//! A node returns with an empty disk, under its old name and address.

use std::time::Duration;

use keyval_messages::ownership::{GiveUp, MeshSettings, NodeDescriptor};
use keyval_types::{MeshId, NodeId};

use super::test_mesh::{RANGES, TestMesh, candidate};
use keyval_dictionary::Dictionary;

const OLD: u64 = 3;
const NEW: u64 = 33;

fn start_successor(mesh: &mut TestMesh) {
    let successor = NodeDescriptor { id: NodeId(NEW), ..candidate(OLD, 1) };
    mesh.start_as(successor.clone());
    mesh.ask_to_join(1, NEW, successor);
}

fn is_listed(mesh: &TestMesh, id: u64) -> bool {
    mesh.dictionary.member(NodeId(id)).is_some()
}

#[test]
fn a_successor_replaces_its_predecessor_after_the_repair() {
    let mut mesh = TestMesh::grown(3, 2);
    mesh.kill(OLD);
    mesh.copies_per_beat = 0;
    start_successor(&mut mesh);
    mesh.run(Duration::from_secs(10));
    assert!(is_listed(&mesh, OLD), "ranges still lack a replica");
    mesh.copies_per_beat = usize::MAX;
    mesh.settle();
    assert!(!is_listed(&mesh, OLD));
    assert_eq!((mesh.dictionary.name_of(NodeId(NEW)), mesh.lost()), ("n3".to_owned(), 0));
    mesh.assert_balanced(&[1, 2, NEW]);
}

#[test]
fn a_predecessor_with_the_only_replica_of_a_range_stays() {
    let settings = MeshSettings { ranges: RANGES, factor: 1, give_up: GiveUp::Never, ..MeshSettings::default() };
    let mut mesh = TestMesh::of(Dictionary::bootstrap(MeshId(7), settings, candidate(1, 1)));
    (2..=OLD).for_each(|id| mesh.join(id));
    mesh.settle();
    mesh.kill(OLD);
    start_successor(&mut mesh);
    mesh.run(Duration::from_secs(30));
    assert!(is_listed(&mesh, OLD) && is_listed(&mesh, NEW));
    assert_eq!(mesh.lost(), 0);
}

#[test]
fn a_live_node_is_not_replaced_by_a_namesake() {
    let mut mesh = TestMesh::grown(3, 2);
    start_successor(&mut mesh);
    mesh.settle();
    mesh.assert_balanced(&[1, 2, OLD, NEW]);
}
