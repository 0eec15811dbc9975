//! Counts what the blocked clients of a node wait for, so that `INFO` need not visit every client.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use keyval_dispatch::ClientTotals;
use keyval_types::Database;

/// Why a client is blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// `CLIENT PAUSE` holds its command.
    Pause,
    /// It is in a blocking command.
    Keys {
        /// From [`key_hash`].
        hashes: Vec<u64>,
        has_timeout: bool,
        /// The command also ends if a key is deleted, as `XREADGROUP` does.
        needs_keys: bool,
    },
}

/// Stands for a key in the counts, which then keep no client's input alive.
pub fn key_hash(database: Database, key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (database, key).hash(&mut hasher);
    hasher.finish()
}

#[derive(Debug, Default)]
pub struct WaitCounts {
    clients: usize,
    with_timeout: usize,
    /// The number of waits, by the hash of their key.
    keys: BTreeMap<u64, usize>,
    needed_keys: BTreeMap<u64, usize>,
}

impl WaitCounts {
    pub fn add(&mut self, wait: &Wait) {
        self.change(wait, 1);
    }

    pub fn remove(&mut self, wait: &Wait) {
        self.change(wait, -1);
    }

    fn change(&mut self, wait: &Wait, step: isize) {
        self.clients = self.clients.saturating_add_signed(step);
        let Wait::Keys { hashes, has_timeout, needs_keys } = wait else { return };
        if *has_timeout {
            self.with_timeout = self.with_timeout.saturating_add_signed(step);
        }
        for hash in hashes {
            change_count(&mut self.keys, *hash, step);
            if *needs_keys {
                change_count(&mut self.needed_keys, *hash, step);
            }
        }
    }

    pub fn clients(&self) -> usize {
        self.clients
    }

    pub fn totals(&self) -> ClientTotals {
        ClientTotals {
            with_timeout: self.with_timeout,
            blocking_keys: self.keys.len(),
            needed_keys: self.needed_keys.len(),
            ..ClientTotals::default()
        }
    }
}

fn change_count(counts: &mut BTreeMap<u64, usize>, hash: u64, step: isize) {
    let count = counts.entry(hash).or_default();
    *count = count.saturating_add_signed(step);
    if *count == 0 {
        counts.remove(&hash);
    }
}
