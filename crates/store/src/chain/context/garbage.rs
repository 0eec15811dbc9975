//! Frees dropped keyspaces incrementally, because freeing much memory at once would stall clients.

use std::time::Duration;

use keyval_engine::keyspace::{Amount, DiscardedKeyspace, Keyspace};
use keyval_types::Instant;

/// The pause between two batches of freeing memory.
const ROUND_PAUSE: Duration = Duration::from_millis(1);

/// Discarded keyspaces are freed within about this many batches, however large they are.
const MAX_ROUNDS: usize = 8_192;

/// The bytes freed in one batch.
pub(in crate::chain) const BYTES_PER_ROUND: usize = 1 << 20;

/// The most that the drop of a collection frees at once. No command creates a larger one in one step.
const MAX_BYTES_AT_ONCE: usize = 256 << 20;

/// The dropped keyspaces and collections that are still to be freed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Garbage {
    remains: Vec<DiscardedKeyspace>,
    /// When the next batch is freed.
    due: Option<Instant>,
}

impl Garbage {
    pub(in crate::chain) fn add_keyspace(&mut self, keyspace: Keyspace) {
        if keyspace.record_count() > 0 {
            self.remains.push(keyspace.into());
        }
    }

    /// Takes a dropped collection. As much earlier garbage is freed at once, because clients can
    /// create and delete collections faster than the batches free them.
    pub(in crate::chain) fn add_collection(&mut self, collection: DiscardedKeyspace) {
        let Amount { keys, bytes } = collection.remaining();
        if keys > 0 {
            self.free(Amount { keys, bytes: bytes.min(MAX_BYTES_AT_ONCE) });
            self.remains.push(collection);
        }
    }

    /// How much memory is still to be freed.
    pub fn bytes(&self) -> usize {
        self.remains.iter().map(|remains| remains.remaining().bytes).sum()
    }

    /// Frees `count` keys if a batch is due, or more if there is much garbage, so that it cannot grow without bound.
    pub fn free_some(&mut self, now: Instant, count: usize) {
        if self.remains.is_empty() || self.due.is_some_and(|due| now < due) {
            return;
        }
        let bytes = self.bytes();
        self.free(Amount { keys: count.max(self.keys() / MAX_ROUNDS), bytes: BYTES_PER_ROUND.max(bytes / MAX_ROUNDS) });
        self.due = (!self.remains.is_empty()).then(|| now + ROUND_PAUSE);
    }

    fn free(&mut self, mut most: Amount) {
        while let Some(remains) = self.remains.last_mut().filter(|_| most.is_positive()) {
            most = remains.free(most);
            self.remains.pop_if(|remains| remains.remaining().keys == 0);
        }
    }

    fn keys(&self) -> usize {
        self.remains.iter().map(|remains| remains.remaining().keys).sum()
    }

    /// When the next batch is freed. None if nothing is left.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }
}
