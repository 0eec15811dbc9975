//! Tracks the buffer memory of all clients, and picks one to disconnect above `client.memory_limit`.
//!
//! Per-connection limits are not enough, because ten thousand connections within them could use any amount of memory.
//! The largest users are evicted, so clients with short commands and replies are safe. Evicting another client frees its memory only
//! once its session gets the message, so the client that crosses the limit is evicted itself unless another uses twice as much.
//! Commands and search queries count toward the same limit, but fail before they reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use keyval_meter::Budget;

use crate::actors::runtime::sync::lock;

/// Usage is counted in whole steps of this size, so most clients never report any.
pub const STEP: usize = 16 << 10;

#[derive(Debug, Default)]
pub struct ClientMemory {
    usage: Mutex<Usage>,
    pub budget: Arc<Budget>,
}

#[derive(Debug, Default)]
struct Usage {
    /// Bytes by client id, without the clients at zero.
    by_client: BTreeMap<u64, usize>,
    total: usize,
    /// Clients that were picked for eviction but have not disconnected yet. Their memory no longer counts, so that it does not cause
    /// further evictions.
    evicted: BTreeSet<u64>,
}

impl ClientMemory {
    pub fn new(limit: usize) -> Self {
        Self { usage: Mutex::default(), budget: Arc::new(Budget::new(limit)) }
    }

    /// Sets a client's memory use, and returns the client to evict if the total exceeds `limit`. One eviction is enough, because the
    /// victim uses at least as much as this call added.
    pub fn hold(&self, client: u64, bytes: usize, limit: usize) -> Option<u64> {
        let mut usage = self.lock();
        if usage.evicted.contains(&client) {
            return Some(client);
        }
        self.set(&mut usage, client, bytes);
        if usage.total + self.budget.query_bytes() <= limit {
            return None;
        }
        let (&largest, &largest_bytes) = usage.by_client.iter().max_by_key(|(_, bytes)| **bytes)?;
        let victim = if largest_bytes / 2 >= bytes { largest } else { client };
        self.set(&mut usage, victim, 0);
        usage.evicted.insert(victim);
        Some(victim)
    }

    pub fn forget(&self, client: u64) {
        let mut usage = self.lock();
        self.set(&mut usage, client, 0);
        usage.evicted.remove(&client);
    }

    /// The bytes of the buffers and of the queries.
    pub fn bytes(&self) -> usize {
        self.lock().total + self.budget.query_bytes()
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        lock(&self.usage)
    }

    fn set(&self, usage: &mut Usage, client: u64, bytes: usize) {
        let before = if bytes == 0 { usage.by_client.remove(&client) } else { usage.by_client.insert(client, bytes) };
        usage.total = usage.total - before.unwrap_or(0) + bytes;
        self.budget.set_client_buffers(usage.total);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_client_is_evicted_and_no_more_than_necessary() {
        let memory = ClientMemory::default();
        for (client, bytes) in [(1, 10), (2, 60), (3, 20), (3, 30)] {
            assert_eq!(memory.hold(client, bytes, 100), None);
        }
        assert_eq!(memory.hold(4, 31, 100), Some(4), "no other client uses twice as much");
        assert_eq!(memory.hold(5, 5, 100), Some(2), "the largest client, not the latest");
        assert_eq!(memory.hold(3, 80, 100), None);
        assert_eq!(memory.hold(2, 20, 100), Some(2), "an evicted client causes no further eviction");
        assert_eq!(memory.bytes(), 95);
        [2, 3, 4].into_iter().for_each(|client| memory.forget(client));
        assert_eq!(memory.hold(1, 0, 100), None);
        assert_eq!((memory.bytes(), memory.lock().evicted.len()), (5, 0));
    }
}
