//! What a key takes of a process's memory, as the system counts it, with the allocator of production.
//!
//! `cargo test --release --test memory -- --ignored --nocapture`; docs/decisions/0007-keyspace-in-pages.md explains the layout.

use std::fs;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{Change, Value};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RANGES: usize = 1_024;
const KEY: usize = 16;
const DATA: usize = 16;

fn resident() -> usize {
    let text = fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: usize = text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("a number of pages");
    pages * 4_096
}

/// So many keys, with an end or without; bytes a key over those of key and value.
fn overhead(keys: usize, ends: bool) -> f64 {
    let before = resident();
    let mut ranges = vec![Keyspace::new(); RANGES];
    for number in 0..keys {
        let key = Bytes::from(format!("{number:0KEY$}"));
        let expires_ms = ends.then_some(1_700_000_000_000 + number as u64);
        ranges[number % RANGES].apply(&Change::Put(key, Value { data: Bytes::from(vec![b'v'; DATA]), expires_ms }));
    }
    let taken = resident() - before;
    let said: usize = ranges.iter().map(Keyspace::bytes).sum();
    let over = taken as f64 / keys as f64 - (KEY + DATA) as f64;
    eprintln!(
        "{keys} keys, ends {ends}: {over:.1} B a key over its bytes; it says {:.3} of it",
        said as f64 / taken as f64
    );
    over
}

#[test]
#[ignore = "it counts the memory of the whole process, which says little of a build that is not optimised"]
fn a_key_takes_little_over_its_bytes() {
    for keys in [5_000_000, 1_000_000] {
        assert!(overhead(keys, false) < 32.0);
        assert!(overhead(keys, true) < 40.0);
    }
}
