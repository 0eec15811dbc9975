//! What a node reports while the mesh is down.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::mesh::{Mesh, Plan, binary, until};

const PATIENCE: Duration = Duration::from_secs(20);
const RANGES: u64 = 16;

fn three_nodes(copies: u8) -> Mesh {
    let mesh = Mesh::of(Plan::of(3, copies).beside_others().with("KEYVAL__MESH__RANGES", &RANGES.to_string()));
    mesh.until_spread(0, PATIENCE);
    mesh
}

fn cluster(mesh: &Mesh, subcommand: &str) -> String {
    mesh.ask(0, &["CLUSTER", subcommand]).expect("a reply").text().expect("text")
}

fn ctl_succeeds(mesh: &Mesh, arguments: &[&str]) -> bool {
    let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client]).args(arguments).output();
    output.expect("ctl starts").status.success()
}

/// The first node's counts of unserved ranges, under-replicated ranges and unreachable nodes.
fn gauges(mesh: &Mesh) -> [Option<u64>; 3] {
    let mut console = TcpStream::connect(&mesh.nodes[0].console).expect("the console listens");
    console.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").expect("sent");
    let mut text = String::new();
    console.read_to_string(&mut text).expect("a response");
    ["keyval_ranges_unserved ", "keyval_ranges_under_replicated ", "keyval_nodes_unreachable "]
        .map(|name| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()))
}

fn assert_every_view_shows_the_outage(mesh: &Mesh) {
    until("the node reports one node up and no range served", PATIENCE, || {
        let status = mesh.ctl(0, &["status"]).expect("a status");
        status["nodes"]["up"] == 1 && status["ranges"]["served"] == 0
    });
    let info = cluster(mesh, "INFO");
    assert!(info.contains("cluster_state:fail") && info.contains("cluster_slots_fail:16384"), "{info}");
    let nodes = cluster(mesh, "NODES");
    assert_eq!((nodes.matches("fail?").count(), nodes.matches(" disconnected").count()), (2, 2), "{nodes}");
    for view in [&["status"][..], &["map"], &["locate", "color"]] {
        assert!(!ctl_succeeds(mesh, view), "{view:?}");
    }
}

#[test]
fn every_view_reports_that_two_of_three_nodes_are_dead() {
    let mesh = three_nodes(2);
    // Fills the reply cache.
    assert!(!cluster(&mesh, "NODES").contains("disconnected"));
    mesh.kill(1);
    mesh.kill(2);
    assert_every_view_shows_the_outage(&mesh);
    assert_eq!(gauges(&mesh), [Some(RANGES), Some(RANGES), Some(2)]);
}

#[test]
fn a_node_cut_off_with_sole_replicas_reports_the_outage_and_its_end() {
    let mesh = three_nodes(1);
    [1, 2].into_iter().for_each(|node| mesh.pause(node));
    assert_every_view_shows_the_outage(&mesh);
    [1, 2].into_iter().for_each(|node| mesh.resume(node));
    until("every view is healthy again", PATIENCE, || {
        gauges(&mesh) == [Some(0); 3]
            && cluster(&mesh, "INFO").contains("cluster_state:ok")
            && !cluster(&mesh, "NODES").contains("disconnected")
            && ctl_succeeds(&mesh, &["map"])
    });
}
