//! Counts what the queries and cursors of a node hold, toward `client.memory_limit`.
//!
//! A query that would grow too far fails. It never takes all of the limit, because a client whose buffers exceed the rest is
//! disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Holders up to this size may use a further eighth of the limit, so that large queries and cursors cannot shut out ordinary ones.
const SMALL_BYTES: usize = 1 << 20;

/// The memory of all queries of a node, on its heads and for its clients.
#[derive(Debug)]
pub struct QueryMemory {
    limit: AtomicUsize,
    held: AtomicUsize,
    client_buffers: AtomicUsize,
}

/// One holder's part of a [`QueryMemory`]. Dropping it frees the part.
#[derive(Debug)]
pub struct Reservation {
    memory: Arc<QueryMemory>,
    bytes: usize,
}

/// A query cannot have the memory that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfMemory;

impl OutOfMemory {
    /// The client's error.
    pub const MESSAGE: &str = "OOM the node's queries, cursors and client buffers would exceed client.memory_limit; \
        ask for fewer rows or fields, or try again later";
}

/// Without a limit.
impl Default for QueryMemory {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl QueryMemory {
    /// `limit` is for the queries and the clients' buffers together.
    pub fn new(limit: usize) -> Self {
        Self { limit: AtomicUsize::new(limit), held: AtomicUsize::new(0), client_buffers: AtomicUsize::new(0) }
    }

    /// Changes the limit. Reservations beyond a lower one stay.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// The bytes of all reservations.
    pub fn bytes(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Records the bytes of all clients' buffers.
    pub fn set_client_buffers(&self, bytes: usize) {
        self.client_buffers.store(bytes, Ordering::Relaxed);
    }
}

impl Reservation {
    /// An empty reservation.
    pub fn new(memory: &Arc<QueryMemory>) -> Self {
        Self { memory: memory.clone(), bytes: 0 }
    }

    /// Records what a running query holds now.
    ///
    /// # Errors
    /// If it has grown too far. The reservation then stays as it was.
    pub fn resize(&mut self, bytes: usize) -> Result<(), OutOfMemory> {
        self.resize_within(bytes, if bytes <= SMALL_BYTES { 7 } else { 6 })
    }

    /// Like [`Reservation::resize`], for a cursor, which may stay for minutes.
    ///
    /// # Errors
    /// If it has grown too far.
    pub fn resize_lasting(&mut self, bytes: usize) -> Result<(), OutOfMemory> {
        self.resize_within(bytes, 6)
    }

    fn resize_within(&mut self, bytes: usize, eighths: usize) -> Result<(), OutOfMemory> {
        let QueryMemory { limit, held, client_buffers } = &*self.memory;
        if bytes <= self.bytes {
            held.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        } else {
            let growth = bytes - self.bytes;
            let room =
                (limit.load(Ordering::Relaxed) / 8 * eighths).saturating_sub(client_buffers.load(Ordering::Relaxed));
            if held.fetch_add(growth, Ordering::Relaxed) + growth > room {
                held.fetch_sub(growth, Ordering::Relaxed);
                return Err(OutOfMemory);
            }
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_queries_leave_room_for_small_ones_and_for_clients() {
        const MIB: usize = 1 << 20;
        let memory = Arc::new(QueryMemory::new(16 * MIB));
        memory.set_client_buffers(2 * MIB);
        let [mut large, mut cursor, mut small] = [(); 3].map(|()| Reservation::new(&memory));
        assert_eq!(large.resize(10 * MIB), Ok(()));
        assert_eq!(large.resize(10 * MIB + 1), Err(OutOfMemory));
        assert_eq!(cursor.resize_lasting(1), Err(OutOfMemory));
        assert_eq!(small.resize(MIB), Ok(()));
        assert_eq!(memory.bytes(), 11 * MIB);
        drop(large);
        assert_eq!(small.resize(0), Ok(()));
        assert_eq!(memory.bytes(), 0);
    }
}
