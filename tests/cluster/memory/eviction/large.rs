//! A full cache at production size. With `--nocapture` the test prints each node's memory against its limit.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Memory, PATIENCE, POLL, integer, start, until_keys_are_old, until_usage, values_in, write_values};
use crate::client::Reply;
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::bystander::alongside;
use crate::commands::cross_range::loads::crowd::Crowd;
use crate::commands::cross_range::loads::fill;
use crate::mesh::{Mesh, Plan, until_every};
use crate::values::Noise;

const MAX: usize = 128 << 20;
const CLIENTS: usize = 1_000;
const MEMBERS: usize = 1_000_000;

/// The requests before the kill. Twice as many follow it.
const REQUESTS: usize = 100_000;

/// Of ten requests, one reads the hot set, one writes it, three read the cache and five add to it.
fn request(number: usize) -> String {
    match number % 10 {
        0 => format!("SISMEMBER hot member:{}", number * 7 % MEMBERS),
        1 => format!("SADD hot new:{}", number % 50_000),
        2..=4 => format!("GET page:{}", number.saturating_sub(10_005)),
        _ => format!("SET page:{number} {}", Noise(1_000)),
    }
}

/// Counts the replies, none of which may be an error. Returns the number of lost connections.
fn run_clients(crowd: Crowd, replies: &AtomicUsize, is_running: &dyn Fn() -> bool) -> usize {
    let mut lost = 0;
    let on_reply = |number: usize, reply: io::Result<Reply>| match reply {
        Ok(Reply::Error(error)) => panic!("{:.40}: {error}", request(number)),
        Ok(reply) => {
            assert!(!number.is_multiple_of(10) || reply == Reply::Integer(1), "the hot set was evicted");
            replies.fetch_add(1, Ordering::Relaxed);
        }
        Err(_) => lost += 1,
    };
    crowd.run(|number| is_running().then(|| request(number)), on_reply);
    lost
}

/// Samples the memory of these nodes until the clients have received so many more replies, and prints the peaks.
fn watch_memory(mesh: &Mesh, nodes: &[usize], replies: &AtomicUsize, count: usize) {
    let (goal, mut peaks) = (replies.load(Ordering::Relaxed) + count, vec![Memory::default(); nodes.len()]);
    let took = until_every(4 * POLL, "the clients are served", PATIENCE, || {
        for (node, peak) in nodes.iter().zip(&mut peaks) {
            let now = Memory::of(mesh, *node);
            peak.counted = peak.counted.max(now.counted);
            peak.used = peak.used.max(now.used);
            peak.resident = peak.resident.max(now.resident);
        }
        replies.load(Ordering::Relaxed) >= goal
    });
    eprintln!("{count} requests on {} nodes took {took:.1?}; memory.max is {} MiB", nodes.len(), MAX >> 20);
    for (node, peak) in nodes.iter().zip(peaks) {
        let [counted, used, resident] = [peak.counted, peak.used, peak.resident].map(|bytes| bytes * 100 / MAX);
        eprintln!("node {node} at most: {counted} % counted, {used} % used, {resident} % resident");
    }
}

#[test]
#[ignore = "alone: make test-long"]
fn a_thousand_clients_keep_a_hot_set_of_a_million_in_a_full_cache_while_its_head_is_killed() {
    let plan = Plan::of(3, 2).with_spread("always").hasty().without_learning().with("KEYVAL__ARCHIVE__MODE", "behind");
    let plan = plan.with("KEYVAL__FAILURE_TIMEOUT", "2s");
    let plan = plan.with("KEYVAL__MEMORY__MAX", &MAX.to_string()).with("KEYVAL__MEMORY__POLICY", "allkeys-lru");
    let mesh = start(plan.with("KEYVAL__NODE__WORKERS", "4"));
    let client = &mut connect(&mesh, 0);
    write_values(client, "cold:", 0..values_in(160, MAX), "");
    until_keys_are_old(client);
    fill(client, "SADD hot", MEMBERS, |number| format!("member:{number}"));
    assert_eq!(integer(client, "SCARD hot"), MEMBERS);

    let (victim, replies) = (mesh.holders(0, "hot")[0], AtomicUsize::new(0));
    let (survivors, crowd) = (mesh.others(victim), Crowd::connect(&mesh, CLIENTS));
    let (lost, ()) = alongside(
        |is_running| run_clients(crowd, &replies, is_running),
        || {
            watch_memory(&mesh, &[0, 1, 2], &replies, REQUESTS);
            mesh.kill(victim);
            watch_memory(&mesh, &survivors, &replies, 2 * REQUESTS);
        },
    );
    assert!(lost <= CLIENTS.div_ceil(3), "{lost} connections were lost, more than the killed node had");
    until_usage(&mesh, &survivors, MAX, 75..110);
    assert!(integer(&mut connect(&mesh, survivors[0]), "SCARD hot") > MEMBERS, "the hot set was evicted");
}
