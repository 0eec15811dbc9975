//! Real Sentinel clients keep writing when their primary, which is also their first sentinel, is killed.
//!
//! A writer takes the service name, the protocol version and the library as arguments, and `SENTINELS` and `PASSWORD` from the
//! environment. It sends no password to the sentinels. It sets new keys to their own names, and prints each acknowledged one.

use std::time::{Duration, Instant};

use super::PATIENCE;
use super::process::{Process, Program};
use crate::client::Client;
use crate::connections::sentinel::{agreed_primary, open_discovery_mesh, start};
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{ask, plan};
use crate::proxy::LinkState;

const WRITES: usize = 50;
const PYTHON: &str = "python/sentinel_writer.py";
const JAVASCRIPT: &str = "javascript/sentinel_writer.js";

#[test]
#[ignore = "slow: make test-long"]
fn redis_py_loses_no_write_when_its_primary_is_killed() {
    assert_survives(PYTHON, &["mymaster", "redis-py"], "");
}

#[test]
fn redis_py_finds_a_mesh_with_a_password_through_open_discovery() {
    assert_survives(PYTHON, &["orders", "redis-py"], "secret");
}

#[test]
#[ignore = "slow: make test-long"]
fn ioredis_loses_no_write_when_its_primary_is_killed() {
    assert_survives(JAVASCRIPT, &["any-name", "ioredis"], "");
}

#[test]
#[ignore = "slow: make test-long"]
fn ioredis_finds_a_mesh_with_a_password_through_open_discovery() {
    assert_survives(JAVASCRIPT, &["any-name", "ioredis"], "secret");
}

#[test]
#[ignore = "slow: make test-long"]
fn node_redis_finds_a_mesh_with_a_password_through_open_discovery() {
    assert_survives(JAVASCRIPT, &["any-name", "node-redis"], "secret");
}

#[test]
#[ignore = "slow: make test-long"]
fn redis_py_leaves_a_primary_that_is_cut_off() {
    assert_leaves_cut_off_primary(PYTHON, "redis-py");
}

#[test]
#[ignore = "slow: make test-long"]
fn ioredis_leaves_a_primary_that_is_cut_off() {
    assert_leaves_cut_off_primary(JAVASCRIPT, "ioredis");
}

#[test]
#[ignore = "slow: make test-long"]
fn node_redis_leaves_a_frozen_primary() {
    let Some(program) = Program::find(JAVASCRIPT) else { return };
    let mesh = start(plan(3, 2));
    let primary = agreed_primary(&mesh, &[0, 1, 2]);
    let sentinel = &mesh.nodes[mesh.others(primary)[0]].client;
    let mut writer =
        program.start(&["mymaster", "2", "node-redis"], &[("SENTINELS", sentinel), ("PASSWORD", "")], mesh.folder());
    await_more_writes(&mut writer);
    mesh.pause(primary);
    await_more_writes(&mut writer);
    assert_stored(&mesh, mesh.others(primary)[0], "", &writer.output());
}

fn assert_leaves_cut_off_primary(file: &str, library: &str) {
    let Some(program) = Program::find(file) else { return };
    let mesh = start(Plan::of(3, 2).with_faults(1));
    let primary = agreed_primary(&mesh, &[0, 1, 2]);
    let order = [primary].into_iter().chain(mesh.others(primary));
    let sentinels = order.map(|node| mesh.nodes[node].client.as_str()).collect::<Vec<_>>().join(",");
    let mut writer =
        program.start(&["mymaster", "2", library], &[("SENTINELS", &sentinels), ("PASSWORD", "")], mesh.folder());
    await_more_writes(&mut writer);
    let start = Instant::now();
    for (from, to) in mesh.others(primary).into_iter().flat_map(|other| [(primary, other), (other, primary)]) {
        mesh.proxy.as_ref().expect("a proxy").set(from, to, LinkState { cut: true, ..LinkState::default() });
    }
    await_more_writes(&mut writer);
    eprintln!("{library} wrote again after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(15));
    assert_stored(&mesh, mesh.others(primary)[0], "", &writer.output());
}

fn assert_survives(file: &str, [service, library]: &[&str; 2], password: &str) {
    let Some(program) = Program::find(file) else { return };
    let mesh = if password.is_empty() {
        start(plan(3, 2).with_spread("always"))
    } else {
        open_discovery_mesh(&format!(">{password}"))
    };
    let primary = agreed_primary(&mesh, &[0, 1, 2]);
    let order = [primary].into_iter().chain(mesh.others(primary));
    let sentinels = order.map(|node| mesh.nodes[node].client.as_str()).collect::<Vec<_>>().join(",");
    let environment = [("SENTINELS", sentinels.as_str()), ("PASSWORD", password)];
    let mut writers = ["2", "3"].map(|resp| program.start(&[service, resp, library], &environment, mesh.folder()));

    writers.iter_mut().for_each(await_more_writes);
    mesh.kill(primary);
    writers.iter_mut().for_each(await_more_writes);

    let survivor = agreed_primary(&mesh, &mesh.others(primary));
    writers.iter().for_each(|writer| assert_stored(&mesh, survivor, password, &writer.output()));
}

fn await_more_writes(writer: &mut Process) {
    let wanted = writer.output().len() + WRITES;
    until("more writes are acknowledged", PATIENCE, || {
        assert_eq!(writer.exit_status(), None, "the writer has exited");
        writer.output().len() >= wanted
    });
}

fn assert_stored(mesh: &Mesh, node: usize, password: &str, keys: &[String]) {
    let mut client = Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection");
    if !password.is_empty() {
        assert_eq!(ask(&mut client, &format!("AUTH {password}")), "OK");
    }
    keys.iter().for_each(|key| assert_eq!(ask(&mut client, &format!("GET {key}")), *key));
}
