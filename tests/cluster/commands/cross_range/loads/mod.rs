//! Cross-range work at production size completes without an error, and leaves the clients of other keys alone.
//!
//! Each load takes a [`Size`]. The quick tests run several small loads on one mesh. The ignored ones run one load each, at full size
//! and with default settings, except that no key groups are learned. With `--nocapture` they print how long it took, and the longest wait of the bystander.

pub mod bystander;
mod contention;
pub mod crowd;
mod kills;
mod large_values;
mod many_keys;
mod scripts;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::{PATIENCE, expect, plan, start, try_pipeline};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};
use kills::Victim;

/// How long one reply may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Quick,
    Full,
}

impl Size {
    fn pick<T>(self, quick: T, full: T) -> T {
        if self == Self::Quick { quick } else { full }
    }

    fn mesh(self) -> Mesh {
        // Failovers and the publication of counters take longer with a longer failure timeout.
        let quick = plan(3, 2).with("KEYVAL__FAILURE_TIMEOUT", "2s");
        start(
            self.pick(
                quick,
                Plan::of(3, 2).spread().hasty().without_learning().with("KEYVAL__ARCHIVE__MODE", "behind"),
            ),
        )
    }

    /// How old a counter in `/metrics` can be. Workers publish theirs twice per failure timeout.
    fn counter_lag(self) -> Duration {
        Duration::from_millis(self.pick(1_300, 600))
    }
}

/// Runs the loads in turn on one mesh, which is emptied between them.
fn run(size: Size, loads: &[fn(&Mesh, Size)]) {
    let mesh = size.mesh();
    for load in loads {
        load(&mesh, size);
        expect(&mut connect(&mesh, 0), &[("FLUSHALL", "OK")]);
    }
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, REPLY_TIMEOUT).expect("the node runs")
}

/// Sends the commands in pipelines. None of them may fail.
pub fn write_all(client: &mut Client, lines: impl IntoIterator<Item = String>) {
    const PIPELINE_BYTES: usize = 32 << 10;
    let (mut lines, mut batch) = (lines.into_iter().peekable(), String::new());
    while let Some(line) = lines.next() {
        batch += &line;
        if batch.len() < PIPELINE_BYTES && lines.peek().is_some() {
            batch.push(';');
            continue;
        }
        let replies = try_pipeline(client, &std::mem::take(&mut batch)).expect("replies");
        assert_eq!(replies.iter().find(|reply| matches!(reply, Reply::Error(_))), None, "up to {line:.100}");
    }
}

/// Builds a collection with `command`, such as `SADD key`, from the arguments that `element` gives for each number.
pub fn fill(client: &mut Client, command: &str, count: usize, element: impl Fn(usize) -> String) {
    const PER_COMMAND: usize = 500;
    let line = |first: usize| {
        let elements: Vec<String> = (first..count.min(first + PER_COMMAND)).map(&element).collect();
        format!("{command} {}", elements.join(" "))
    };
    write_all(client, (0..count).step_by(PER_COMMAND).map(line));
}

/// The elements of an array reply.
#[track_caller]
pub fn texts(reply: &Reply) -> Vec<String> {
    let Reply::Array(elements) = reply else { panic!("not an array: {reply:?}") };
    elements.iter().map(|element| element.text().expect("a scalar")).collect()
}

/// A counter of `/metrics`, summed over its labels and over all nodes.
pub fn counter(mesh: &Mesh, name: &str) -> f64 {
    counter_where(mesh, name, |_| true)
}

/// The same for the samples whose lines are wanted.
pub fn counter_where(mesh: &Mesh, name: &str, is_wanted: impl Fn(&str) -> bool) -> f64 {
    let mut values = Vec::new();
    for node in &mesh.nodes {
        let (mut stream, mut response) = (TcpStream::connect(&node.console).expect("the console"), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("the console reads");
        stream.read_to_string(&mut response).expect("the console replies");
        let samples = response.lines().filter(|line| line.split([' ', '{']).next() == Some(name) && is_wanted(line));
        values.extend(samples.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()));
    }
    assert!(!values.is_empty(), "no node reports {name}");
    values.iter().sum()
}

#[test]
fn the_keys_of_these_loads_lie_in_different_ranges() {
    let range = |key: &str| keyval_types::RangeId::of_key(key.as_bytes(), super::RANGES);
    let pairs = [
        ("queues", "queue:a"),
        ("q1", "q2"),
        ("jobs:id", "jobs:wait"),
        ("board", "top"),
        ("board", "renamed"),
        ("list", "moved"),
    ];
    pairs.iter().for_each(|(one, other)| assert_ne!(range(one), range(other), "{one} and {other}"));
}

#[test]
fn clients_that_wait_get_no_error_and_add_no_cost() {
    run(Size::Quick, &[contention::idle_workers, contention::hot_queue, contention::hot_script, contention::held_key]);
}

#[test]
fn commands_on_large_values_and_many_keys_complete() {
    run(Size::Quick, &[large_values::zrangestore, large_values::rename, large_values::copy, many_keys::all_types]);
}

#[test]
fn scripts_on_many_keys_complete_unless_they_exceed_the_memory() {
    run(
        Size::Quick,
        &[
            scripts::too_many_bytes,
            scripts::set_keys,
            scripts::delete_by_pattern,
            scripts::empty_queue,
            scripts::drain_queue,
            scripts::trim_backlog,
        ],
    );
}

#[test]
fn a_killed_head_tears_no_rename_and_loses_no_transaction() {
    kills::rename_and_hot_queue(Size::Quick, Victim::HeadOf("board"));
}

/// Declares an ignored test for each load.
macro_rules! at_full_size {
    (#[$ignore:meta] $($name:ident: $load:path,)*) => {$(
        #[test]
        #[$ignore]
        fn $name() {
            run(Size::Full, &[$load]);
        }
    )*};
}

at_full_size! {
    #[ignore = "alone: make test-long"]
    zrangestore_takes_ten_of_a_million_members: large_values::zrangestore,
    a_million_members_are_renamed: large_values::rename,
    a_list_of_five_million_is_copied_and_renamed: large_values::copy,
    commands_on_hundreds_of_keys_of_mixed_sizes_complete: many_keys::all_types,
    a_script_drains_a_queue_of_50_000_jobs: scripts::drain_queue,
    a_job_finishes_with_a_backlog_of_50_000_to_trim: scripts::trim_backlog,
}

at_full_size! {
    #[ignore = "slow: make test-long"]
    two_thousand_idle_workers_take_no_locks_and_get_every_job: contention::idle_workers,
    a_hot_transaction_costs_no_more_with_500_clients_than_with_10: contention::hot_queue,
    fifty_clients_of_a_script_on_four_keys_all_succeed: contention::hot_script,
    writers_wait_for_a_script_that_holds_their_key_for_seconds: contention::held_key,
    a_script_sets_100_000_keys: scripts::set_keys,
    a_script_finds_and_deletes_50_000_keys: scripts::delete_by_pattern,
    a_script_empties_a_queue_of_6_000_jobs: scripts::empty_queue,
    a_script_that_writes_gigabytes_is_refused_in_bounded_memory: scripts::too_many_bytes,
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn no_killed_node_tears_a_rename_of_a_million_members_or_loses_a_transaction() {
    for victim in [Victim::HeadOf("board"), Victim::HeadOf("renamed"), Victim::HeadOf("queue:a"), Victim::Coordinator] {
        kills::rename_and_hot_queue(Size::Full, victim);
    }
}
