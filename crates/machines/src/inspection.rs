//! What a node reads from a store for its operators: the flushed keys, and the recent delays.

use std::time::Duration;

use keyval_engine::keyspace::Keyspace;
use keyval_types::{Instant, RangeId};

pub use crate::chain::context::delays::{Delay, MIN_DELAY};
use crate::store::Store;
use keyval_messages::flushes::Flush;

/// Keeps flushed keys for `keep` from now on, and in at most `room` bytes. Returns the bytes that
/// they take. The store frees what it has given up in its next steps.
pub fn trim_flushed(store: &mut Store, now: Instant, keep: Duration, room: usize) -> usize {
    let shared = &mut store.shared;
    shared.flushed.trim(now, keep, room, &mut shared.garbage);
    shared.flushed.bytes()
}

/// The flushes that the store remembers.
pub fn flushes(store: &Store) -> Vec<Flush> {
    store.shared.flushed.list()
}

/// The flushes whose keys have expired or were erased.
pub fn expired_flushes(store: &Store) -> Vec<Flush> {
    store.shared.flushed.expired()
}

/// The id of the store's latest flush. Zero before the first.
pub fn last_flush_id(store: &Store) -> u64 {
    store.shared.flushed.last_id()
}

/// The Unix time of the oldest flush whose keys the store keeps.
pub fn oldest_kept_flush_ms(store: &Store) -> Option<u64> {
    store.shared.flushed.oldest_kept_ms()
}

/// The memory of the flushed keys that the store keeps.
pub fn flushed_bytes(store: &Store) -> usize {
    store.shared.flushed.bytes()
}

/// The keys that a flush has deleted, if they are still kept.
pub fn flushed_keys(store: &Store, range: RangeId, id: u64) -> Option<&Keyspace> {
    store.shared.flushed.keyspace(range, id)
}

/// What the commands of the store's shards have recently waited for.
pub fn delays(store: &Store) -> impl Iterator<Item = Delay> {
    store.shared.delays.recent.iter().copied()
}
