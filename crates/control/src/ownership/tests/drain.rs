//! Drains and planned restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use keyval_messages::ownership::{Chain, MemberState, Order};
use keyval_types::NodeId;

use super::test_mesh::TestMesh;

fn drain(id: u64) -> Order {
    Order::Drain { node: NodeId(id) }
}

/// Runs until a node is off the roster.
fn until_gone(mesh: &mut TestMesh, id: u64) {
    for _ in 0..600 {
        if !mesh.dictionary.roster.contains_key(&NodeId(id)) {
            return mesh.settle();
        }
        mesh.run(Duration::from_millis(100));
    }
    panic!("n{id} is still there: {:?}", mesh.dictionary.replica_counts(NodeId(id)));
}

fn lines(mesh: &TestMesh, order: u64) -> &[String] {
    mesh.ordered[&order].as_ref().expect("it is done")
}

#[test]
fn a_drained_node_gives_away_all_it_holds_and_leaves() {
    for factor in 1..=3 {
        let mut mesh = TestMesh::grown(5, factor);
        let order = mesh.order(2, drain(4));
        mesh.run(Duration::from_millis(50));
        assert!(lines(&mesh, order)[0].starts_with("n4 is draining: "), "{:?}", mesh.ordered);
        // Repeating the drain request is harmless, both during the drain and after it.
        let again = mesh.order(3, drain(4));
        mesh.run(Duration::from_millis(50));
        assert!(lines(&mesh, again)[0].starts_with("n4 is draining: "));
        until_gone(&mut mesh, 4);
        mesh.assert_balanced(&[1, 2, 3, 5]);
        assert_eq!(mesh.lost(), 0);
        let over = mesh.order(3, drain(4));
        assert!(lines(&mesh, over)[0].contains("already"));
    }
}

#[test]
fn a_preview_names_what_the_drain_then_does() {
    for factor in 1..=3 {
        let mut mesh = TestMesh::grown(5, factor);
        let before = holders(&mesh);
        let preview = mesh.order(2, Order::Preview { drain: Some(NodeId(4)) });
        let preview_lines = lines(&mesh, preview).to_vec();
        assert_eq!(holders(&mesh), before, "nothing was done");
        mesh.order(2, drain(4));
        until_gone(&mut mesh, 4);
        let mut expected = before;
        for line in &preview_lines[1..] {
            let (ranges, to) = line.trim_start_matches("range ").split_once(": ").expect("ranges: from -> to");
            let (first, last) = ranges.split_once('-').unwrap_or((ranges, ranges));
            let to = to.split_once(" -> ").expect("from -> to").1;
            let to: Vec<u64> = to.split(", ").map(|name| name[1..].parse().expect("a name")).collect();
            for range in first.parse::<u16>().expect("a range")..=last.parse().expect("a range") {
                expected.insert(range, to.clone());
            }
        }
        let sorted = |all: BTreeMap<u16, Vec<u64>>| -> Vec<(u64, Vec<u64>)> {
            // Sort the replicas behind the head: the comparison cares which node is head, but not about the order of the others.
            let order = |mut nodes: Vec<u64>| {
                nodes[1..].sort_unstable();
                (nodes[0], nodes)
            };
            all.into_values().map(order).collect()
        };
        assert_eq!(sorted(holders(&mesh)), sorted(expected), "{factor} copies");
    }
}

fn holders(mesh: &TestMesh) -> BTreeMap<u16, Vec<u64>> {
    let nodes = |chain: &Chain| chain.holders.iter().map(|replica| replica.node.0).collect();
    mesh.dictionary.ranges().map(|(range, chain)| (range.0, nodes(chain))).collect()
}

#[test]
fn a_cancelled_drain_gives_the_node_its_share_back() {
    let mut mesh = TestMesh::grown(4, 2);
    mesh.order(2, drain(4));
    mesh.run(Duration::from_millis(60));
    let order = mesh.order(3, Order::Abort { node: NodeId(4) });
    mesh.run(Duration::from_millis(60));
    assert_eq!(lines(&mesh, order), ["n4 is not draining"]);
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3, 4]);
    assert_eq!(mesh.dictionary.roster[&NodeId(4)].standing, MemberState::Up);
}

/// A drain is committed and each step is derived from the dictionary, so any commander can continue it.
#[test]
fn a_drain_survives_elections_and_restarts_of_the_node() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for seed in 0..20 {
        let mut mesh = TestMesh::grown(5, 2);
        mesh.order(2, drain(4));
        for _ in 0..6 {
            mesh.run(Duration::from_millis(random.gen_range(1..120)));
            match random.gen_range(0..4) {
                0 if mesh.dictionary.roster.contains_key(&NodeId(4)) => mesh.restart(4),
                _ => mesh.elect([1, 2, 3, 5][random.gen_range(0..4)]),
            }
        }
        until_gone(&mut mesh, 4);
        mesh.assert_balanced(&[1, 2, 3, 5]);
        assert_eq!(mesh.lost(), 0, "seed {seed}");
    }
}

#[test]
fn a_drain_is_refused_if_no_other_drone_can_take_the_ranges() {
    let mut mesh = TestMesh::grown(2, 2);
    let order = mesh.order(2, drain(2));
    mesh.run(Duration::from_millis(50));
    assert!(lines(&mesh, order)[0].starts_with("n2 is draining"));
    let last = mesh.order(2, drain(1));
    assert!(matches!(&mesh.ordered[&last], Err(why) if why.contains("start another node first")), "{:?}", mesh.ordered);
    until_gone(&mut mesh, 2);
    mesh.assert_balanced(&[1]);
    let unknown = mesh.order(1, drain(9));
    assert!(matches!(&mesh.ordered[&unknown], Err(why) if why.contains("no node")));
}

fn announce_restart(mesh: &TestMesh, id: u64) -> Order {
    Order::Rest { node: NodeId(id), incarnation: mesh.nodes[&NodeId(id)].incarnation }
}

#[test]
fn a_restarting_node_leaves_its_chains_and_gets_its_ranges_back() {
    let mut mesh = TestMesh::grown(5, 2);
    let before = holders(&mesh);
    let order = mesh.order(4, announce_restart(&mesh, 4));
    mesh.run(Duration::from_secs(1));
    assert_eq!(lines(&mesh, order), ["no range depends on this node"]);
    assert_eq!((mesh.held(4), mesh.dictionary.unserved_count()), (0, 0));
    mesh.restart(4);
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3, 4, 5]);
    assert_eq!(mesh.lost(), 0);
    // The node regains its share of heads, which may take ranges that it did not hold. Nothing else moves.
    let sorted = |nodes: &Vec<u64>| nodes.iter().copied().collect::<BTreeSet<u64>>();
    let moved = holders(&mesh).into_iter().filter(|(range, nodes)| sorted(nodes) != sorted(&before[range]));
    let moved: Vec<u16> = moved.map(|(range, _)| range).collect();
    assert!(moved.len() <= mesh.headed(4), "{moved:?}");
}

#[test]
fn a_restarting_node_that_stays_away_is_replaced() {
    let mut mesh = TestMesh::grown(4, 2);
    mesh.order(4, announce_restart(&mesh, 4));
    mesh.run(Duration::from_secs(1));
    mesh.kill(4);
    mesh.run(Duration::from_secs(2));
    assert!(mesh.dictionary.under_replicated_count() > 0, "the node's ranges are still reserved");
    mesh.run(Duration::from_secs(20));
    assert_eq!(mesh.dictionary.under_replicated_count(), 0);
    mesh.assert_balanced(&[1, 2, 3]);
    assert_eq!(mesh.lost(), 0);
}

#[test]
fn a_restarting_sole_replica_may_exit_once_its_ranges_are_copied() {
    let mut mesh = TestMesh::grown(4, 2);
    // The ranges that nodes 2 and 3 shared will be left with one replica.
    mesh.kill(2);
    let order = mesh.order(3, announce_restart(&mesh, 3));
    until_answered(&mut mesh, order);
    assert_eq!(mesh.held(3), 0);
    mesh.kill(3);
    mesh.run(Duration::from_secs(20)); // outlasts the reservation of the node's ranges
    mesh.assert_balanced(&[1, 4]);
    assert_eq!(mesh.lost(), 0);
}

#[test]
fn ranges_shared_by_two_restarting_nodes_are_copied_to_others() {
    for one_after_the_other in [false, true] {
        let mut mesh = TestMesh::grown(4, 2);
        let first = mesh.order(3, announce_restart(&mesh, 3));
        if one_after_the_other {
            until_answered(&mut mesh, first);
            mesh.kill(3);
        }
        let second = mesh.order(2, announce_restart(&mesh, 2));
        until_answered(&mut mesh, first);
        until_answered(&mut mesh, second);
        assert_eq!((mesh.held(2), mesh.held(3)), (0, 0));
        mesh.kill(2);
        mesh.kill(3);
        mesh.run(Duration::from_secs(20)); // outlasts the reservation of the nodes' ranges
        mesh.assert_balanced(&[1, 4]);
        assert_eq!(mesh.lost(), 0);
    }
}

fn until_answered(mesh: &mut TestMesh, order: u64) {
    for _ in 0..600 {
        if mesh.ordered.contains_key(&order) {
            return assert_eq!(lines(mesh, order), ["no range depends on this node"]);
        }
        mesh.run(Duration::from_millis(100));
    }
    panic!("the order was not answered");
}

#[test]
fn with_one_replica_a_restarting_node_keeps_its_ranges() {
    let mut alone = TestMesh::grown(3, 1);
    let order = alone.order(3, announce_restart(&alone, 3));
    alone.run(Duration::from_millis(200));
    assert!(lines(&alone, order)[0].contains("which have no other replica"), "{:?}", alone.ordered);
    assert!(alone.held(3) > 0);
}
