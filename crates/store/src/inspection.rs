//! What a node reads from a store for its operators: the flushed keys, and the recent delays. Also what
//! the simulator checks about full copies.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_types::{Instant, RangeId, Stamp};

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

/// For each range from which flushes have deleted keys since the last call: the Unix time of the
/// latest in milliseconds, and the number of keys.
pub fn take_flush_counts(store: &mut Store) -> BTreeMap<RangeId, (u64, usize)> {
    store.take_flush_counts()
}

/// What the commands of the store's shards have recently waited for.
pub fn delays(store: &Store) -> impl Iterator<Item = Delay> {
    store.shared.delays.recent.iter().copied()
}

/// Whether the store has a complete copy of each range of this range's shard, old or new.
pub fn keeps_shard(store: &Store, range: RangeId) -> bool {
    store.replica(range).is_some_and(|it| it.replication.ranges().iter().all(|range| it.replication.keeps(*range)))
}

/// Whether a memory limit may make the store give up an old copy.
pub fn has_memory_limit(store: &Store) -> bool {
    !store.shared.memory.policies().limits().is_empty()
}

/// Whether a copy that ends with `applied` has recently parted from the store's log of the range.
pub fn is_divergent(store: &Store, range: RangeId, applied: Stamp) -> bool {
    store.replica(range).is_some_and(|replica| replica.replication.log().is_divergent(applied))
}
