//! Divides `client.memory_limit` among the clients' buffers, the queries and the running commands of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Queries up to this size may use a further eighth of the limit, so that large ones cannot shut them out.
const SMALL_BYTES: usize = 1 << 20;

/// The memory that a node has for its clients' work, besides its data.
///
/// Work that would grow too far fails. It never takes all of the limit, because a client whose
/// buffers exceed the rest is disconnected.
#[derive(Debug)]
pub struct Budget {
    limit: AtomicUsize,
    /// Memory that the node's data does not need at present. Only running commands may use it.
    spare: AtomicUsize,
    client_buffers: AtomicUsize,
    queries: AtomicUsize,
    commands: AtomicUsize,
}

/// The part of a [`Budget`] that a search query or a cursor holds. Dropping it frees the part.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

/// A command or a query cannot have the memory that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Self::MESSAGE)]
pub struct OutOfMemory;

impl OutOfMemory {
    /// The client's error.
    pub const MESSAGE: &str = "OOM the node's commands and client buffers would exceed client.memory_limit; \
        nothing was applied, work on less data at a time or try again later";
}

/// Without a limit.
impl Default for Budget {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl Budget {
    /// `limit` is in bytes.
    pub fn new(limit: usize) -> Self {
        Self { limit: limit.into(), spare: 0.into(), client_buffers: 0.into(), queries: 0.into(), commands: 0.into() }
    }

    /// Changes the limit. Reservations beyond a lower one stay.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Relaxed);
    }

    /// Lets the running commands use this many bytes beyond the limit.
    pub fn set_spare(&self, bytes: usize) {
        self.spare.store(bytes, Relaxed);
    }

    /// Records the bytes of all clients' buffers.
    pub fn set_client_buffers(&self, bytes: usize) {
        self.client_buffers.store(bytes, Relaxed);
    }

    /// The bytes of all [`Reservation`]s.
    pub fn query_bytes(&self) -> usize {
        self.queries.load(Relaxed)
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// The size of the largest reply that a session can take without disconnecting a client.
    pub(crate) fn reply_room(&self) -> usize {
        (self.limit() / 8 * 7).saturating_sub(self.client_buffers.load(Relaxed) + self.query_bytes())
    }

    /// What all running commands may hold together. Clients that do not read cannot take all of it.
    pub(crate) fn command_room(&self) -> usize {
        self.reply_room().max(self.limit() / 4).saturating_add(self.spare.load(Relaxed))
    }

    pub(crate) fn take_for_command(&self, bytes: usize) -> Result<(), OutOfMemory> {
        take(&self.commands, bytes, self.command_room())
    }

    pub(crate) fn return_from_command(&self, bytes: usize) {
        self.commands.fetch_sub(bytes, Relaxed);
    }
}

fn take(held: &AtomicUsize, bytes: usize, room: usize) -> Result<(), OutOfMemory> {
    let add = |held: usize| held.checked_add(bytes).filter(|total| *total <= room);
    held.fetch_update(Relaxed, Relaxed, add).map(drop).map_err(|_| OutOfMemory)
}

impl Reservation {
    /// An empty reservation.
    pub fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: budget.clone(), bytes: 0 }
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
        let Budget { spare, client_buffers, queries, commands, .. } = &*self.budget;
        if bytes <= self.bytes {
            queries.fetch_sub(self.bytes - bytes, Relaxed);
        } else {
            let used = client_buffers.load(Relaxed) + commands.load(Relaxed).saturating_sub(spare.load(Relaxed));
            take(queries, bytes - self.bytes, (self.budget.limit() / 8 * eighths).saturating_sub(used))?;
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.queries.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_queries_leave_room_for_small_ones_and_for_clients() {
        let budget = Arc::new(Budget::new(16 * MIB));
        budget.set_client_buffers(2 * MIB);
        let [mut large, mut cursor, mut small] = [(); 3].map(|()| Reservation::new(&budget));
        assert_eq!(large.resize(10 * MIB), Ok(()));
        assert_eq!(large.resize(10 * MIB + 1), Err(OutOfMemory));
        assert_eq!(cursor.resize_lasting(1), Err(OutOfMemory));
        assert_eq!(small.resize(MIB), Ok(()));
        assert_eq!(budget.query_bytes(), 11 * MIB);
        drop(large);
        assert_eq!(small.resize(0), Ok(()));
        assert_eq!(budget.query_bytes(), 0);
    }

    #[test]
    fn commands_share_the_spare_memory_and_what_the_buffers_leave_but_at_least_a_quarter() {
        let budget = Budget::new(16 * MIB);
        budget.set_spare(6 * MIB);
        assert_eq!([15, 6, 5].map(|size| budget.take_for_command(size * MIB).is_ok()), [true, false, true]);
        budget.return_from_command(20 * MIB);
        budget.set_client_buffers(16 * MIB);
        assert_eq!([budget.command_room(), budget.reply_room()], [10 * MIB, 0]);
    }
}
