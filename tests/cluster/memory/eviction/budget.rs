//! The workers of a node share `memory.max`, so the keys of one range can use all of it.

use super::{
    VALUE_BYTES, count_existing, empty, integer, plan, set, start, until_usage, values_in, write_until_refused,
    write_values,
};
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::Mesh;
use crate::values::Noise;

/// Enough keys to reach every worker.
const UNRELATED_KEYS: usize = 64;

/// Fills one range until it is refused. Each command adds [`VALUE_BYTES`]. Returns how many were accepted.
fn fill_one_range(mesh: &Mesh, max: usize, command: impl Fn(usize) -> String) -> usize {
    let (client, most) = (&mut connect(mesh, 0), values_in(80, max));
    write_all(client, (0..most).map(&command));
    write_values(&mut connect(mesh, 1), "unrelated:", 0..UNRELATED_KEYS, "");

    let (accepted, _) = write_until_refused(client, most..2 * most, command);
    until_usage(mesh, &[0], max, 90..110);
    until_usage(mesh, &[1], max, 90..110);
    assert_eq!(count_existing(client, "unrelated:", 0..UNRELATED_KEYS), UNRELATED_KEYS);
    accepted
}

fn assert_one_range_can_use_the_memory(max: usize, workers: &str) {
    const JOBS_PER_PUSH: usize = 20;
    let mesh = start(plan(2, 2, max, "noeviction").with_spread("always").with("KEYVAL__NODE__WORKERS", workers));
    let client = &mut connect(&mesh, 0);

    let jobs = || [Noise(VALUE_BYTES / JOBS_PER_PUSH); JOBS_PER_PUSH].map(|job| job.to_string()).join(" ");
    let pushes = fill_one_range(&mesh, max, |_| format!("RPUSH queue {}", jobs()));
    assert_eq!(integer(client, "LLEN queue"), pushes * JOBS_PER_PUSH);

    empty(&mesh, max);
    let keys = fill_one_range(&mesh, max, |number| set("{tag}", number, ""));
    assert_eq!(integer(client, "DBSIZE"), keys + UNRELATED_KEYS);
}

#[test]
fn one_list_or_hash_tag_can_use_the_memory_of_four_workers() {
    assert_one_range_can_use_the_memory(8 << 20, "4");
}

#[test]
#[ignore = "alone: make test-long"]
fn one_list_or_hash_tag_can_use_the_memory_of_sixteen_workers() {
    assert_one_range_can_use_the_memory(128 << 20, "16");
}
