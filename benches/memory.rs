//! The resident memory per key, with the production allocator.
//!
//! Run it with `cargo bench --bench memory`. docs/internals/decisions/0007-keyspace-in-pages.md explains the layout.

use std::fs;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{Change, Value};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const RANGES: usize = 1_024;
const KEY: usize = 16;
const DATA: usize = 16;

fn resident() -> usize {
    let text = fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: usize = text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("a number of pages");
    pages * 4_096
}

/// Stores `keys` keys, with or without an expiry. Returns the bytes per key beyond the key and value themselves.
fn overhead(keys: usize, has_expiry: bool) -> f64 {
    let before = resident();
    let mut ranges = vec![Keyspace::new(); RANGES];
    for number in 0..keys {
        let key = Bytes::from(format!("{number:0KEY$}"));
        let expires_ms = has_expiry.then_some(1_700_000_000_000 + number as u64);
        ranges[number % RANGES].apply(&Change::Put(key, Value { data: Bytes::from(vec![b'v'; DATA]), expires_ms }));
    }
    let taken = resident() - before;
    let reported: usize = ranges.iter().map(Keyspace::bytes).sum();
    let over = taken as f64 / keys as f64 - (KEY + DATA) as f64;
    eprintln!(
        "{keys} keys, expiry {has_expiry}: {over:.1} B of overhead per key; the keyspace reports {:.3} of the resident memory",
        reported as f64 / taken as f64
    );
    over
}

fn main() {
    for keys in [5_000_000, 1_000_000] {
        assert!(overhead(keys, false) < 32.0);
        assert!(overhead(keys, true) < 40.0);
    }
}
