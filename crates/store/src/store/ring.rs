//! Hands the writes of a store to its ring, a file that the store's driver owns.

use keyval_types::Now;

use super::Store;
use crate::chain::Context;

impl Store {
    /// Whether the driver must call [`Store::write_ring`], at the latest after it has performed the effects of a step.
    #[inline]
    pub fn has_ring_writes(&self) -> bool {
        self.shared.resources.archive.ring.has_writes()
    }

    /// Whether [`Store::write_ring`] should precede the next step, because no other replica has to get the writes first.
    #[inline]
    pub fn awaits_ring(&self) -> bool {
        self.shared.resources.archive.ring.is_awaited()
    }

    /// Passes the writes since the last call to `write`, which stores the bytes at an offset of the ring and tells whether it
    /// could. `salt` is the ring's secret. Returns whether the store needs a step.
    #[inline]
    pub fn write_ring(&mut self, now: Now, salt: u64, write: impl FnOnce(u64, &[u8]) -> bool) -> bool {
        let capacity = self.limits.ring_bytes;
        let queue = &mut self.shared.resources.archive;
        let first = self.touched.len();
        let is_written = queue.ring.write((salt, self.config.incarnation), capacity, &mut self.touched, write);
        let needs_flush = queue.ring.needs_flush(capacity);
        if needs_flush {
            queue.flush_now(now.instant);
        }
        let mut ctx = Context { now, shared: &mut self.shared, effects: &mut Vec::new(), expected: 1 };
        for index in (first..self.touched.len()).rev() {
            let replica = self.replicas.shard_mut(self.touched[index]);
            if !replica.is_some_and(|replica| replica.replication.on_frame_written(is_written, &mut ctx)) {
                self.touched.swap_remove(index);
            }
        }
        needs_flush || self.touched.len() > first
    }
}
