//! Transactions, scripts and commands over several ranges and databases, on real nodes.

pub mod bank;
mod blocking;
mod copies;
mod failures;
mod limits;
pub mod loads;
mod message_order;
mod order;
mod packed;
mod sessions;

use std::io;
use std::time::Duration;

use keyval_types::RangeId;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};
use crate::placement::pinned;

const PATIENCE: Duration = Duration::from_secs(60);

/// Those of [`plan`].
const RANGES: usize = 16;

/// Nodes that do not suspect each other under the load of these tests, and do not group their keys.
pub fn plan(nodes: usize, copies: u8) -> Plan {
    let patient = pinned::plan(nodes, copies).spread().with("KEYVAL__FAILURE_TIMEOUT", "5s");
    patient.with("KEYVAL__NODE__WORKERS", "2").without_learning()
}

pub fn start(plan: Plan) -> Mesh {
    let mesh = pinned::start(plan);
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// With this many workers, the keys `a` to `d` lie in different shards, wherever their ranges are placed.
const SEPARATING_WORKERS: usize = 5;

/// Starts a mesh in which work on several of those keys needs a coordinator.
pub fn start_apart(plan: Plan) -> Mesh {
    let mesh = start(plan.with("KEYVAL__NODE__WORKERS", &SEPARATING_WORKERS.to_string()));
    crate::mesh::until("each worker has a shard", PATIENCE, || {
        let status = mesh.ctl(0, &["status"]).unwrap_or_default();
        status["shards"]["total"].as_u64().is_some_and(|total| total >= SEPARATING_WORKERS as u64)
    });
    mesh
}

fn three_nodes() -> Mesh {
    start_apart(plan(3, 2))
}

pub fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("the node runs")
}

/// Sends the commands, which `;` separates, in one write.
fn send(client: &mut Client, lines: &str) -> io::Result<()> {
    client.raw((lines.replace(';', "\r\n") + "\r\n").as_bytes())
}

/// The replies without those that only acknowledge `MULTI` and queued commands.
fn try_pipeline(client: &mut Client, lines: &str) -> io::Result<Vec<Reply>> {
    send(client, lines)?;
    let replies =
        lines.split(';').map(|line| client.reply().map(|reply| (line, reply))).collect::<io::Result<Vec<_>>>()?;
    let is_result = |(line, reply): &(&str, Reply)| *line != "MULTI" && *reply != Reply::Simple("QUEUED".into());
    Ok(replies.into_iter().filter(is_result).map(|(_, reply)| reply).collect())
}

/// The same in one line, with each error as its code.
pub fn pipeline(client: &mut Client, lines: &str) -> String {
    show(&try_pipeline(client, lines).expect("replies"))
}

fn receive(client: &mut Client) -> String {
    show(&[client.reply().expect("a reply")])
}

fn show(replies: &[Reply]) -> String {
    let one = |reply: &Reply| match reply {
        Reply::Array(elements) => format!("[{}]", show(elements)),
        Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
        scalar => scalar.text().unwrap_or_else(|| "nil".into()),
    };
    replies.iter().map(one).collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub fn expect(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (lines, expected) in exchanges {
        assert_eq!(pipeline(client, lines), *expected, "{lines}");
    }
}

/// Asserts that the last reply is an error with this text.
#[track_caller]
fn expect_error(client: &mut Client, lines: &str, text: &str) {
    let reply = try_pipeline(client, lines).expect("replies").pop();
    assert!(matches!(&reply, Some(Reply::Error(error)) if error.contains(text)), "{lines:.200}: {reply:?}");
}

#[test]
fn the_keys_of_these_tests_lie_in_different_ranges() {
    let ranges = bank::ACCOUNTS.map(|key| RangeId::of_key(key.as_bytes(), RANGES));
    assert_eq!(std::collections::BTreeSet::from(ranges).len(), ranges.len());
    let workers = [b"a", b"b", b"c", b"d"].map(|key| RangeId::of_key(key, RANGES).worker(SEPARATING_WORKERS));
    assert_eq!(std::collections::BTreeSet::from(workers).len(), workers.len());
}
