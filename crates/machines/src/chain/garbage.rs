//! Copies that were given up, freed a little at a time: to give much memory back takes long, and clients would wait for it.

use std::time::Duration;

use keyval_engine::keyspace::{Amount, Keyspace, Remains};
use keyval_types::Instant;

/// Between two turns of freeing.
const BETWEEN: Duration = Duration::from_millis(1);

/// In about so many turns all keys that wait are to be freed, however many they are.
const TURNS: usize = 8_192;

/// How much memory is freed in one turn, large values or small: allocators give it back to the system all at once a moment later, and clients wait for that.
pub(super) const A_TURN: usize = 1 << 20;

/// What is to be freed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Garbage {
    remains: Vec<Remains>,
    /// When it is this store's turn to free some.
    due: Option<Instant>,
}

impl Garbage {
    pub(super) fn add_keyspace(&mut self, keyspace: Keyspace) {
        if keyspace.record_count() > 0 {
            self.remains.push(keyspace.into());
        }
    }

    /// How much memory is still to be freed.
    pub fn bytes(&self) -> usize {
        self.remains.iter().map(|remains| remains.left().bytes).sum()
    }

    /// Frees so many keys, if it is time for it, and more where very many wait: they must not become ever more.
    pub fn free_some(&mut self, now: Instant, count: usize) {
        if self.remains.is_empty() || self.due.is_some_and(|due| now < due) {
            return;
        }
        let keys = self.remains.iter().map(|remains| remains.left().keys).sum::<usize>();
        let mut most = Amount { keys: count.max(keys / TURNS), bytes: A_TURN.max(self.bytes() / TURNS) };
        while let Some(remains) = self.remains.last_mut().filter(|_| most.is_any()) {
            most = remains.free(most);
            self.remains.pop_if(|remains| remains.left().keys == 0);
        }
        self.due = (!self.remains.is_empty()).then(|| now + BETWEEN);
    }

    /// When some is to be freed.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }
}
