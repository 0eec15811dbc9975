//! What nodes need under a supervisor such as Kubernetes: names that lead nowhere for a while, a
//! load balancer that notices late, and a SIGTERM that may be final.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);

fn keys() -> impl Iterator<Item = String> {
    (0..100).map(|number| format!("key:{number}"))
}

fn write_keys(mesh: &Mesh, node: usize) {
    for key in keys() {
        until("the key is written", PATIENCE, || {
            mesh.ask(node, &["SET", &key, &key]).is_ok_and(|reply| reply == Reply::Simple("OK".into()))
        });
    }
}

fn assert_has_keys(mesh: &Mesh, node: usize) {
    for key in keys() {
        until("the key is served", PATIENCE, || {
            mesh.ask(node, &["GET", &key]).is_ok_and(|reply| reply == Reply::Bulk(key.clone()))
        });
    }
}

fn health(mesh: &Mesh, node: usize) -> String {
    let mut console = TcpStream::connect(&mesh.nodes[node].console).expect("a console");
    console.write_all(b"GET /health HTTP/1.0\r\n\r\n").expect("a request");
    let mut response = String::new();
    console.read_to_string(&mut response).expect("a response");
    response
}

fn log(mesh: &Mesh, node: usize) -> String {
    fs::read_to_string(&mesh.nodes[node].log).expect("a log")
}

fn spread_plan(nodes: usize) -> Plan {
    Plan::of(nodes, 2).spread().with("KEYVAL__MESH__RANGES", "16")
}

fn until_settled_with_three_voters(mesh: &Mesh) {
    mesh.until_settled(0, PATIENCE);
    until("all three vote", PATIENCE, || mesh.ctl(0, &["status"]).is_some_and(|status| status["nodes"]["voters"] == 3));
}

/// Neither of the two can connect to the other first, so they must ask a third node.
#[test]
fn nodes_whose_names_do_not_resolve_are_reached_where_they_connect_from() {
    let mut mesh = Mesh::of(spread_plan(1));
    for place in [1, 2] {
        let address = mesh.peer_address(place);
        let (_, port) = address.rsplit_once(':').expect("host:port");
        mesh.add_with(0, &[("KEYVAL__PEER__ANNOUNCE", &format!("moved.invalid:{port}"))]);
    }
    mesh.until_settled(0, PATIENCE);
    (0..3).for_each(|node| mesh.until_well(node, 3, PATIENCE));
    write_keys(&mesh, 1);
    assert_has_keys(&mesh, 2);
}

#[test]
fn a_node_that_finds_itself_at_a_join_address_logs_no_failure() {
    let mut mesh = Mesh::of(spread_plan(1));
    let join = format!("{},{}", mesh.peer_address(1), mesh.peer_address(0));
    let added = mesh.add_with(0, &[("KEYVAL__MESH__JOIN", &join)]);
    mesh.until_well(added, 2, PATIENCE);
    assert!(!log(&mesh, added).contains("WrongNode"), "{}", log(&mesh, added));
}

#[test]
fn a_drained_or_stopping_node_fails_its_health_check_while_it_still_serves() {
    let mut mesh = Mesh::of(spread_plan(3).with("KEYVAL__NODE__LINGER", "1h").with("KEYVAL__NODE__GRACE", "1h"));
    mesh.until_settled(0, PATIENCE);
    write_keys(&mesh, 0);
    mesh.ctl(0, &["drain", &mesh.nodes[2].name]).expect("an answer");
    until("the drained node is unhealthy", PATIENCE, || health(&mesh, 2).contains(r#"["drained"]"#));
    mesh.terminate(1);
    until("the stopping node is unhealthy", PATIENCE, || health(&mesh, 1).contains(r#"["stopping"]"#));

    // A join takes longer than a node without `node.linger` keeps its ports open.
    let added = mesh.add(0);
    until("the new node has ranges", PATIENCE, || keys().any(|key| mesh.holders(0, &key).first() == Some(&added)));
    assert_has_keys(&mesh, 1);
    assert_has_keys(&mesh, 2);
}

#[test]
fn a_majority_that_stops_for_good_hands_over_its_keys_and_votes_and_may_return_as_new_nodes() {
    let plan = spread_plan(3).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__NODE__GRACE", "2m");
    let mut mesh = Mesh::of(plan.with("KEYVAL__NODE__RETURN_WITHIN", "2s"));
    until_settled_with_three_voters(&mesh);
    write_keys(&mesh, 0);
    mesh.terminate(0);
    mesh.terminate(1);
    until("both have exited", PATIENCE, || mesh.is_gone(0) && mesh.is_gone(1));
    until("both are off the roster", PATIENCE, || mesh.roster_size(2) == Some(1));
    until("the lack of a second copy is the only serious problem", PATIENCE, || {
        let status = mesh.ctl(2, &["status"]).expect("a status");
        let serious = status["problems"].as_array().expect("a list").iter().filter(|problem| problem["grave"] == true);
        serious.map(|problem| &problem["code"]).eq(["no-redundancy"])
    });
    assert_has_keys(&mesh, 2);

    mesh.restart(0);
    mesh.restart(1);
    mesh.until_well(2, 3, PATIENCE);
    assert_has_keys(&mesh, 0);
}

#[test]
fn a_node_hands_over_its_vote_and_exits_while_another_is_dead() {
    let plan = spread_plan(3).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__NODE__GRACE", "1h");
    let mut mesh = Mesh::of(plan.with("KEYVAL__NODE__RETURN_WITHIN", "1m"));
    until_settled_with_three_voters(&mesh);
    write_keys(&mesh, 0);
    mesh.kill(0);
    write_keys(&mesh, 1);
    mesh.terminate(1);
    until("the second node has exited", PATIENCE, || mesh.is_gone(1));
    write_keys(&mesh, 2);

    mesh.restart(0);
    mesh.restart(1);
    until_settled_with_three_voters(&mesh);
    assert_has_keys(&mesh, 0);
}

/// All nodes get SIGTERM in turn, and the last of them, which has a replica, never returns.
fn assert_serves_after_a_full_stop_without_one_node(plan: Plan) {
    let plan = plan.with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__ARCHIVE__WAIT_FOR_MEMBERS", "2s");
    let mut mesh = Mesh::of(plan);
    until_settled_with_three_voters(&mesh);
    write_keys(&mesh, 0);
    let absent = mesh.holders(0, "key:0")[1];
    let logged = [0, 1, 2].map(|node| log(&mesh, node).len());
    let others = mesh.others(absent);
    for node in others.iter().chain([&absent]) {
        mesh.terminate(*node);
        thread::sleep(Duration::from_millis(100)); // deliberate delay: signals to several hosts are not simultaneous
    }
    until("all nodes have exited", PATIENCE, || (0..3).all(|node| mesh.is_gone(node)));
    for (node, start) in logged.into_iter().enumerate() {
        let log = log(&mesh, node).split_off(start);
        let mut changes = log.lines().filter(|line| line.contains(" ranges: "));
        let removals = ["has left the chain", "handed over", "was lost"];
        assert_eq!(changes.find(|line| removals.iter().any(|removal| line.contains(removal))), None);
    }
    others.iter().for_each(|node| mesh.restart(*node));
    assert_has_keys(&mesh, others[0]);
}

#[test]
fn a_packed_mesh_that_was_stopped_as_a_whole_serves_without_one_node() {
    assert_serves_after_a_full_stop_without_one_node(Plan::of(3, 2).with_spread("never"));
}

#[test]
fn a_spread_mesh_that_was_stopped_as_a_whole_serves_without_one_node() {
    assert_serves_after_a_full_stop_without_one_node(spread_plan(3));
}

#[test]
fn a_mesh_whose_nodes_all_announced_a_planned_stop_serves_without_one_of_them() {
    assert_serves_after_a_full_stop_without_one_node(spread_plan(3).with("KEYVAL__NODE__RETURN_WITHIN", "1m"));
}
