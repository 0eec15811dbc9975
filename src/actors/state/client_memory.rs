//! What all clients of a node together have it hold for them, and who is cut off when that is too much (`client.memory_limit`).
//!
//! Each connection has bounds of its own, but ten thousand that stay within them would take any memory. Those go who hold the most: so
//! clients with short commands and replies never do, and as few as may be of the others. Another client has to be told, and holds what it has until
//! it hears; so the one that asks for too much goes itself, at once, unless another holds twice as much.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What a client holds is counted in whole steps of so many bytes: most never have to say anything.
pub const STEP: usize = 16 << 10;

/// For all threads.
#[derive(Debug, Default)]
pub struct Buffers(Mutex<Held>);

#[derive(Debug, Default)]
struct Held {
    /// Bytes by the ids of those clients that hold any.
    each: BTreeMap<u64, usize>,
    all: usize,
    /// Those that have to go, and are not gone yet. They count no more, or others would go for them.
    evicted: BTreeSet<u64>,
}

impl Buffers {
    /// A client holds so many bytes now. Gives the id of who has to go for that. One is enough: it holds no less than was added.
    pub fn hold(&self, client: u64, bytes: usize, limit: usize) -> Option<u64> {
        let mut held = self.lock();
        if held.evicted.contains(&client) {
            return Some(client);
        }
        held.set(client, bytes);
        if held.all <= limit {
            return None;
        }
        let (&largest, &most) = held.each.iter().max_by_key(|(_, bytes)| **bytes)?;
        let goes = if most / 2 >= bytes { largest } else { client };
        held.set(goes, 0);
        held.evicted.insert(goes);
        Some(goes)
    }

    /// A client is gone.
    pub fn forget(&self, client: u64) {
        let mut held = self.lock();
        held.set(client, 0);
        held.evicted.remove(&client);
    }

    /// What all hold, in bytes.
    pub fn bytes(&self) -> usize {
        self.lock().all
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Held {
    fn set(&mut self, client: u64, bytes: usize) {
        let before = if bytes == 0 { self.each.remove(&client) } else { self.each.insert(client, bytes) };
        self.all = self.all - before.unwrap_or(0) + bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_holds_the_most_goes_and_no_more_than_have_to() {
        let buffers = Buffers::default();
        for (client, bytes) in [(1, 10), (2, 60), (3, 20), (3, 30)] {
            assert_eq!(buffers.hold(client, bytes, 100), None);
        }
        assert_eq!(buffers.hold(4, 31, 100), Some(4), "it asks for about as much as anybody has");
        assert_eq!(buffers.hold(5, 5, 100), Some(2), "not the one that came last");
        assert_eq!(buffers.hold(3, 80, 100), None);
        assert_eq!(buffers.hold(2, 20, 100), Some(2), "it has not heard of it yet, and nobody else goes for that");
        assert_eq!(buffers.bytes(), 95);
        [2, 3, 4].into_iter().for_each(|client| buffers.forget(client));
        assert_eq!(buffers.hold(1, 0, 100), None);
        assert_eq!((buffers.bytes(), buffers.lock().evicted.len()), (5, 0));
    }
}
