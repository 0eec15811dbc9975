//! `valkey-cli`, redis-py and ioredis over TLS, plain and cluster-aware, through a failover.

use std::collections::BTreeMap;
use std::env;
use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::Value;

use super::certificates::Authority;
use super::*;
use crate::clients::programs::process::{Process, Program};

/// The number of counters that each program increments in turn.
const KEYS: usize = 20;

/// The `key value` lines that a program prints after each successful INCR.
fn replies(counter: &Process) -> Vec<(String, u64)> {
    let parse = |line: &String| line.split_once(' ').map(|(key, value)| (key.to_owned(), value.parse().unwrap()));
    counter.output().iter().filter_map(parse).collect()
}

/// Waits until a program has incremented every key again, and checks that none has gone back.
fn until_all_keys_work(counter: &Process) {
    let before = replies(counter).len();
    until_every(POLL, "every key is written", TIMEOUT, || {
        BTreeMap::from_iter(replies(counter).split_off(before)).len() == KEYS
    });
    let mut latest = BTreeMap::new();
    for (key, value) in replies(counter) {
        assert!(latest.insert(key, value) < Some(value), "an increment was lost");
    }
}

/// The `valkey-cli` beside `valkey-server`. None if it is missing and the test may be skipped.
pub fn valkey_cli() -> Option<PathBuf> {
    let chosen = env::var_os("KEYVAL_VALKEY");
    let program = PathBuf::from(chosen.clone().unwrap_or_else(|| "valkey-server".into())).with_file_name("valkey-cli");
    if Command::new(&program).args(["--tls", "--version"]).output().is_ok_and(|output| output.status.success()) {
        return Some(program);
    }
    assert!(
        chosen.is_none() && env::var("CI").as_deref() != Ok("true"),
        "{} is missing or has no TLS",
        program.display()
    );
    // Unlike `eprintln!`, this is not captured by the test harness.
    let _ = writeln!(io::stderr(), "skipped: install valkey-cli with TLS");
    None
}

fn start_mesh(ca: &Authority) -> Mesh {
    let (identity, mut mesh) = (ca.node("node"), Mesh::without_nodes(plan(3).spread()));
    for _ in 0..3 {
        mesh.add_with(0, &[&ca.settings(&identity)[..], &[(PASSWORD, "secret")]].concat());
    }
    ca.access(None).until_settled(&mesh, &[0, 1, 2]);
    until_every(POLL, "the last node heads ranges", TIMEOUT, || {
        let nodes: Value = ca.access(None).connect(&mesh, 0).unwrap().json(&["MESH", "NODES"]).unwrap();
        nodes["nodes"][2]["heads"].as_u64() >= Some(5)
    });
    ca.access(None).until_settled(&mesh, &[0, 1, 2]);
    mesh
}

#[test]
#[ignore = "slow: make test-long"]
fn redis_py_and_ioredis_survive_a_failover() {
    let [Some(python), Some(javascript)] = ["python/tls_counters.py", "javascript/tls_counters.js"].map(Program::find)
    else {
        return;
    };
    let ca = Authority::new("ca");
    let mesh = start_mesh(&ca);
    let ports = [("plain", &mesh.nodes[0].client), ("cluster", &mesh.nodes[0].cluster)];
    let start = |program: Program| {
        ports.map(|(mode, address)| {
            program.start(&[mode, &ca.file], &[("REDIS_URL", &format!("rediss://:secret@{address}"))], mesh.folder())
        })
    };
    let counters: Vec<Process> = [python, javascript].into_iter().flat_map(start).collect();
    counters.iter().for_each(until_all_keys_work);
    mesh.kill(2);
    counters.iter().for_each(until_all_keys_work);
}

#[test]
#[ignore = "slow: make test-long"]
fn valkey_cli_survives_a_failover() {
    let Some(program) = valkey_cli() else { return };
    let ca = Authority::new("ca");
    let mesh = start_mesh(&ca);
    let increment = |address: &str, flags: &[&str], key: usize| {
        let mut command = Command::new(&program);
        command.args(["--tls", "--cacert", &ca.file, "-u", &format!("rediss://default:secret@{address}")]).args(flags);
        let output = command.args(["INCR", &key.to_string()]).output().expect("valkey-cli starts");
        String::from_utf8_lossy(&output.stdout).trim().parse::<u64>().ok()
    };
    let mut latest = [None; KEYS];
    let mut increment_all = || {
        for (address, flags) in [(&mesh.nodes[0].client, &[][..]), (&mesh.nodes[0].cluster, &["-c"])] {
            for (key, latest) in latest.iter_mut().enumerate() {
                let before = *latest;
                until_every(POLL, "INCR succeeds", TIMEOUT, || {
                    *latest = increment(address, flags, key);
                    latest.is_some()
                });
                assert!(*latest > before, "an increment of {key} was lost");
            }
        }
    };
    increment_all();
    mesh.kill(2);
    increment_all();
}
