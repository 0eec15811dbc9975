//! Operator commands on a mesh in use: comparing replicas, pausing writes, and changing weights, zones and settings.

use std::time::{Duration, Instant};

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::support::background_threads::BackgroundThreads;

#[test]
#[ignore = "slow: make test-long"]
fn copies_are_compared_while_clients_write_and_writes_can_be_paused() {
    let mesh = Mesh::of(Plan::of(3, 2));
    for key in 0..300 {
        mesh.ask(key % 3, &["SET", &format!("k{key}"), &format!("v{key}")]).expect("a reply");
    }

    let (background, stop_signal) = BackgroundThreads::start();
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let mut client = mesh.client(1);
            let mut written = 0;
            while !stop_signal.is_set() {
                assert_eq!(
                    client.ask(&["INCR", &format!("n{}", written % 50)]).expect("a reply").text(),
                    Some((written / 50 + 1).to_string())
                );
                written += 1;
            }
            written
        });
        for node in 0..3 {
            let verified = mesh.ctl(node, &["verify"]).expect("an answer");
            assert_eq!(verified["well"], true, "{verified}");
            assert!(verified["keys"].as_u64() >= Some(300), "{}", verified["keys"]);
        }
        drop(background);
        let written = writing.join().expect("every write was answered");
        assert!(written > 0);
    });
    // Ranges were moving during the comparisons. Eventually each has two replicas.
    until("the copies of a range are the same", Duration::from_secs(30), || {
        let one = mesh.ctl(0, &["verify", "slot:0"]).expect("an answer");
        let holders = one["ranges"][0]["holders"].as_array().expect("a list");
        one["well"] == true && holders.len() == 2 && holders.iter().all(|replica| replica["compared"] == "same")
    });

    // A pause requested at one node applies to all.
    assert!(mesh.ctl(2, &["pause"]).is_some_and(|done| done["error"].is_null()));
    let has_problem = |code: &str| {
        let status = mesh.ctl(1, &["status"]).expect("a status");
        status["problems"].as_array().expect("a list").iter().any(|problem| problem["code"] == code)
    };
    until("every node knows of it", Duration::from_secs(5), || has_problem("writes-paused"));
    let asked = Instant::now();
    let Reply::Error(refusal) = mesh.ask(0, &["SET", "k1", "late"]).expect("a reply") else { panic!("written") };
    assert!(refusal.starts_with("TRYAGAIN writes are paused"), "{refusal}");
    assert!(asked.elapsed() >= Duration::from_secs(1), "it was held for {:?}", asked.elapsed());
    assert_eq!(mesh.ask(0, &["GET", "k1"]).expect("a reply"), Reply::Bulk("v1".into()));

    // A write that is still held when the pause ends is executed.
    let mut client = mesh.client(0);
    client.send(&["SET", "k1", "in time"]).expect("it is taken");
    assert!(mesh.ctl(1, &["resume"]).is_some_and(|done| done["error"].is_null()));
    assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into()));
    assert_eq!(mesh.ask(2, &["GET", "k1"]).expect("a reply"), Reply::Bulk("in time".into()));
    until("the pause has ended", Duration::from_secs(5), || !has_problem("writes-paused"));
}

#[test]
fn weight_zone_and_settings_are_changed_by_ctl() {
    let mesh = Mesh::of(Plan::of(2, 1).spread().with("KEYVAL__MESH__RANGES", "16"));
    for arguments in
        [&["weight", "node-2", "300"][..], &["zone", "node-2", "east"], &["config", "set", "node_expiry", "1h"]]
    {
        let done = mesh.ctl(1, arguments).expect("an answer");
        assert!(done["lines"].is_array(), "{arguments:?}: {done}");
    }
    until("the other node knows it", Duration::from_secs(10), || {
        let nodes = mesh.ctl(0, &["nodes"]).expect("the roster");
        let is_changed = |node: &serde_json::Value| node["weight"] == 300 && node["zone"] == "east";
        let expiry = mesh.ask(0, &["CONFIG", "GET", "node_expiry"]).expect("a reply");
        nodes["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(is_changed))
            && expiry.field("node_expiry") == Some(Reply::Bulk("1h".into()))
    });
}

#[test]
fn a_rolling_restart_goes_on_while_writes_are_paused() {
    const PATIENCE: Duration = Duration::from_secs(60);
    let mut mesh = Mesh::without_nodes(Plan::of(3, 2).hasty().with("KEYVAL__MESH__RANGES", "16"));
    for nodes in 1..=3 {
        mesh.add(0);
        mesh.until_well(0, nodes, PATIENCE);
    }
    mesh.until_settled(0, PATIENCE);
    assert_eq!(mesh.ask(0, &["SET", "color", "blue"]).expect("a reply"), Reply::Simple("OK".into()));
    assert!(mesh.ctl(0, &["pause"]).is_some_and(|done| done["error"].is_null()));
    for node in 0..3 {
        let observer = (node + 1) % 3;
        until("the next node may restart", PATIENCE, || (0..3).all(|node| mesh.may_go_on(node)));
        let former = mesh.incarnation(observer, node);
        mesh.terminate(node);
        mesh.ended(node);
        mesh.restart(node);
        until("the node is back", PATIENCE, || mesh.incarnation(observer, node).is_some_and(|now| Some(now) != former));
    }
    until("all replicas are back", PATIENCE, || (0..3).all(|node| mesh.may_go_on(node)));
    assert_eq!(mesh.ask(0, &["GET", "color"]).expect("a reply"), Reply::Bulk("blue".into()));
    assert!(mesh.ctl(0, &["status"]).expect("a status").to_string().contains("writes-paused"));
}
