//! What a node reports while the mesh is down, and how the mesh comes back.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::mesh::{Mesh, Plan, binary, until};

const PATIENCE: Duration = Duration::from_secs(20);
const RANGES: u64 = 16;
const KEYS: usize = 100;

fn three_nodes(copies: u8) -> Mesh {
    let mesh = Mesh::of(Plan::of(3, copies).with("KEYVAL__MESH__RANGES", &RANGES.to_string()));
    mesh.until_settled(0, PATIENCE);
    mesh.until_replica_ports_are_known();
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
    // Each of the two nodes has a cluster port and a replica port.
    let counts = ["master,fail", "slave,fail ", " disconnected"].map(|flags| nodes.matches(flags).count());
    assert_eq!(counts, [2, 2, 4], "{nodes}");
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

/// The first node's problems with this code.
fn problems(mesh: &Mesh, code: &str) -> Vec<String> {
    let status = mesh.ctl(0, &["status"]).unwrap_or_default();
    let found = status["problems"].as_array().into_iter().flatten().filter(|problem| problem["code"] == code);
    found.map(|problem| format!("{}; {}", problem["what"], problem["doing"])).collect()
}

/// Writes keys to three nodes, kills them all, and starts the first two again.
fn two_of_three_return(wait_for_members: &str) -> Mesh {
    let plan = Plan::of(3, 2).spread().with("KEYVAL__MESH__RANGES", &RANGES.to_string());
    let plan =
        plan.with("KEYVAL__ARCHIVE__MODE", "through").with("KEYVAL__ARCHIVE__WAIT_FOR_MEMBERS", wait_for_members);
    let mut mesh = Mesh::of(plan);
    mesh.until_settled(0, PATIENCE);
    let mut client = mesh.client(0);
    (0..KEYS).for_each(|key| assert!(client.ask(&["SET", &key.to_string(), "kept"]).unwrap().text().is_some()));
    (0..3).for_each(|node| mesh.pause(node));
    mesh.kill_all();
    (0..2).for_each(|node| mesh.restart(node));
    until("status says what the ranges wait for", PATIENCE, || {
        let wait =
            format!("wait for node-3 until it has been silent for {wait_for_members} (archive.wait_for_members)");
        problems(&mesh, "ranges-unserved").iter().any(|problem| problem.contains(&wait))
    });
    mesh
}

fn assert_every_key_returns(mesh: &Mesh) {
    until("every range is served", PATIENCE, || gauges(mesh)[0] == Some(0));
    let mut client = mesh.client(0);
    (0..KEYS).for_each(|key| assert_eq!(client.ask(&["GET", &key.to_string()]).unwrap().text().unwrap(), "kept"));
}

#[test]
fn the_keys_return_by_themselves_when_one_node_stays_away_after_a_full_stop() {
    assert_every_key_returns(&two_of_three_return("5s"));
}

#[test]
fn a_drop_ends_the_wait_for_an_absent_node_and_says_where_its_ranges_continue() {
    let mesh = two_of_three_return("1h");
    let mut reply = String::new();
    until("the commander knows that the node is silent", PATIENCE, || {
        reply = mesh.ctl(0, &["drop", "--yes", "node-3"]).expect("a reply").to_string();
        !reply.contains("try again in a moment")
    });
    assert!(
        reply.contains("continue from the archive of another replica") && !reply.contains("only replica"),
        "{reply}"
    );
    assert_every_key_returns(&mesh);
}

#[test]
fn a_lone_founder_reports_that_it_has_no_redundancy() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 2).with("KEYVAL__MESH__RANGES", &RANGES.to_string()));
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    assert_eq!((problems(&mesh, "no-redundancy").len(), gauges(&mesh)[1]), (1, Some(RANGES)));
    assert!(!ctl_succeeds(&mesh, &["rolling", "--check"]));
    assert!(ctl_succeeds(&mesh, &["ready"]), "the first node of a mesh must pass its startup probe");
    mesh.add(0);
    until("every range has two replicas", PATIENCE, || gauges(&mesh)[1] == Some(0) && mesh.may_go_on(0));
    assert!(problems(&mesh, "no-redundancy").is_empty());
}
