//! A deadline for each of many keys.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::Instant;

/// The keys with their deadlines, in the order of both.
#[derive(Clone, Debug)]
pub struct Timers<K> {
    by_key: BTreeMap<K, Instant>,
    by_time: BTreeSet<(Instant, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> Timers<K> {
    /// Replaces a key's deadline.
    pub fn set(&mut self, key: K, deadline: Instant) {
        if let Some(earlier) = self.by_key.insert(key, deadline) {
            self.by_time.remove(&(earlier, key));
        }
        self.by_time.insert((deadline, key));
    }

    /// Removes a key's deadline.
    pub fn cancel(&mut self, key: K) {
        if let Some(deadline) = self.by_key.remove(&key) {
            self.by_time.remove(&(deadline, key));
        }
    }

    /// The earliest deadline.
    pub fn deadline(&self) -> Option<Instant> {
        self.by_time.first().map(|(deadline, _)| *deadline)
    }

    /// The earliest deadline with its key, if it has passed. It stays until it is set or cancelled.
    pub fn first_due(&self, now: Instant) -> Option<(Instant, K)> {
        self.by_time.first().copied().filter(|(deadline, _)| *deadline <= now)
    }
}
