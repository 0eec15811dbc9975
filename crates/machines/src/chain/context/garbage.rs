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

/// The dropped keyspaces that are still to be freed.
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
        let mut most =
            Amount { keys: count.max(self.keys() / MAX_ROUNDS), bytes: BYTES_PER_ROUND.max(bytes / MAX_ROUNDS) };
        while let Some(remains) = self.remains.last_mut().filter(|_| most.is_positive()) {
            most = remains.free(most);
            self.remains.pop_if(|remains| remains.remaining().keys == 0);
        }
        self.due = (!self.remains.is_empty()).then(|| now + ROUND_PAUSE);
    }

    fn keys(&self) -> usize {
        self.remains.iter().map(|remains| remains.remaining().keys).sum()
    }

    /// When the next batch is freed. None if nothing is left.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }
}
