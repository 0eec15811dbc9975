//! The keys that the tracking clients of a node have read since each key last changed.
//!
//! The entries of a client that has stopped tracking stay until their keys change or are evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

/// The limit on the table, counted as the keys plus [`ITEM_BYTES`] for each client of a key.
pub(super) const MAX_BYTES: usize = 256 << 20;
const ITEM_BYTES: usize = 192;

/// A lowered limit evicts this many keys at a time, because the whole node waits for the broker meanwhile.
pub(super) const EVICTIONS_PER_STEP: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct ReadKeys {
    readers: BTreeMap<Bytes, BTreeSet<u64>>,
    key_bytes: usize,
    items: usize,
    /// The limit on the number of keys that is in effect.
    max_keys: Option<usize>,
}

impl ReadKeys {
    pub fn keys(&self) -> usize {
        self.readers.len()
    }

    pub fn items(&self) -> usize {
        self.items
    }

    pub fn clear(&mut self) {
        *self = Self { max_keys: self.max_keys, ..Self::default() };
    }

    /// Moves the limit on the number of keys toward `wanted`, by one step of evictions at most. Returns whether it has arrived.
    pub fn approach_limit(&mut self, wanted: Option<usize>) -> bool {
        self.max_keys = wanted.map(|wanted| wanted.max(self.keys().saturating_sub(EVICTIONS_PER_STEP)));
        self.max_keys == wanted
    }

    pub fn insert(&mut self, key: &[u8], client: u64) {
        if let Some(readers) = self.readers.get_mut(key) {
            self.items += usize::from(readers.insert(client));
            return;
        }
        self.readers.insert(Bytes::copy_from_slice(key), BTreeSet::from([client]));
        self.key_bytes += key.len();
        self.items += 1;
    }

    /// Removes a key and returns its readers.
    pub fn remove(&mut self, key: &[u8]) -> BTreeSet<u64> {
        let Some(readers) = self.readers.remove(key) else { return BTreeSet::new() };
        self.key_bytes -= key.len();
        self.items -= readers.len();
        readers
    }

    /// The key to evict if the table is too large: the next in key order after the one just read, which spreads the evictions.
    pub fn victim_after(&self, newest: &[u8]) -> Option<Bytes> {
        if self.key_bytes + self.items * ITEM_BYTES <= MAX_BYTES && self.max_keys.is_none_or(|max| self.keys() <= max) {
            return None;
        }
        let later = self.readers.range::<[u8], _>((Bound::Excluded(newest), Bound::Unbounded));
        later.chain(&self.readers).next().map(|(key, _)| key.clone())
    }
}
