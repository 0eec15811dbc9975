//! What collections cost in the archive and in memory.

use std::fs;

use super::sample::{Sample, call};
use super::{TIMEOUT, connect, plan, start};
use crate::client::Reply;
use crate::mesh::{Mesh, until};
use crate::values::Noise;

const MAX_MEMORY: u64 = 4 << 20;

/// The bytes that a node has written to files so far.
fn written_bytes(mesh: &Mesh, node: usize) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/io", mesh.nodes[node].pid)).expect("the node is running");
    text.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).expect("a count")
}

/// What each of two replicas archives for one write. It is the median, because compaction and the Raft log write now and then.
fn archived_bytes(mesh: &Mesh, command: impl Fn(usize) -> String) -> [u64; 2] {
    let client = &mut connect(mesh, 0);
    let cost = |round| {
        let before = [0, 1].map(|node| written_bytes(mesh, node));
        call(client, &command(round));
        [0, 1].map(|node| written_bytes(mesh, node) - before[node])
    };
    let costs: Vec<[u64; 2]> = (1..=21).map(cost).collect();
    [0, 1].map(|node| {
        let mut costs: Vec<u64> = costs.iter().map(|cost| cost[node]).collect();
        costs.sort_unstable();
        costs[costs.len() / 2]
    })
}

fn assert_small_writes_archive_little(length: usize) {
    let mesh = start(plan(2).with("KEYVAL__ARCHIVE__MODE", "through").with("KEYVAL__FAILURE_TIMEOUT", "2s"), 2);
    Sample::write(&mesh, "t", length);
    let string = archived_bytes(&mesh, |round| format!("SET {{t}}plain {round}"));
    assert!(string.iter().all(|bytes| *bytes > 0), "the measurement sees the archive: {string:?}");
    let middle = length / 2;
    for command in [
        "HSET {t}hash new:# value".to_owned(),
        "HDEL {t}hash field:#".into(),
        "HEXPIRE {t}hash 1000 FIELDS 1 field:1#0".into(),
        "LPUSH {t}list #".into(),
        "RPOP {t}list".into(),
        format!("LSET {{t}}list {middle} #"),
        format!("LINSERT {{t}}list BEFORE value:{} #", middle / 2),
        "SADD {t}set new:#".into(),
        "SPOP {t}set".into(),
        format!("ZADD {{t}}zset {middle} new:#"),
        "ZPOPMIN {t}zset".into(),
        "XADD {t}stream * field #".into(),
        "XREADGROUP GROUP readers bob COUNT 1 STREAMS {t}stream >".into(),
        "XDEL {t}stream 1#0-0".into(),
        "APPEND {t}string #".into(),
        "SETBIT {t}string #0000 1".into(),
    ] {
        let bytes = archived_bytes(&mesh, |round| command.replace('#', &round.to_string()));
        eprintln!("{command}: {bytes:?} bytes; SET: {string:?}");
        // The most is a block of a string, with the key's header. The write-ahead log rounds up to whole disk blocks.
        let is_bounded = |node: usize| (1..=string[node] + 1_200).contains(&bytes[node]);
        assert!(is_bounded(0) && is_bounded(1), "{command}: {bytes:?} bytes; SET: {string:?}");
    }
}

#[test]
fn a_small_write_to_10_000_elements_adds_little_to_each_archive() {
    assert_small_writes_archive_little(10_000);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_small_write_to_a_million_elements_adds_little_to_each_archive() {
    assert_small_writes_archive_little(1_000_000);
}

fn limited(policy: &str) -> Mesh {
    let plan = plan(1).with("KEYVAL__NODE__WORKERS", "1").with("KEYVAL__MEMORY__POLICY", policy);
    // At the limit, writes wait until a training has shown that the values do not compress.
    start(plan.with("KEYVAL__MEMORY__MAX", &MAX_MEMORY.to_string()), 1)
}

fn counted_memory(mesh: &Mesh) -> u64 {
    mesh.info(0, "memory", "used_memory") - mesh.info(0, "memory", "mem_not_counted_for_evict")
}

/// For each type: a command that adds 50 KB in 100 elements or fields, and the command and reply for the length afterwards.
fn additions(key: &str, round: usize) -> [(String, &'static str, i64); 5] {
    let elements = |prefix: &str| (0..100).map(|_| format!("{prefix} {}", Noise(500))).collect::<String>();
    let fields: String = (0..100).map(|n| format!(" {round}:{n} {}", Noise(500))).collect();
    [
        (format!("HSET {key}{fields}"), "HLEN", 100),
        (format!("RPUSH {key}{}", elements("")), "LLEN", 100),
        (format!("SADD {key}{}", elements("")), "SCARD", 100),
        (format!("ZADD {key}{}", elements(" 1")), "ZCARD", 100),
        (format!("XADD {key} *{fields}"), "XLEN", 1),
    ]
}

#[test]
fn the_memory_limit_counts_the_elements_of_one_key() {
    let mesh = limited("noeviction");
    let client = &mut connect(&mesh, 0);
    for kind in 0..5 {
        let mut add = |round| client.ask(&additions("key", round)[kind].0.split(' ').collect::<Vec<_>>());
        let refusal = (0..200).find_map(|round| match add(round).expect("a reply") {
            Reply::Error(why) => Some((round as u64 * 50_000, why)),
            _ => None,
        });
        let (added, why) = refusal.unwrap_or_else(|| panic!("type {kind} has grown to 10 MB"));
        assert!(why.starts_with("OOM "), "{why}");
        assert!((MAX_MEMORY / 4..MAX_MEMORY * 11 / 10).contains(&added), "type {kind} was refused after {added} bytes");
        assert_eq!(call(client, "DEL key"), Reply::Integer(1));
        until("the elements are freed", TIMEOUT, || {
            counted_memory(&mesh) < MAX_MEMORY / 10
                && matches!(client.ask(&["SET", "probe", "1"]), Ok(Reply::Simple(_)))
        });
    }
}

#[test]
fn eviction_removes_whole_collections() {
    let mesh = limited("allkeys-lru");
    let client = &mut connect(&mesh, 0);
    let collection = |number: usize| additions(&format!("key:{number}"), 0).into_iter().nth(number % 5).expect("five");
    for number in 0..300 {
        call(client, &collection(number).0);
    }
    until("memory is within its limit", TIMEOUT, || counted_memory(&mesh) < MAX_MEMORY * 11 / 10);
    let mut evicted = [0; 5];
    for number in 0..300 {
        let (_, length_command, length) = collection(number);
        match call(client, &format!("{length_command} key:{number}")) {
            Reply::Integer(0) => evicted[number % 5] += 1,
            found => assert_eq!(found, Reply::Integer(length), "key:{number}"),
        }
    }
    assert!(evicted.iter().all(|count| *count > 0) && evicted.iter().sum::<u64>() < 280, "evicted: {evicted:?}");
    until("the evictions are counted", TIMEOUT, || mesh.info(0, "stats", "evicted_keys") >= evicted.iter().sum());
}
