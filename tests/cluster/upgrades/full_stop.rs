//! The data of every release opens after a full stop. A node refuses to run beside a release that is too old for it.
//!
//! `tests/fixtures/generate-crash.sh` made the fixtures, whose archives hold prepared transactions.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use keyval_types::FeatureLevel;

use crate::client::Reply;
use crate::copying::backup::verify;
use crate::mesh::{Mesh, Plan, binary, until, until_every};
use crate::upgrades::fixture::{assert_serves_fixture, start_fixture};
use crate::upgrades::releases::V0_6;
use crate::upgrades::rolling::{assert_exits_with, replace};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);
const CLIENTS: usize = 16;
const ADVICE: &str = "upgrade all nodes to 0.7.0 first. Or stop all nodes";

fn until_level(mesh: &Mesh, level: FeatureLevel) {
    until_every(POLL, &format!("the mesh is at feature level {level}"), TIMEOUT, || {
        mesh.ctl(0, &["status"]).is_some_and(|status| status["feature_level"]["committed"] == level.0)
    });
}

/// Reads a counter, once its range is served and its prepared transaction has ended.
fn counter(mesh: &Mesh, key: &str) -> i64 {
    let mut value = None;
    until_every(POLL, &format!("{key} is served"), TIMEOUT, || {
        let reply = mesh.ask(0, &["GET", key]).ok().filter(|reply| !matches!(reply, Reply::Error(_)));
        value = reply.map(|reply| reply.text().expect("the key exists").parse().expect("a number"));
        value.is_some()
    });
    value.expect("it was read")
}

/// Every acknowledged transfer is there, and the one that was under way is whole or absent.
fn assert_transfers_are_whole(mesh: &Mesh) {
    for client in 1..=CLIENTS {
        let recorded = fs::read_to_string(mesh.folder().join(format!("acknowledged-{client}"))).expect("a count");
        let acknowledged: i64 = recorded.trim().parse().expect("a number");
        let moved = counter(mesh, &format!("to:{client}"));
        assert!((acknowledged..=acknowledged + 1).contains(&moved), "client {client}: {moved} of {acknowledged}");
        assert_eq!(counter(mesh, &format!("from:{client}")), -moved, "client {client}");
    }
}

/// Drops the third node, which has held the mesh at the lowest level that serves.
fn drop_the_absent_node(mesh: &Mesh) {
    until_level(mesh, FeatureLevel::OLDEST_LIVE);
    until_every(POLL, "the absent node is dropped", TIMEOUT, || {
        let _ = mesh.ask(0, &["MESH", "DROP", "node-3"]);
        mesh.roster_size(0) == Some(2)
    });
    mesh.until_well(0, 2, TIMEOUT);
    until_level(mesh, FeatureLevel::HIGHEST);
}

fn assert_crashed_mesh_opens(version: &str) {
    let fixture = &format!("{version}-crash");
    let mesh = start_fixture(binary().as_ref(), fixture, 3);
    assert_transfers_are_whole(&mesh);
    mesh.until_well(0, 3, TIMEOUT);
    assert_eq!(verify(&mesh)["keys"], 2 * CLIENTS);
    drop(mesh);

    let mesh = start_fixture(binary().as_ref(), fixture, 2);
    until_every(POLL, "the wait for the absent node is shortened", TIMEOUT, || {
        let reply = mesh.ask(0, &["MESH", "CONFIGURE", "archive.wait_for_members", "2s"]);
        reply.is_ok_and(|reply| !matches!(reply, Reply::Error(_)))
    });
    assert_transfers_are_whole(&mesh);
    drop_the_absent_node(&mesh);
    assert_transfers_are_whole(&mesh);
    assert_eq!(verify(&mesh)["keys"], 2 * CLIENTS);
}

#[test]
fn the_prepared_transactions_of_0_2_0_end_whole_with_all_nodes_and_with_one_gone() {
    assert_crashed_mesh_opens("0.2.0");
}

#[test]
fn the_prepared_transactions_of_0_3_0_end_whole_with_all_nodes_and_with_one_gone() {
    assert_crashed_mesh_opens("0.3.0");
}

#[test]
fn the_prepared_transactions_of_0_4_0_end_whole_with_all_nodes_and_with_one_gone() {
    assert_crashed_mesh_opens("0.4.0");
}

#[test]
fn the_prepared_transactions_of_0_5_0_end_whole_with_all_nodes_and_with_one_gone() {
    assert_crashed_mesh_opens("0.5.0");
}

#[test]
fn the_prepared_transactions_of_0_6_0_end_whole_with_all_nodes_and_with_one_gone() {
    assert_crashed_mesh_opens("0.6.0");
}

#[test]
fn the_prepared_transactions_of_0_7_0_end_whole_with_all_nodes_and_with_one_gone() {
    assert_crashed_mesh_opens("0.7.0");
}

#[test]
fn two_of_three_data_directories_of_0_1_0_serve_every_key() {
    let mesh = start_fixture(binary().as_ref(), "0.1.0", 2);
    assert_eq!(counter(&mesh, "counter"), 42);
    drop_the_absent_node(&mesh);
    assert_serves_fixture(&mesh, mesh.folder());
}

/// An upgraded node and a new one exit, and the release goes on with the data. A full stop then upgrades the mesh.
#[test]
#[ignore = "upgrade: make test-long"]
fn a_mesh_of_0_6_0_needs_a_full_stop() {
    let old = V0_6.binary();
    let new = PathBuf::from(binary());
    let mut mesh = start_fixture(&old, V0_6.version, 3);
    (0..3).for_each(|node| mesh.until_well(node, 3, TIMEOUT));

    replace(&mut mesh, 1, &new);
    assert_exits_with(&mut mesh, 1, ADVICE);
    let joiner = mesh.add(0);
    assert_exits_with(&mut mesh, joiner, ADVICE);
    mesh.nodes.truncate(3);
    mesh.binary = old;
    mesh.restart(1);
    (0..3).for_each(|node| mesh.until_well(node, 3, TIMEOUT));

    (0..3).for_each(|node| mesh.terminate(node));
    until("all nodes have stopped", TIMEOUT, || (0..3).all(|node| mesh.is_gone(node)));
    mesh.binary = new;
    (0..3).for_each(|node| mesh.restart(node));
    (0..3).for_each(|node| mesh.until_well(node, 3, TIMEOUT));
    assert_serves_fixture(&mesh, mesh.folder());
}

#[test]
#[ignore = "upgrade: make test-long"]
fn the_sole_voter_of_a_running_mesh_of_0_6_0_exits_before_it_raises_the_level() {
    let mut mesh = Mesh::without_nodes(Plan::of(2, 2).with("KEYVAL__ELECTION__VOTERS", "1"));
    mesh.binary = V0_6.binary();
    mesh.add(0);
    mesh.add(0);
    mesh.until_well(0, 2, TIMEOUT);
    replace(&mut mesh, 0, binary().as_ref());
    assert_exits_with(&mut mesh, 0, ADVICE);
    mesh.binary = V0_6.binary();
    mesh.restart(0);
    mesh.until_well(0, 2, TIMEOUT);
    until_level(&mesh, V0_6.level);
}
