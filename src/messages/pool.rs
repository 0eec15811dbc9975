//! A bump allocator for short-lived byte buffers.
//!
//! Buffers are carved from a shared block, so most need neither an allocation nor a deallocation on another thread. A block is
//! reused once all its buffers are dropped. Freeing it instead would soon return its pages to the system, and each would have to
//! be faulted in again.

use bytes::BytesMut;

/// The largest block that a pool keeps, so that one very large buffer does not pin its memory.
const MAX_BLOCK_BYTES: usize = 3 << 20;

/// A new buffer is carved from a block only if 1/16 of the block size is still free, so that few buffers outgrow it and must be copied.
const MIN_FREE_FRACTION: usize = 16;

/// A pool of byte buffers. It allocates nothing until the first is requested.
#[derive(Clone, Debug)]
pub struct Pool {
    /// The unused part of the current block.
    free: BytesMut,
    /// The usual size of a block, in bytes.
    block_size: usize,
}

impl Pool {
    /// Creates a pool with this usual block size in bytes. [`Pool::reserve`] can ask for a larger block.
    pub fn new(block_size: usize) -> Self {
        Self { free: BytesMut::new(), block_size }
    }

    /// Reserves space for about this many bytes.
    pub fn reserve(&mut self, bytes: usize) {
        if !self.free.try_reclaim(bytes.min(MAX_BLOCK_BYTES)) {
            self.free = BytesMut::with_capacity((bytes + bytes / 2).max(self.block_size).min(MAX_BLOCK_BYTES));
        }
    }

    /// Passes an empty buffer to `write`, and returns what it wrote. The buffer grows as needed.
    pub fn write_buffer(&mut self, write: impl FnOnce(&mut BytesMut)) -> BytesMut {
        self.reserve(self.block_size / MIN_FREE_FRACTION);
        write(&mut self.free);
        if self.free.capacity() <= MAX_BLOCK_BYTES { self.free.split() } else { std::mem::take(&mut self.free) }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    #[test]
    fn short_lived_buffers_do_not_allocate_and_live_ones_are_not_overwritten() {
        let mut pool = Pool::new(1 << 10);
        let kept: Vec<_> = (0..100).map(|byte| pool.write_buffer(|buffer| buffer.put_bytes(byte, 50))).collect();
        let mut some = || (0..1_000).for_each(|_| drop(pool.write_buffer(|buffer| buffer.put_bytes(255, 50))));
        some();
        assert_eq!(allocation_counter::measure(some).count_total, 0);
        assert!(kept.iter().zip(0..).all(|(buffer, byte)| buffer[..] == [byte; 50]));
    }

    #[test]
    fn an_oversized_buffer_frees_its_memory_when_dropped() {
        let mut pool = Pool::new(1 << 10);
        let counted =
            allocation_counter::measure(|| drop(pool.write_buffer(|buffer| buffer.put_bytes(7, MAX_BLOCK_BYTES + 1))));
        assert_eq!(counted.bytes_current, 0);
    }
}
