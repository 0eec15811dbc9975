//! A long list takes little more memory than its elements.

use super::{Memory, PATIENCE, POLL, integer, plan, start};
use crate::commands::cross_range::loads::{fill, write_all};
use crate::commands::cross_range::{connect, expect};
use crate::mesh::{Mesh, until_every};

const ELEMENT_BYTES: usize = 16;

/// Valkey takes a little over 18 bytes for each element.
const MAX_BYTES_PER_ELEMENT: usize = 23;

fn element(number: usize) -> String {
    format!("job:{number:012}")
}

/// Checks the key's own figure, and those of its head and its replica. `baseline` is their memory without the list.
fn assert_compact(mesh: &Mesh, baseline: &[Memory], length: usize) {
    let expected = length * ELEMENT_BYTES..length * MAX_BYTES_PER_ELEMENT;
    let usage = integer(&mut connect(mesh, 0), "MEMORY USAGE queue SAMPLES 0");
    eprintln!("{length} elements of {ELEMENT_BYTES} bytes take {:.1} bytes each", usage as f64 / length as f64);
    assert!(expected.contains(&usage), "{usage} bytes for {length} elements");
    for (node, before) in baseline.iter().enumerate() {
        until_every(POLL, &format!("node {node} has grown by {expected:?} bytes"), PATIENCE, || {
            expected.contains(&Memory::of(mesh, node).counted.saturating_sub(before.counted))
        });
        let resident = Memory::of(mesh, node).resident.saturating_sub(before.resident);
        eprintln!("node {node} has {resident} bytes more resident");
    }
}

fn assert_list_stays_compact(length: usize) {
    const POP_COUNT: usize = 1_000;
    let mesh = start(plan(2, 2, 0, "noeviction"));
    let (client, baseline) = (&mut connect(&mesh, 0), [0, 1].map(|node| Memory::of(&mesh, node)));
    fill(client, "LPUSH queue", length, element);
    assert_compact(&mesh, &baseline, length);

    // Single jobs pass through the queue, and then half of the backlog is worked off.
    let (passed, popped) = (length / 100, length / 2);
    write_all(client, (length..length + passed).map(|number| format!("LPUSH queue {};RPOP queue", element(number))));
    write_all(client, (0..popped / POP_COUNT).map(|_| format!("RPOP queue {POP_COUNT}")));
    expect(client, &[("LINDEX queue -1", &element(passed + popped)), ("LLEN queue", &(length - popped).to_string())]);
    assert_compact(&mesh, &baseline, length - popped);
}

#[test]
fn a_list_of_50_000_elements_takes_about_as_much_as_in_valkey() {
    assert_list_stays_compact(50_000);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_list_of_a_million_elements_takes_about_as_much_as_in_valkey() {
    assert_list_stays_compact(1_000_000);
}
