//! What a node does to a store between its steps, to keep the process's resident memory close to
//! the data. None of it changes a key.

use keyval_engine::keyspace::{Mover, RelocationCursor};
use keyval_types::{Now, RangeId};

use super::Store;
use crate::chain::Context;

/// The most bytes of old writes that one call of [`tend`] drops.
const DROPPED_BYTES: usize = 16 << 20;

/// Drops old writes from the backlogs, and shares the sampled reads. Call it a few times a second,
/// and then send the store's memory messages.
pub fn tend(store: &mut Store, now: Now, is_memory_tight: bool) {
    let mut effects = Vec::new();
    let mut ctx = Context { now, shared: &mut store.shared, effects: &mut effects, expected: 1 };
    let mut budget = DROPPED_BYTES;
    for replica in store.replicas.shards_mut() {
        budget = budget.saturating_sub(replica.replication.drop_old_writes(is_memory_tight, budget, &mut ctx));
    }
    assert!(effects.is_empty(), "trimming a backlog has no effect");
    store.share_reads(now.instant);
}

/// Makes the container's limit, in bytes, stand in for a `memory.max` that is unlimited. Returns whether
/// it has changed. That takes effect with the next dictionary, or with [`apply_limits`].
pub fn set_container_limit(store: &mut Store, bytes: Option<usize>) -> bool {
    std::mem::replace(&mut store.container_limit, bytes) != bytes
}

/// Puts the node's own limits into effect without a new dictionary. The store needs a step afterwards.
pub fn apply_limits(store: &mut Store, now: Now) {
    let Some(dictionary) = store.adoption.as_ref().map(|adoption| adoption.published.dictionary.clone()) else {
        return;
    };
    store.adopt_limits(&dictionary);
    store.share_backlog(&dictionary);
    store.adopt_memory_rules(now, &dictionary);
    store.touched.extend(store.replicas.stalled());
}

/// Lets the node hold at most this much data, if that is less than `memory.max`. Only the first
/// worker's store acts on it. Returns whether the store needs a step.
pub fn limit_data(store: &mut Store, now: Now, bytes: usize) -> bool {
    store.evictor.limit_data(now.instant, bytes)
}

/// One pass over all data of a store, which moves it to new allocations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Defragmentation {
    range: u16,
    cursor: RelocationCursor,
}

impl Defragmentation {
    /// Moves about `budget` bytes. Returns whether the pass is complete.
    pub fn step(&mut self, store: &mut Store, budget: usize) -> bool {
        let range_count = store.shared.env.mesh.dictionary().map_or(0, |dictionary| dictionary.chains.len());
        let mut mover = Mover::new(budget);
        while usize::from(self.range) < range_count {
            let keyspace = store.replicas.range_mut(RangeId(self.range)).and_then(|data| data.local_keyspace());
            if keyspace.is_some_and(|(_, keyspace)| !keyspace.relocate(&mut self.cursor, &mut mover)) {
                return false;
            }
            *self = Self { range: self.range + 1, cursor: RelocationCursor::default() };
        }
        true
    }
}
