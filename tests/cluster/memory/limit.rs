//! Nodes with a memory limit: usage stays at the limit, reads continue, and an evicted key is removed from all replicas.

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::values::Noise;

const MAX: usize = 8 << 20;
/// These keys need about twice [`MAX`].
const KEYS: usize = 16_000;
/// The pipeline depth.
const PIPELINE_DEPTH: usize = 200;

/// Few ranges, so that the many meshes start quickly, and a long failure timeout, because no node fails here.
fn mesh(policy: &str) -> Mesh {
    let plan = Plan::of(2, 2).with("KEYVAL__MESH__RANGES", "64").with("KEYVAL__FAILURE_TIMEOUT", "2s");
    let mesh = Mesh::of(plan.with("KEYVAL__MEMORY__MAX", "8MiB").with("KEYVAL__MEMORY__POLICY", policy));
    mesh.until_well(0, 2, Duration::from_secs(60));
    mesh
}

/// Writes keys of 1 KiB, of which the first `lasting` have no expiry. Returns the acknowledged key numbers and the errors.
fn write(client: &mut Client, lasting: usize) -> (Vec<usize>, Vec<String>) {
    let value = Noise(1_000);
    let mut taken = Vec::new();
    let mut refused = Vec::new();
    for first in (0..KEYS).step_by(PIPELINE_DEPTH) {
        for key in first..first + PIPELINE_DEPTH {
            let name = format!("k{key}");
            let value = value.to_string();
            let arguments = ["SET", &name, &value, "EX", "1000"];
            client.send(if key < lasting { &arguments[..3] } else { &arguments }).expect("sent");
        }
        for key in first..first + PIPELINE_DEPTH {
            match client.reply().expect("a reply") {
                Reply::Error(why) => refused.push(why),
                _ => taken.push(key),
            }
        }
    }
    (taken, refused)
}

/// A numeric field of `INFO`.
fn reported(client: &mut Client, name: &str) -> usize {
    let info = client.ask(&["INFO", "node"]).expect("a reply").text().expect("text");
    let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::to_owned));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {info}"))
}

#[test]
#[ignore = "slow: make test-long"]
fn every_eviction_policy_keeps_memory_at_the_limit() {
    for policy in [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ] {
        let mesh = mesh(policy);
        let mut client = mesh.client(0);
        let (taken, refused) = write(&mut client, 500);
        assert_eq!((taken.len(), refused.first()), (KEYS, None), "{policy}: every write is accepted");
        let there = |client: &mut Client, key: usize| {
            client.ask(&["GET", &format!("k{key}")]).expect("a reply").text().is_some()
        };
        let lasting = (0..500).filter(|key| there(&mut client, *key)).count();
        assert_eq!(lasting == 500, policy.starts_with("volatile"), "{policy}: {lasting} are left");
        // Only a head counts evictions, and a packed mesh has one.
        let head = mesh.holders(0, "k0")[0];
        for index in 0..2 {
            let mut client = mesh.client(index);
            until("the memory usage is reported", Duration::from_secs(10), || {
                let has_counted = index != head || reported(&mut client, "evicted_keys") > 0;
                has_counted && reported(&mut client, "used_memory") < MAX * 115 / 100
            });
            let held = reported(&mut client, "used_memory") - reported(&mut client, "mem_not_counted_for_evict");
            eprintln!("{policy}: node {index} holds {held} of {MAX} bytes");
            assert!((MAX * 8 / 10..MAX * 103 / 100).contains(&held), "{policy}: {held} of {MAX}");
        }
        let compared = client.ask(&["MESH", "VERIFY"]).expect("a reply").text().expect("text");
        assert!(compared.contains("\"well\":true"), "{policy}: {compared:.300}");
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn noeviction_refuses_writes_and_loses_no_acknowledged_key() {
    let mesh = mesh("noeviction");
    let mut client = mesh.client(0);
    let (taken, refused) = write(&mut client, KEYS);
    assert!(taken.len() > KEYS / 4 && refused.len() > KEYS / 4, "{} taken, {} refused", taken.len(), refused.len());
    assert!(refused.iter().all(|why| why.starts_with("OOM command not allowed when used memory")), "{}", refused[0]);
    let mut other = mesh.client(1);
    for key in &taken {
        assert!(other.ask(&["GET", &format!("k{key}")]).expect("a reply").text().is_some(), "k{key} is lost");
    }
    let status = client.ask(&["MESH", "STATUS"]).expect("a reply").text().expect("text");
    assert!(status.contains("memory-full"), "{status}");
    for key in &taken[..taken.len() / 4] {
        assert_eq!(other.ask(&["DEL", &format!("k{key}")]).expect("a reply"), Reply::Integer(1));
    }
    until("there is room again", Duration::from_secs(10), || {
        matches!(client.ask(&["SET", "again", "v"]), Ok(Reply::Simple(_)))
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn reported_memory_matches_resident_memory() {
    assert_reported_memory_is_resident(100, 1_200_000);
}

/// The allocator rounds this size up by a fifth.
#[test]
#[ignore = "slow: make test-long"]
fn reported_memory_matches_for_values_just_above_a_size_class() {
    assert_reported_memory_is_resident(4_200, 40_000);
}

fn assert_reported_memory_is_resident(bytes: usize, count: usize) {
    // One worker, because the usage of other workers is reported a heartbeat late.
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__NODE__WORKERS", "1"));
    let reported = |what: &str| mesh.info(0, "memory", what) as usize;
    let (used, resident) = (reported("used_memory"), reported("used_memory_rss"));
    let (mut client, value) = (mesh.client(0), "v".repeat(bytes));
    for first in (0..count).step_by(1_000) {
        for key in first..first + 1_000 {
            client.send(&["SET", &format!("key:{key:012}"), &value]).expect("sent");
        }
        (0..1_000).for_each(|_| assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into())));
    }
    let taken = reported("used_memory_rss") - resident;
    let is_near = |reported: usize| (taken * 9 / 10..taken * 11 / 10).contains(&reported);
    let more = reported("used_memory") - used;
    assert!(is_near(more), "{taken} bytes are taken, {more} reported");
    let Ok(Reply::Array(stats)) = client.ask(&["MEMORY", "STATS"]) else { panic!("MEMORY STATS returns an array") };
    let allocated = stats.chunks(2).find(|pair| pair[0].text().as_deref() == Some("total.allocated"));
    assert!(matches!(allocated, Some([_, Reply::Integer(bytes)]) if is_near(*bytes as usize - used)), "{stats:?}");
    let usage = |key: usize| match client.ask(&["MEMORY", "USAGE", &format!("key:{key:012}")]) {
        Ok(Reply::Integer(bytes)) => bytes as usize,
        other => panic!("{other:?}"),
    };
    let keys = (0..count).step_by(count / 100).map(usage).sum::<usize>() / 100 * count;
    assert!(is_near(keys), "{taken} bytes are taken, {keys} reported of single keys");
}

#[test]
#[ignore = "slow: make test-long"]
fn an_idle_node_returns_freed_memory_to_the_system() {
    let plan = Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off");
    let mesh = Mesh::of(plan.with("KEYVAL__RECOVERY__KEEP_FLUSHED", "0s"));
    // In pages. Read from /proc, because a command would wake the idle node.
    let resident = || {
        let sizes = std::fs::read_to_string(format!("/proc/{}/statm", mesh.nodes[0].pid)).expect("it runs");
        sizes.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("a number")
    };
    let (mut client, value) = (mesh.client(0), "v".repeat(2_000));
    for first in (0..200_000).step_by(PIPELINE_DEPTH) {
        (first..first + PIPELINE_DEPTH)
            .for_each(|key| client.send(&["SET", &format!("k{key}"), &value]).expect("sent"));
        (0..PIPELINE_DEPTH).for_each(|_| assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into())));
    }
    let full = resident();
    assert_eq!(client.ask(&["FLUSHALL"]).expect("a reply"), Reply::Simple("OK".into()));
    until("half of it is given back", Duration::from_secs(30), || resident() < full / 2);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_node_takes_no_huge_pages_whatever_its_host_gives() {
    let mesh = Mesh::of(Plan::of(1, 1));
    let status = std::fs::read_to_string(format!("/proc/{}/status", mesh.nodes[0].pid)).expect("it runs");
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
}
