//! The commander commits changes of the key groups, and creates and repairs their ranges.

use std::collections::BTreeSet;

use keyval_keymap::{GroupOrigin, Pattern, group_range};
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;
use keyval_types::{Database, NodeId, RangeId};

use super::test_mesh::{RANGES, TestMesh};
use crate::preview;
use keyval_dictionary::groups::{Affinity, Footprint, Footprints, GroupChange};
use keyval_dictionary::{decode_snapshot, encode_snapshot};

fn add(name: &str) -> MeshOrder {
    let patterns = vec![Pattern::Prefix(format!("{name}:").into())];
    GroupChange::Add { name: name.into(), patterns, origin: GroupOrigin::Operator, reason: String::new() }.to_order()
}

/// A settled mesh with two replicas of each range, and these groups.
pub(crate) fn mesh_with_groups(nodes: u64, names: &[&str]) -> TestMesh {
    let mut mesh = TestMesh::grown(nodes, 2);
    for name in names {
        mesh.order(2, add(name));
        mesh.settle();
    }
    mesh
}

#[test]
fn sharded_ranges_make_room_once_and_previews_and_a_new_commander_agree() {
    let mut mesh = mesh_with_groups(4, &["a"]);
    let range = group_range(RANGES.into(), 0);
    let head = mesh.dictionary.head_of(range).expect("a head").node.id;
    let (held, headed) = (mesh.held(head.0), mesh.headed(head.0));
    let footprint = Footprint { bytes: 1 << 30, commands: 50_000 };
    let footprints = Footprints { sharded: footprint, ranges: [(range, footprint)].into(), ..Footprints::default() };
    mesh.order(2, GroupChange::Weigh(footprints).to_order());
    mesh.settle();
    assert_eq!(mesh.dictionary.head_of(range).expect("a head").node.id, head);
    assert!(mesh.held(head.0) + 10 < held && mesh.headed(head.0) + 10 < headed);
    assert_eq!(preview::weight(&mesh.dictionary, NodeId(1), None).unwrap(), ["nothing would move"]);
    let chains = mesh.dictionary.chains.clone();
    mesh.elect(3);
    mesh.settle();
    assert_eq!(mesh.dictionary.chains, chains);
}

#[test]
fn groups_get_ranges_on_different_heads_which_are_repaired() {
    let mut mesh = TestMesh::grown(3, 2);
    for name in ["a", "b"] {
        let order = mesh.order(2, add(name));
        mesh.settle();
        assert!(mesh.ordered[&order].as_ref().is_ok_and(|lines| lines[0].contains("joining")), "{:?}", mesh.ordered);
    }
    let ranges = [0, 1].map(|index| group_range(RANGES.into(), index));
    let heads = ranges.map(|range| mesh.dictionary.head_of(range).expect("a head").node.id);
    assert_eq!(BTreeSet::from(heads).len(), 2);
    assert!(mesh.events.iter().all(|event| !event.text.starts_with("database")), "{:?}", mesh.events);
    mesh.kill(3);
    mesh.settle();
    assert_eq!((mesh.dictionary.unserved_count(), mesh.dictionary.under_replicated_count()), (0, 0));
}

#[test]
fn pinning_creates_the_range_of_database_zero() {
    let mut mesh = TestMesh::grown(2, 2);
    let order = mesh.order(2, Order::Configure { key: "databases.pin_zero".into(), value: "true".into() });
    mesh.settle();
    assert!(mesh.ordered[&order].as_ref().is_ok_and(|lines| lines[0].contains("moving")), "{:?}", mesh.ordered);
    assert!(mesh.dictionary.head_of(Database::ZERO.pinned_range(RANGES.into())).is_some());
}

fn follow(range: RangeId, node: u64) -> MeshOrder {
    GroupChange::Follow(range, Affinity { node: NodeId(node), percent: 90, commands: 5_000, changes: 0 }).to_order()
}

#[test]
fn a_head_follows_its_clients_to_any_drone_and_stays_under_a_new_commander() {
    let (mut mesh, range) = (mesh_with_groups(4, &["a"]), group_range(RANGES.into(), 0));
    let sharded = mesh.dictionary.chains[..usize::from(RANGES)].to_vec();
    for node in [1, 2, 3, 4, 1] {
        mesh.order(2, follow(range, node));
        mesh.settle();
        assert_eq!(mesh.dictionary.head_of(range).expect("a head").node.id, NodeId(node));
        assert_eq!(mesh.dictionary.chain(range).holders.len(), 2);
    }
    let reason = "the head of key group a follows its clients to n4, which received 90% of its 5000 commands a second";
    assert!(mesh.events.iter().any(|event| event.text == reason && event.ranges == [range]), "{:?}", mesh.events);
    assert_eq!(mesh.dictionary.chains[..usize::from(RANGES)], sharded[..]);
    assert_eq!(preview::weight(&mesh.dictionary, NodeId(1), None).unwrap(), ["nothing would move"]);
    let chains = mesh.dictionary.chains.clone();
    mesh.elect(3);
    mesh.settle();
    assert_eq!(mesh.dictionary.chains, chains);
    let (restored, _) = decode_snapshot(&encode_snapshot(&mesh.dictionary, &Default::default())).unwrap();
    assert_eq!(restored.affinities(), mesh.dictionary.affinities());
}

#[test]
fn a_range_is_repaired_when_the_node_that_its_head_follows_dies() {
    let (mut mesh, range) = (mesh_with_groups(3, &["a"]), group_range(RANGES.into(), 0));
    mesh.order(2, follow(range, 3));
    mesh.settle();
    mesh.kill(3);
    mesh.settle();
    assert_eq!((mesh.dictionary.unserved_count(), mesh.dictionary.under_replicated_count()), (0, 0));
}

#[test]
fn only_existing_pinned_and_group_ranges_follow_their_clients() {
    let mut mesh = mesh_with_groups(2, &["a"]);
    for range in [RangeId(0), group_range(RANGES.into(), 1)] {
        let order = mesh.order(2, follow(range, 1));
        mesh.settle();
        assert!(mesh.ordered[&order].is_err(), "{range}");
    }
}
