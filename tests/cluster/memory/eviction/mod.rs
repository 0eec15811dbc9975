//! Which keys a full node evicts, how much of `memory.max` one key can use, and the rules that let a cache and a queue share a mesh.

mod budget;
mod large;
mod lists;
mod manual;
mod scopes;
mod upgrade;
mod victims;

use std::ops::Range;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::commands::cross_range::loads::write_all;
use crate::commands::cross_range::{connect, expect, pipeline};
use crate::mesh::{Mesh, Plan, until_every};
use crate::placement::pinned;
use crate::placement::shards::until_packed;
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// The `memory.max` of the quick tests.
const MAX: usize = 4 << 20;

/// The size of a string. With its key it takes about 4 KiB.
const VALUE_BYTES: usize = 4_000;

/// Nodes with two workers, which publish their memory usage every second.
fn plan(nodes: usize, copies: u8, max: usize, policy: &str) -> Plan {
    let plan = pinned::plan(nodes, copies).with("KEYVAL__NODE__WORKERS", "2");
    let plan = plan.without_learning();
    plan.with("KEYVAL__MEMORY__MAX", &max.to_string()).with("KEYVAL__MEMORY__POLICY", policy)
}

/// Starts a mesh, and waits until it is packed or spread as planned.
fn start(plan: Plan) -> Mesh {
    let mesh = pinned::start(plan);
    let status = mesh.ctl(0, &["status"]).expect("a status");
    if status["shards"]["packed"] == true {
        until_packed(&mesh);
    } else {
        mesh.until_settled(0, PATIENCE);
    }
    mesh
}

/// How many strings make up this percentage of `max`.
fn values_in(percent: usize, max: usize) -> usize {
    max * percent / 100 / VALUE_BYTES
}

/// The command that writes a string. `options` is empty or begins with a space.
fn set(prefix: &str, number: usize, options: &str) -> String {
    format!("SET {prefix}{number} {}{options}", Noise(VALUE_BYTES))
}

/// Writes strings, none of which may be refused.
fn write_values(client: &mut Client, prefix: &str, numbers: Range<usize>, options: &str) {
    write_all(client, numbers.map(|number| set(prefix, number, options)));
}

fn call(client: &mut Client, line: &str) -> Reply {
    client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply")
}

#[track_caller]
fn integer(client: &mut Client, line: &str) -> usize {
    match call(client, line) {
        Reply::Integer(number) => number as usize,
        other => panic!("{line:.100}: {other:?}"),
    }
}

/// Sends the command of each number until one is refused with `OOM`. Returns that number and the error.
#[track_caller]
fn write_until_refused(
    client: &mut Client,
    mut numbers: Range<usize>,
    command: impl Fn(usize) -> String,
) -> (usize, String) {
    let refusal = numbers.find_map(|number| match call(client, &command(number)) {
        Reply::Error(error) => Some((number, error)),
        _ => None,
    });
    let (number, error) = refusal.expect("a write is refused");
    assert!(error.starts_with("OOM "), "{error}");
    (number, error)
}

/// How many of these strings exist. `EXISTS` does not count as a use of a key.
fn count_existing(client: &mut Client, prefix: &str, numbers: Range<usize>) -> usize {
    let lines: Vec<String> = numbers.map(|number| format!("EXISTS {prefix}{number}")).collect();
    let count = |batch: &[String]| {
        let replies = pipeline(client, &batch.join(";"));
        replies.split(' ').map(|reply| reply.parse::<usize>().expect("0 or 1")).sum::<usize>()
    };
    lines.chunks(500).map(count).sum()
}

/// A node's memory in bytes, from one `INFO`.
#[derive(Clone, Copy, Default)]
pub struct Memory {
    /// What counts toward `memory.max`.
    pub counted: usize,
    used: usize,
    resident: usize,
}

impl Memory {
    pub fn of(mesh: &Mesh, node: usize) -> Self {
        let info = call(&mut connect(mesh, node), "INFO memory node").text().expect("text");
        let field = |name: &str| {
            let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            value.and_then(|value| value.parse::<usize>().ok()).unwrap_or_else(|| panic!("no {name} in {info}"))
        };
        let used = field("used_memory");
        Self { counted: used - field("mem_not_counted_for_evict"), used, resident: field("used_memory_rss") }
    }
}

/// Waits until the fullest of these nodes uses a percentage of `max` in the given range.
fn until_usage(mesh: &Mesh, nodes: &[usize], max: usize, percent: Range<usize>) {
    let mut last_seen = None;
    until_every(POLL, &format!("the fullest node uses {percent:?} % of memory.max"), PATIENCE, || {
        let fullest = nodes.iter().map(|node| Memory::of(mesh, *node).counted * 100 / max).max().expect("a node");
        if last_seen.replace(fullest) != Some(fullest) {
            eprintln!("the fullest node uses {fullest} % of memory.max");
        }
        percent.contains(&fullest)
    });
}

/// Deletes all keys, and waits until every node has noticed.
fn empty(mesh: &Mesh, max: usize) {
    expect(&mut connect(mesh, 0), &[("FLUSHALL", "OK")]);
    until_usage(mesh, &Vec::from_iter(0..mesh.nodes.len()), max, 0..10);
}

fn set_policy(mesh: &Mesh, policy: &str) {
    expect(&mut connect(mesh, 0), &[(&format!("CONFIG SET maxmemory-policy {policy}"), "OK")]);
    let has_policy = |node| pipeline(&mut connect(mesh, node), "CONFIG GET maxmemory-policy").contains(policy);
    until_every(POLL, "every node has the policy", PATIENCE, || (0..mesh.nodes.len()).all(has_policy));
}

/// Waits until LRU, which counts whole seconds, ranks a key that is used now above all that were written so far.
fn until_keys_are_old(client: &mut Client) {
    until_every(POLL, "the keys are two seconds old", PATIENCE, || {
        // The marker is written again if it was evicted.
        match call(client, "OBJECT IDLETIME marker") {
            Reply::Integer(seconds) if seconds >= 2 => return true,
            Reply::Integer(_) => {}
            Reply::Null => expect(client, &[("SET marker 1", "OK")]),
            other => panic!("OBJECT IDLETIME: {other:?}"),
        }
        false
    });
    integer(client, "DEL marker");
}

fn assert_replicas_agree(mesh: &Mesh) {
    until_every(4 * POLL, "all replicas agree", PATIENCE, || {
        mesh.ctl(0, &["verify"]).is_some_and(|verification| verification["well"] == true)
    });
}
