//! One link between two running nodes drops all packets.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::Value;

use crate::client::Reply;
use crate::support::lossy_network::{LossyNetwork, NODES, POLL, TIMEOUT};

const KEYS: usize = 100;

/// Cuts the link between the two nodes that are not the commander, and waits until every node's status names it.
fn cut(mesh: &LossyNetwork) -> [usize; 2] {
    let commander = mesh.view(0, "STATUS")["commander"]["name"].take();
    let others: Vec<usize> = (0..NODES).filter(|node| commander != format!("n{node}")).collect();
    let [one, other] = others[..] else { panic!("the commander is {commander}") };
    mesh.cut([one, other]);
    let link = format!("between n{one} and n{other}");
    let names_link = |problem: &Value| {
        problem["code"] == "link-broken"
            && problem["grave"] == true
            && problem["what"].as_str().unwrap().contains(&link)
    };
    mesh.until("every status names the link", || {
        (0..NODES).all(|node| mesh.view(node, "STATUS")["problems"].as_array().into_iter().flatten().any(names_link))
    });
    [one, other]
}

#[test]
fn every_node_serves_every_key_while_one_link_is_broken() {
    let Some(mesh) = LossyNetwork::start(2, "always") else { return };
    let is_done = AtomicBool::new(false);
    let ends = std::thread::scope(|scope| {
        // Commands that fail on the broken link must not keep the heads from moving.
        for node in 0..NODES {
            let (mut client, is_done) = (mesh.connect(node).unwrap(), &is_done);
            scope.spawn(move || {
                let deadline = Instant::now() + 2 * TIMEOUT;
                for key in (0..).take_while(|_| !is_done.load(Ordering::Relaxed) && Instant::now() < deadline) {
                    let _ = client.ask(&["GET", &format!("load:{key}")]);
                    std::thread::sleep(POLL / 20); // deliberate delay: a light load
                }
            });
        }
        let ends = cut(&mesh);
        mesh.until("the heads have moved", || ends.iter().all(|node| mesh.heads()[*node] == 0));
        is_done.store(true, Ordering::Relaxed);
        ends
    });
    for node in 0..NODES {
        let mut client = mesh.connect(node).unwrap();
        for key in 0..KEYS {
            assert_eq!(client.ask(&["INCR", &format!("key:{key}")]).unwrap(), Reply::Integer(node as i64 + 1));
        }
        mesh.until("the node passes its health check", || mesh.passes_health_check(node));
    }
    mesh.heal(ends);
    mesh.until("the mesh is healthy again", || mesh.is_healthy());
}

#[test]
fn a_node_that_cannot_reach_a_head_fails_its_health_check() {
    // With one copy, no other replica can become the head.
    let Some(mesh) = LossyNetwork::start(1, "always") else { return };
    let ends = cut(&mesh);
    mesh.until("both ends fail their health check", || ends.iter().all(|node| !mesh.passes_health_check(*node)));
    assert!((0..NODES).filter(|node| !ends.contains(node)).all(|node| mesh.passes_health_check(node)));
    mesh.heal(ends);
    mesh.until("all pass it again", || (0..NODES).all(|node| mesh.passes_health_check(node)));
}
