//! Links that drop some packets, or all.

use super::{Writer, has_incident, has_problem, is_replaced, packed_and_spread};
use crate::support::lossy_network::{LossyNetwork, NODES, address};

packed_and_spread!(a_replica_that_gets_no_large_packets_is_replaced);
packed_and_spread!(a_head_that_loses_the_commander_serves_through_the_new_head);
packed_and_spread!(a_forgotten_connection_costs_no_error);

/// The nodes with the head and the tail of a key.
fn holders(mesh: &LossyNetwork) -> [usize; 2] {
    let reply = mesh.connect(0).unwrap().ask(&["MESH", "LOCATE", "key:0"]).unwrap();
    let location: serde_json::Value = serde_json::from_str(&reply.text().unwrap()).unwrap();
    [0, 1].map(|place| location["holders"][place]["name"].as_str().unwrap()[1..].parse().unwrap())
}

fn writers(mesh: &LossyNetwork) -> [Writer; NODES] {
    let writers = std::array::from_fn(|node| Writer::start(mesh.connect(node).unwrap()));
    writers.iter().for_each(Writer::until_served);
    writers
}

fn a_replica_that_gets_no_large_packets_is_replaced(spread: &str) {
    let Some(mesh) = LossyNetwork::start(2, spread) else { return };
    let writers = writers(&mesh);
    let [head, tail] = holders(&mesh);
    let name = format!("n{tail}");
    mesh.drop_packets(tail, "meta length > 1400");

    mesh.until("the tail is replaced", || is_replaced(&mesh.view(head, "NODES"), &name));
    for node in (0..NODES).filter(|node| *node != tail) {
        writers[node].until_served();
        mesh.until("a sound node passes its health check", || mesh.passes_health_check(node));
    }
    mesh.until("the tail fails its health check", || !mesh.passes_health_check(tail));
    mesh.until("status names it", || has_problem(&mesh.view(head, "STATUS"), "link-unusable", &[&name, "MTU"]));
    mesh.until("an incident names it", || has_incident(&mesh.view(head, "INCIDENTS"), &[&name, "MTU"]));

    mesh.run(tail, &["nft", "flush ruleset"]);
    writers[tail].until_served();
    mesh.until("the mesh is healthy again", || mesh.is_healthy() && mesh.passes_health_check(tail));
}

fn a_head_that_loses_the_commander_serves_through_the_new_head(spread: &str) {
    let Some(mesh) = LossyNetwork::start(2, spread) else { return };
    let [head, tail] = holders(&mesh);
    let third = (0..NODES).find(|node| ![head, tail].contains(node)).unwrap();
    mesh.until("the third node commands", || {
        let _ = mesh.connect(third).unwrap().ask(&["MESH", "STEPDOWN", &format!("n{third}")]);
        mesh.view(third, "STATUS")["commander"]["name"] == format!("n{third}")
    });
    let writers = writers(&mesh);
    mesh.cut([head, third]);

    mesh.until("the node that reaches both heads everything", || {
        let nodes = mesh.view(tail, "NODES");
        [head, third].iter().all(|node| super::entry(&nodes, &format!("n{node}"))["heads"] == 0)
    });
    writers.iter().for_each(Writer::until_served);
    mesh.until("all pass their health checks", || (0..NODES).all(|node| mesh.passes_health_check(node)));
    mesh.until("status names the link", || has_problem(&mesh.view(tail, "STATUS"), "link-broken", &[]));
}

/// The local ports of the connections that `from` has dialled to `to`.
fn dialled_ports(mesh: &LossyNetwork, from: usize, to: usize) -> Vec<String> {
    let sockets = mesh.run(from, &["ss", "-Htn", "state", "established", "dst", &format!("{}:16234", address(to))]);
    let port = |line: &str| Some(line.split_whitespace().nth(2)?.rsplit_once(':')?.1.to_owned());
    sockets.lines().filter_map(port).collect()
}

fn forget(mesh: &LossyNetwork, from: usize, to: usize, ports: &[String]) {
    let ports = ports.join(", ");
    mesh.drop_packets(to, &format!("ip saddr {} tcp sport {{ {ports} }}", address(from)));
    mesh.drop_packets(from, &format!("ip saddr {} tcp dport {{ {ports} }}", address(to)));
}

fn a_forgotten_connection_costs_no_error(spread: &str) {
    let Some(mesh) = LossyNetwork::start(2, spread) else { return };
    let writers = writers(&mesh);
    let [head, tail] = holders(&mesh);
    for (from, to) in [(head, tail), (tail, head)] {
        for port in dialled_ports(&mesh, from, to) {
            forget(&mesh, from, to, &[port]);
            writers.iter().for_each(Writer::until_served);
        }
    }
    // A firewall that restarts forgets them all.
    for (from, to) in [(head, tail), (tail, head)] {
        forget(&mesh, from, to, &dialled_ports(&mesh, from, to));
    }
    writers.iter().for_each(Writer::until_served);
    assert_eq!(writers.iter().flat_map(Writer::errors).collect::<Vec<_>>(), [""; 0]);
}
