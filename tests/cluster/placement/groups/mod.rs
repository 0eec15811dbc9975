//! Key groups on real nodes: those of an operator, a pinned database 0, and learned ones.

mod cluster_clients;
mod faults;
mod large;
mod learning;
mod moves;
mod orders;
mod traffic;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use crate::client::{Client, Reply};
use crate::commands::cross_range::loads::{texts, write_all};
use crate::commands::cross_range::{connect, expect, pipeline, plan, start};
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::observing::events::ask_json;
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(120);

/// Between two listings of the groups, each of which asks other nodes.
const LIST_INTERVAL: Duration = Duration::from_millis(50);

/// The group that most tests move, and the orders that move it.
const GROUP: &str = "app";
const ADD: &str = "GROUP ADD app PREFIX app:";
const REMOVE: &str = "GROUP REMOVE app";

/// The expiry of the keys that [`fill_kept`] writes, in Unix milliseconds.
const EXPIRY_MS: u64 = 4_102_444_800_000;

/// Three nodes that keep one copy, so that 12 MB fit into the mesh and into none of its nodes.
fn small_memory_plan() -> Plan {
    let plan = plan(3, 1).with("KEYVAL__NODE__WORKERS", "1");
    plan.with("KEYVAL__MEMORY__MAX", "8MiB").with("KEYVAL__MEMORY__POLICY", "noeviction")
}

/// Writes values of 4,000 bytes, of which 3,000 exceed the memory of a node of [`small_memory_plan`].
fn write_large_values(client: &mut Client, prefix: &str, numbers: std::ops::Range<usize>) {
    let value = Noise(4_000);
    write_all(client, numbers.map(|number| format!("SET {prefix}{number} {value}")));
}

/// The groups of `MESH GROUP LIST`. None while the node cannot list them, as during a failover.
pub fn list(mesh: &Mesh, node: usize) -> Option<Vec<Value>> {
    ask_json(mesh, node, &["MESH", "GROUP", "LIST"])["groups"].as_array().cloned()
}

/// Whether there are groups, and none of them moves.
pub fn are_settled(groups: &[Value]) -> bool {
    !groups.is_empty() && groups.iter().all(|group| group["state"] == "settled")
}

/// The state of [`GROUP`], or `gone`.
fn state(mesh: &Mesh, node: usize) -> Option<String> {
    let groups = list(mesh, node)?;
    let state = groups.iter().find(|group| group["name"] == GROUP).and_then(|group| group["state"].as_str());
    Some(state.unwrap_or("gone").to_owned())
}

fn until_state(mesh: &Mesh, node: usize, wanted: &str) {
    let what = format!("the group is {wanted}");
    until_every(LIST_INTERVAL, &what, PATIENCE, || state(mesh, node).as_deref() == Some(wanted));
}

/// Sends the arguments behind `MESH`.
fn try_order(mesh: &Mesh, node: usize, line: &str) -> Reply {
    let arguments: Vec<&str> = ["MESH"].into_iter().chain(line.split(' ')).collect();
    connect(mesh, node).ask(&arguments).expect("a reply")
}

#[track_caller]
fn order(mesh: &Mesh, node: usize, line: &str) {
    let reply = try_order(mesh, node, line);
    assert!(matches!(reply, Reply::Bulk(_)), "{line}: {reply:?}");
}

/// Returns while [`GROUP`] is `joining` or `leaving`, and some of its keys have moved. A move that ends before it is seen is undone and
/// started again.
fn start_move(mesh: &Mesh, node: usize, moving: &str) {
    let (forward, back, origin) = if moving == "joining" { (ADD, REMOVE, "gone") } else { (REMOVE, ADD, "settled") };
    until("a move is seen half way", PATIENCE, || {
        order(mesh, node, forward);
        // A command moves its keys first.
        expect(&mut connect(mesh, node), &[("MGET app:kept:1 app:kept:2 app:kept:3", "[1 2 3]")]);
        let is_moving = state(mesh, node).as_deref() == Some(moving);
        if !is_moving {
            order(mesh, node, back);
            until_state(mesh, node, origin);
        }
        is_moving
    });
}

/// The head of the range that holds the keys of [`GROUP`].
fn head(mesh: &Mesh, node: usize) -> usize {
    mesh.holders(node, "app:kept:0")[0]
}

/// Writes keys of [`GROUP`] that no client changes.
fn fill_kept(mesh: &Mesh, count: usize) {
    write_all(&mut connect(mesh, 0), (0..count).map(|it| format!("SET app:kept:{it} {it} PXAT {EXPIRY_MS}")));
}

/// Asserts that the keys of [`fill_kept`] have their values and their expiry.
fn assert_kept(mesh: &Mesh, node: usize, count: usize) {
    const PIPELINE_KEYS: usize = 250;
    let mut client = connect(mesh, node);
    for first in (0..count).step_by(PIPELINE_KEYS) {
        let exchange = |it| (format!("GET app:kept:{it};PEXPIRETIME app:kept:{it}"), format!("{it} {EXPIRY_MS}"));
        let (lines, expected): (Vec<_>, Vec<_>) = (first..count.min(first + PIPELINE_KEYS)).map(exchange).unzip();
        assert_eq!(pipeline(&mut client, &lines.join(";")), expected.join(" "));
    }
}

/// The distinct keys of a whole SCAN.
fn scan(client: &mut Client, pattern: &str) -> BTreeSet<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let reply = client.ask(&["SCAN", &cursor, "MATCH", pattern, "COUNT", "500"]).expect("a reply");
        let Reply::Array(parts) = &reply else { panic!("SCAN {cursor}: {reply:?}") };
        keys.extend(texts(&parts[1]));
        cursor = parts[0].text().expect("a cursor");
        if cursor == "0" {
            return keys;
        }
    }
}

fn assert_replicas_agree(mesh: &Mesh) {
    until_every(LIST_INTERVAL, "all replicas agree", PATIENCE, || {
        mesh.ctl(0, &["verify"]).is_some_and(|verification| verification["well"] == true)
    });
}

fn three_nodes() -> Mesh {
    start(plan(3, 2))
}
