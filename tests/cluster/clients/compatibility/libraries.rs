//! BullMQ and ioredis themselves, with clients on all three nodes. The programs check their own results.

use std::time::Duration;

use crate::clients::programs::process::{Process, Program};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{plan, start};

const PATIENCE: Duration = Duration::from_secs(120);
const SCRIPT_CLIENTS: &str = "javascript/script_clients.js";

fn url(mesh: &Mesh, node: usize, database: usize) -> String {
    format!("redis://{}/{database}", mesh.nodes[node].client)
}

fn urls(mesh: &Mesh, database: usize) -> String {
    [0, 1, 2].map(|node| url(mesh, node, database)).join(" ")
}

/// Runs a check of the script clients in database 0 and in a pinned one.
fn assert_passes(check: &str) {
    let Some(program) = Program::find(SCRIPT_CLIENTS) else { return };
    let mesh = start(plan(3, 2));
    for database in [0, 1] {
        program.start(&[check], &[("REDIS_URLS", urls(&mesh, database).as_str())], mesh.folder()).finish();
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn bullmq_counts_six_workers_on_three_nodes() {
    let Some(program) = Program::find("javascript/bullmq_workers.js") else { return };
    let mesh = start(plan(3, 2));
    let output = program.start(&[], &[("REDIS_URLS", urls(&mesh, 1).as_str())], mesh.folder()).finish();
    assert_eq!(output, ["6"]);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_sliding_window_limiter_admits_exactly_its_limit_from_many_ioredis_clients() {
    assert_passes("limiter");
}

#[test]
#[ignore = "slow: make test-long"]
fn ioredis_loads_a_known_script_five_thousand_times_without_a_timeout() {
    assert_passes("burst");
}

#[test]
#[ignore = "slow: make test-long"]
fn ioredis_loads_a_script_and_sets_a_parameter_in_a_transaction() {
    assert_passes("transaction");
}

/// Waits until every connected client has finished three more rounds.
fn until_more_rounds(clients: &mut Process) {
    let target = clients.output().len() + 3;
    until("the clients run their scripts", PATIENCE, || {
        assert_eq!(clients.exit_status(), None, "a client has met an error");
        clients.output().len() >= target
    });
}

#[test]
#[ignore = "alone: make test-long"]
fn a_thousand_clients_load_and_run_scripts_while_the_commander_is_killed() {
    let Some(program) = Program::find(SCRIPT_CLIENTS) else { return };
    keyval::io::sockets::allow_many();
    let mesh = start(plan(3, 2));
    let (commander, _) = mesh.commander(&[0, 1, 2]);
    let (all, doomed) = (urls(&mesh, 0), url(&mesh, commander, 0));
    let environment = [("REDIS_URLS", all.as_str()), ("DOOMED_URL", doomed.as_str())];
    let mut clients = program.start(&["crowd"], &environment, mesh.folder());
    until_more_rounds(&mut clients);
    mesh.kill(commander);
    until_more_rounds(&mut clients);
    clients.finish();
}
