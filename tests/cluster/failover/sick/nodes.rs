//! Nodes that are slow, or stall again and again.

use std::time::Duration;

use super::{TIMEOUT, Writer, entry, has_incident, has_problem, is_replaced, packed_and_spread, view};
use crate::mesh::{Mesh, Plan, until};
use crate::proxy::LinkState;

const NODES: usize = 3;

packed_and_spread!(a_replica_whose_leases_arrive_too_late_is_replaced);
packed_and_spread!(a_node_that_keeps_stalling_is_left_out);

fn start(spread: &str) -> Mesh {
    let mesh = Mesh::of(Plan::of(NODES, 2).with_spread(spread).with_fixed_heads().with_faults(1));
    mesh.until_settled(0, TIMEOUT);
    mesh
}

/// Slows all links of a replica down, and waits until it is replaced and named.
fn replace_slow_replica(spread: &str, place_in_chain: usize, round_trip: Duration, code: &str) {
    let mesh = start(spread);
    let slow = mesh.holders(0, "key:0")[place_in_chain];
    let name = &mesh.nodes[slow].name;
    let others = mesh.others(slow);
    let writers: Vec<Writer> = others.iter().map(|node| Writer::start(mesh.client(*node))).collect();
    // The proxy delays by three fifths of its limit on average, in each direction.
    let weather = LinkState { cut: false, delay: round_trip * 5 / 6 };
    let proxy = mesh.proxy.as_ref().unwrap();
    for other in &others {
        proxy.set(slow, *other, weather);
        proxy.set(*other, slow, weather);
    }

    until("the replica is replaced", TIMEOUT, || is_replaced(&view(&mesh, others[0], "NODES"), name));
    writers.iter().for_each(Writer::until_served);
    let parts = [name, "a round trip takes"];
    until("status names it", TIMEOUT, || has_problem(&view(&mesh, others[0], "STATUS"), code, &parts));
    until("an incident names it", TIMEOUT, || has_incident(&view(&mesh, others[0], "INCIDENTS"), &parts));
}

fn a_replica_whose_leases_arrive_too_late_is_replaced(spread: &str) {
    replace_slow_replica(spread, 1, Duration::from_millis(500), "link-unusable");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_head_whose_leases_arrive_too_late_is_replaced() {
    for spread in ["auto", "always"] {
        replace_slow_replica(spread, 0, Duration::from_millis(500), "link-unusable");
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn a_replica_that_is_far_slower_than_another_drone_is_replaced() {
    for spread in ["auto", "always"] {
        replace_slow_replica(spread, 1, Duration::from_millis(100), "link-slow");
    }
}

fn a_node_that_keeps_stalling_is_left_out(spread: &str) {
    let mesh = start(spread);
    let head = mesh.holders(0, "key:0")[0];
    let name = &mesh.nodes[head].name;
    let other = mesh.others(head)[0];
    let own_entry = || entry(&view(&mesh, other, "NODES"), name).clone();
    let writer = Writer::start(mesh.client(other));
    for stall in 0..4 {
        mesh.pause(head);
        until("the node is replaced", TIMEOUT, || own_entry()["state"] == "suspect" && own_entry()["holds"] == 0);
        mesh.resume(head);
        until("the node is back", TIMEOUT, || own_entry()["state"] == "up");
        // The first wait is short, and a busy machine could miss it.
        if stall > 0 {
            writer.until_served();
            assert_eq!(own_entry()["heads"], 0, "after stall {stall}");
        }
    }
    until("other drones have its copies", TIMEOUT, || is_replaced(&view(&mesh, other, "NODES"), name));
}
