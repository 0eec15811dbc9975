//! What a node reads from a store for its operators: the flushed keys, and the recent delays.

use std::time::Duration;

use keyval_types::Instant;

pub use crate::chain::context::delays::{Delay, MIN_DELAY};
pub use crate::chain::context::flushed::Flushed;
use crate::store::Store;

/// Keeps flushed keys for `keep` from now on, and in at most `room` bytes. Returns the bytes that
/// they take. The store frees what it has given up in its next steps.
pub fn trim_flushed(store: &mut Store, now: Instant, keep: Duration, room: usize) -> usize {
    let shared = &mut store.shared;
    shared.flushed.trim(now, keep, room, &mut shared.garbage);
    shared.flushed.bytes()
}

/// The flushes that the store remembers, with the keys that it keeps of them.
pub fn flushed(store: &Store) -> &Flushed {
    &store.shared.flushed
}

/// What the commands of the store's shards have recently waited for.
pub fn delays(store: &Store) -> impl Iterator<Item = Delay> {
    store.shared.delays.recent.iter().copied()
}
