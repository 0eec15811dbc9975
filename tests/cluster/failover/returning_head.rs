//! A head that was cut off returns. It copies only what differs, and keeps its old data until a
//! full copy is complete.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::client::{Client, Reply};
use crate::copying::backup::verify;
use crate::failover::repair::fill;
use crate::mesh::{Mesh, Plan, until};
use crate::proxy::LinkState;

const PATIENCE: Duration = Duration::from_secs(120);

const VALUE_BYTES: usize = 1_000;

#[test]
#[ignore = "slow: make test-long"]
fn the_head_of_a_packed_mesh_that_is_cut_off_for_a_second_copies_almost_nothing() {
    assert_copies_little(plan().with_spread("never"));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_head_of_a_spread_mesh_that_is_cut_off_for_a_second_copies_almost_nothing() {
    assert_copies_little(plan().spread());
}

#[test]
#[ignore = "slow: make test-long"]
fn a_packed_mesh_that_loses_its_head_during_a_full_copy_keeps_the_old_data() {
    assert_keeps_old_data(plan().with_spread("never"), false);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_spread_mesh_that_loses_a_head_during_a_full_copy_keeps_the_old_data() {
    assert_keeps_old_data(plan().spread(), false);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_archive_keeps_the_old_data_if_both_ends_of_a_full_copy_are_killed() {
    assert_keeps_old_data(plan().with_spread("never").with("KEYVAL__ARCHIVE__MODE", "behind"), true);
}

/// No other drone replaces the head while it is away.
fn plan() -> Plan {
    Plan::of(3, 2).with_faults(1).with_fixed_heads().with("KEYVAL__REPLICATION__REPAIR_AFTER", "5m")
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

/// Starts a mesh with this many keys. Also returns the head and the tail of the first key.
fn filled(plan: Plan, keys: usize) -> (Mesh, usize, usize) {
    let mesh = Mesh::of(plan);
    mesh.until_settled(0, PATIENCE);
    fill(&mesh, 0, keys, key, &"o".repeat(VALUE_BYTES));
    mesh.until_well(0, 3, PATIENCE);
    let replicas = mesh.holders(0, &key(0));
    let [head, tail] = replicas[..] else { panic!("{replicas:?} hold the first key") };
    (mesh, head, tail)
}

fn cut_off(mesh: &Mesh, head: usize) {
    let proxy = mesh.proxy.as_ref().expect("the mesh has a proxy");
    for other in mesh.others(head) {
        proxy.set(head, other, LinkState { cut: true, ..LinkState::default() });
        proxy.set(other, head, LinkState { cut: true, ..LinkState::default() });
    }
}

fn until_only_replica(mesh: &Mesh, tail: usize) {
    until("the head is replaced", PATIENCE, || mesh.holders(tail, &key(0)) == [tail]);
}

fn heal(mesh: &Mesh) {
    mesh.proxy.as_ref().expect("the mesh has a proxy").heal();
}

fn sent(mesh: &Mesh, field: &str) -> u64 {
    (0..3).map(|node| mesh.info(node, "replication", field)).sum()
}

/// Overwrites keys at a node until `is_done` is set. Errors are expected while a head is cut off.
fn keep_writing(mesh: &Mesh, node: usize, keys: usize, is_done: &AtomicBool) {
    let mut client = Client::connect(&mesh.nodes[node].client, PATIENCE).expect("the node accepts clients");
    for first in (node..keys).step_by(50).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let lines: Vec<String> = (first..first + 20).map(|number| format!("SET {} node-{node}", key(number))).collect();
        client.send_lines(&lines).expect("the node reads");
        lines.iter().for_each(|_| drop(client.reply().expect("the node replies")));
    }
}

fn assert_copies_little(plan: Plan) {
    const KEYS: usize = 100_000;
    let (mesh, head, tail) = filled(plan, KEYS);
    let before = sent(&mesh, "chain_bytes_streamed");
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for node in 0..3 {
            let mesh = &mesh;
            let is_done = &is_done;
            scope.spawn(move || keep_writing(mesh, node, KEYS / 100, is_done));
        }
        let failover = scope.spawn(|| {
            let written = Reply::Bulk(format!("node-{head}"));
            until("the head's client writes", PATIENCE, || {
                mesh.ask(head, &["GET", &key(head + 19)]).is_ok_and(|value| value == written)
            });
            let mut late_writer = mesh.client(head);
            let start = Instant::now();
            cut_off(&mesh, head);
            // The other clients may all be waiting for replies, which would leave nothing to repair.
            late_writer.send_lines(&[format!("SET {} late", key(0))]).expect("the head reads");
            until_only_replica(&mesh, tail);
            until("a second has passed", PATIENCE, || start.elapsed() >= Duration::from_secs(1));
            heal(&mesh);
            mesh.until_well(tail, 3, PATIENCE);
        });
        let result = failover.join();
        is_done.store(true, Ordering::Relaxed);
        result.expect("the head has returned");
    });
    mesh.until_well(tail, 3, PATIENCE);

    assert_eq!(verify(&mesh)["keys"], KEYS);
    assert!(mesh.holders(tail, &key(0)).contains(&head), "the head has its replica back");
    let copied = sent(&mesh, "chain_bytes_streamed") - before;
    eprintln!("{copied} bytes were copied, and {} missed writes were sent", sent(&mesh, "chain_writes_repaired"));
    assert!(copied > 0, "the head had no write that the tail lacked");
    assert!(copied < (KEYS * VALUE_BYTES / 100) as u64, "{copied} bytes were copied");
}

fn assert_keeps_old_data(plan: Plan, restarts_joiner: bool) {
    const KEYS: usize = 4_000;
    let (mut mesh, head, tail) = filled(plan.with("KEYVAL__PLACEMENT__BUDGET", "64KiB"), KEYS);
    cut_off(&mesh, head);
    until_only_replica(&mesh, tail);
    // The missed writes exceed the data, so the head gets a full copy.
    (0..3).for_each(|_| fill(&mesh, tail, KEYS, key, &"n".repeat(VALUE_BYTES)));
    let streamed = |mesh: &Mesh| mesh.info(tail, "replication", "chain_bytes_streamed");
    let before = streamed(&mesh);
    heal(&mesh);
    until("the full copy is under way", PATIENCE, || streamed(&mesh) > before + 200_000);

    mesh.kill(tail);
    if restarts_joiner {
        mesh.kill(head);
        mesh.restart(head);
    }
    let third = 3 - head - tail;
    let lost = mesh.nodes[tail].name.clone();
    until("the new head is dropped", PATIENCE, || {
        mesh.ctl(third, &["drop", "--yes", &lost]).is_some_and(|it| it["error"].is_null())
    });
    until("all ranges are served", PATIENCE, || matches!(mesh.ask(third, &["DBSIZE"]), Ok(Reply::Integer(_))));

    assert_eq!(mesh.ask(third, &["DBSIZE"]).expect("a reply"), Reply::Integer(KEYS as i64));
    let Ok(Reply::Bulk(text)) = mesh.ask(third, &["MESH", "INCIDENTS"]) else { panic!("no incidents") };
    let report: Value = serde_json::from_str(&text).expect("JSON");
    let mut incidents = report["incidents"].as_array().expect("a list").iter();
    let losses = &incidents.find(|incident| incident["data"] == "lost").expect("the loss is reported")["losses"];
    assert!(losses["from_older_copy"].as_u64() > Some(0) && losses["emptied"] == 0, "{losses}");
}
