//! A PostgreSQL archive that all drones share. Each test has its own server, which it may lock, stop and restart.

use std::fs;
use std::time::{Duration, Instant};

use ::postgres::{Client, NoTls};

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::postgres::Server;

/// All nodes are voters, so a majority survives the loss of any two.
const NODES: usize = 5;

/// The number of keys.
const KEYS: usize = 300;

fn mesh(server: &Server, mode: &str) -> Mesh {
    let certificate = server.certificate();
    let plan = Plan::of(NODES, 2)
        .with("KEYVAL__ARCHIVE__MODE", mode)
        .with("KEYVAL__ARCHIVE__URL", &server.encrypted_url())
        .with("SSL_CERT_FILE", certificate.to_str().expect("text"))
        .with("KEYVAL__CLIENT__PARK", "1s");
    let mesh = Mesh::of(plan.hasty());
    mesh.until_settled(0, Duration::from_secs(60));
    mesh
}

fn set(mesh: &Mesh, key: usize, value: &str) -> String {
    match mesh.ask(0, &["SET", &format!("k{key}"), value]).expect("a reply") {
        Reply::Error(error) => error,
        reply => reply.text().unwrap_or_default(),
    }
}

/// Asserts that every key has this value, read through the node `at`.
fn assert_all_hold(mesh: &Mesh, at: usize, value: &str) {
    let mut client = mesh.client(at);
    for key in 0..KEYS {
        let reply = client.ask(&["GET", &format!("k{key}")]).expect("a reply");
        assert_eq!(reply.text().as_deref(), Some(value), "k{key}");
    }
}

/// The number of the nodes' connections to the server that satisfy an SQL condition.
fn connections(server: &Server, what: &str) -> i64 {
    let mut client = Client::connect(&server.url(), NoTls).expect("it runs");
    let question = format!(
        "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'keyval' AND {what}"
    );
    client.query_one(&question, &[]).expect("an answer").get(0)
}

/// Runs `act` while the archive's tables are locked, which blocks every node's writes to them.
fn while_locked(server: &Server, act: impl FnOnce()) {
    let mut other = Client::connect(&server.url(), NoTls).expect("it runs");
    let mut held = other.transaction().expect("works");
    held.batch_execute("LOCK TABLE keyval_copies, keyval_keys").expect("works");
    act();
    held.commit().expect("works");
}

#[test]
fn no_acknowledged_write_is_lost_with_the_directories_of_all_replicas() {
    let Some(server) = Server::start() else { return };
    let mut mesh = mesh(&server, "through");
    (0..KEYS).for_each(|key| assert_eq!(set(&mesh, key, "kept"), "OK"));
    assert_eq!(connections(&server, "ssl"), connections(&server, "true"), "all are encrypted");
    let lost = mesh.holders(0, "k0");
    let left = mesh.others(lost[0]).into_iter().find(|node| !lost.contains(node)).expect("three of five are left");
    for node in &lost {
        mesh.kill(*node);
        fs::remove_dir_all(&mesh.nodes[*node].data_dir).expect("it had one");
    }
    for node in &lost {
        until("the drop is accepted", Duration::from_secs(20), || {
            let name = mesh.nodes[*node].name.clone();
            mesh.ctl(left, &["drop", "--yes", &name]).is_some_and(|answer| answer["lines"].is_array())
        });
    }
    until("all is served again", Duration::from_secs(30), || mesh.is_well(left));
    assert_all_hold(&mesh, left, "kept");
    lost.iter().for_each(|node| mesh.restart(*node));
    mesh.until_well(left, NODES, Duration::from_secs(60));
}

#[test]
#[ignore = "slow: make test-long"]
fn write_through_acknowledges_only_what_the_server_has() {
    let Some(mut server) = Server::start() else { return };
    let mut mesh = mesh(&server, "through");
    (0..KEYS).for_each(|key| assert_eq!(set(&mesh, key, "before"), "OK"));
    let holders = mesh.holders(0, "k0");
    while_locked(&server, || {
        let answer = set(&mesh, 0, "slowly");
        assert!(answer.starts_with("UNCERTAIN"), "{answer}");
    });
    until("writes succeed again", Duration::from_secs(20), || set(&mesh, 0, "in time") == "OK");
    server.stop();
    let answer = set(&mesh, 0, "meanwhile");
    assert!(answer.starts_with("UNCERTAIN"), "{answer}");
    server.resume();
    until("writes succeed again", Duration::from_secs(20), || set(&mesh, 0, "again") == "OK");
    assert_eq!(mesh.holders(0, "k0"), holders, "no node was declared dead");
    // Each node reconnects on its own.
    mesh.until_well(0, NODES, Duration::from_secs(10));

    // After the archive's rows are deleted, a write waits until its range has been archived again.
    let mut client = Client::connect(&server.url(), NoTls).expect("it runs");
    client.batch_execute("DELETE FROM keyval_copies; DELETE FROM keyval_keys").expect("works");
    (0..KEYS).for_each(|key| assert_eq!(set(&mesh, key, "after"), "OK"));
    mesh.kill_all();
    mesh.start_again();
    mesh.until_well(0, NODES, Duration::from_secs(60));
    assert_all_hold(&mesh, 1, "after");
}

/// The minimum duration of a server outage.
const SLOW: Duration = Duration::from_secs(3);

/// The bytes that are not archived yet.
fn behind(mesh: &Mesh) -> u64 {
    (0..NODES).map(|node| mesh.info(node, "persistence", "archive_behind_bytes")).sum()
}

/// Writes all keys while the server is unavailable. Asserts that no write waits for it, and that every node reports the problem.
fn write_without_server(mesh: &Mesh, value: &str) {
    let (begun, mut longest, mut written) = (Instant::now(), Duration::ZERO, 0);
    while written < KEYS || begun.elapsed() < SLOW {
        let asked = Instant::now();
        assert_eq!(set(mesh, written % KEYS, value), "OK");
        longest = longest.max(asked.elapsed());
        written += 1;
    }
    eprintln!(
        "{written} writes beside a server that keeps {} bytes waiting, the longest took {longest:?}",
        behind(mesh)
    );
    assert!(behind(mesh) > 0 && longest < SLOW / 3, "{longest:?}");
    let reports_problem =
        |at| mesh.ctl(at, &["status"]).expect("an answer")["problems"].to_string().contains("archive");
    until("every node reports the problem", Duration::from_secs(20), || (0..NODES).all(reports_problem));
}

#[test]
#[ignore = "alone: make test-long"]
fn write_behind_does_not_wait_for_a_slow_or_stopped_server_and_catches_up() {
    let Some(mut server) = Server::start() else { return };
    let mut mesh = mesh(&server, "behind");
    (0..KEYS).for_each(|key| assert_eq!(set(&mesh, key, "before"), "OK"));
    let holders = mesh.holders(0, "k0");
    while_locked(&server, || {
        assert_eq!(set(&mesh, KEYS, "once"), "OK");
        write_without_server(&mesh, "slowly");
    });
    until("the server has every write", Duration::from_secs(20), || behind(&mesh) == 0);
    server.stop();
    write_without_server(&mesh, "meanwhile");
    server.resume();
    until("the server has every write", Duration::from_secs(20), || behind(&mesh) == 0);
    assert_eq!(mesh.holders(0, "k0"), holders, "no node was declared dead");
    mesh.kill_all();
    mesh.start_again();
    mesh.until_well(0, NODES, Duration::from_secs(60));
    assert_all_hold(&mesh, 1, "meanwhile");
    assert_eq!(mesh.ask(1, &["GET", &format!("k{KEYS}")]).expect("a reply").text().as_deref(), Some("once"));
}
