//! Measures which errors client libraries show to the application while the mesh changes. Run with `--nocapture`, it prints the
//! counts (docs/internals/benchmarks.md). `KEYVAL_ROUNDS` repeats each event on a new mesh.
//!
//! Each client increments its own counters in database 0, one command at a time, and prints a line for each command: the time in
//! milliseconds, the key's number, and the new value or the error.

use std::collections::BTreeMap;
use std::time::Duration;

use super::process::{Process, Program};
use super::{PATIENCE, url};
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::placement::pinned;

const LIBRARIES: [(&str, &str); 3] = [
    ("redis-py", "python/counters.py"),
    ("ioredis", "javascript/counters.js"),
    ("node-redis", "javascript/counters.js"),
];

/// A client works normally after this many successes in a row: two passes over its keys.
const STEADY: usize = 100;

#[test]
#[ignore = "slow: make test-long"]
fn a_move_shows_no_error_to_any_client() {
    let outcomes = measure("move", |mesh| {
        mesh.add(0);
        mesh.until_well(0, 4, PATIENCE);
        mesh.until_settled(0, PATIENCE);
    });
    assert!(outcomes.values().all(|outcome| outcome.errors.is_empty() && outcome.repeated == 0));
}

#[test]
#[ignore = "slow: make test-long"]
fn clients_lose_no_write_and_recover_in_a_rolling_restart() {
    measure("rolling restart", |mesh| {
        for node in 0..3 {
            let other = mesh.others(node)[0];
            until_every(Duration::from_millis(200), "a node may restart", PATIENCE, || mesh.may_go_on(other));
            mesh.terminate(node);
            until("the node has exited", PATIENCE, || mesh.is_gone(node));
            mesh.restart(node);
            mesh.until_well(other, 3, PATIENCE);
        }
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn clients_lose_no_write_and_recover_when_another_node_is_killed() {
    measure("kill", |mesh| mesh.kill(1));
}

/// What one kind of client saw, over all rounds.
#[derive(Default)]
struct Outcome {
    /// By the first words of the error.
    errors: BTreeMap<String, usize>,
    /// Increments that were applied more often than the application sent them.
    repeated: u64,
    longest_wait_ms: u64,
}

/// Runs all clients through an event. They are given the address of the first node.
fn measure(name: &str, event: impl Fn(&mut Mesh)) -> BTreeMap<String, Outcome> {
    let mut outcomes = BTreeMap::<String, Outcome>::new();
    let programs: Option<Vec<Program>> = LIBRARIES.iter().map(|(_, file)| Program::find(file)).collect();
    let Some(programs) = programs else { return outcomes };
    for _ in 0..crate::rounds(1) {
        let mut mesh = pinned::start(Plan::of(3, 2).with_spread("always").with("KEYVAL__ARCHIVE__MODE", "behind"));
        mesh.until_settled(0, PATIENCE);
        let clients = start_clients(&programs, &mesh);
        wait_until_steady(&clients);
        event(&mut mesh);
        wait_until_steady(&clients);
        for (client, process) in clients {
            outcomes.entry(client).or_default().add(&process.output());
        }
    }
    for (client, Outcome { errors, repeated, longest_wait_ms }) in &outcomes {
        eprintln!("{name}, {client}: errors {errors:?}, {repeated} applied twice, longest wait {longest_wait_ms} ms");
    }
    outcomes
}

fn start_clients(programs: &[Program], mesh: &Mesh) -> Vec<(String, Process)> {
    let mut clients = Vec::new();
    for ((library, _), program) in LIBRARIES.into_iter().zip(programs) {
        for (mode, address) in [("plain", &mesh.nodes[0].client), ("cluster", &mesh.nodes[0].cluster)] {
            let process = program.start(&[mode, library], &[("REDIS_URL", &url(address, 0))], mesh.folder());
            clients.push((format!("{library} {mode}"), process));
        }
    }
    clients
}

fn wait_until_steady(clients: &[(String, Process)]) {
    let starts: Vec<usize> = clients.iter().map(|(_, process)| process.output().len()).collect();
    for ((client, process), start) in clients.iter().zip(starts) {
        until_every(Duration::from_millis(200), &format!("{client} works"), PATIENCE, || {
            process.output()[start..].iter().rev().take_while(|line| parse(line).2.is_ok()).count() >= STEADY
        });
    }
}

/// The time, the key, and the value or error of one line of output.
fn parse(line: &str) -> (u64, &str, Result<u64, &str>) {
    let [time, key, result] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("unexpected output: {line}") };
    (time.parse().expect("milliseconds"), key, result.parse().map_err(|_| result))
}

impl Outcome {
    /// Adds one client's output, and asserts that no acknowledged increment was lost.
    fn add(&mut self, lines: &[String]) {
        // For each key: the last value, and the number of failed increments since, which may have been applied.
        let mut counters = BTreeMap::<&str, (u64, u64)>::new();
        let mut last_success = None;
        for (time, key, result) in lines.iter().map(|line| parse(line)) {
            let (last, failed) = counters.entry(key).or_default();
            match result {
                Ok(value) => {
                    assert!(value > *last, "counter {key} went from {last} to {value}");
                    self.repeated += (value - *last - 1).saturating_sub(*failed);
                    (*last, *failed) = (value, 0);
                    self.longest_wait_ms = self.longest_wait_ms.max(time - last_success.replace(time).unwrap_or(time));
                }
                Err(error) => {
                    *failed += 1;
                    let words = error.split(' ').filter(|word| !word.contains("127.0.0.1")).take(6);
                    *self.errors.entry(words.collect::<Vec<_>>().join(" ")).or_default() += 1;
                }
            }
        }
    }
}
