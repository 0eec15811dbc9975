//! A bump allocator for short-lived byte buffers.
//!
//! Buffers are carved from a shared block, so most need neither an allocation nor a deallocation on another thread. A block is reused once
//! all its buffers are dropped. Freeing it instead would soon return its pages to the system, and each would have to be faulted in again.

use bytes::BytesMut;

/// The largest block that a pool keeps, so that one very large buffer does not pin its memory.
const MOST: usize = 3 << 20;

/// A buffer starts only where at least this fraction (1/16) of a block is free, so that few have to be moved as they grow.
const LEFT: usize = 16;

/// A pool of byte buffers. It allocates nothing until the first is requested.
#[derive(Clone, Debug)]
pub struct Pool {
    /// The unused part of the current block.
    free: BytesMut,
    /// The usual size of a block, in bytes.
    piece: usize,
}

impl Pool {
    /// Creates a pool with this usual block size in bytes. [`Pool::make_room`] can ask for a larger block.
    pub fn new(piece: usize) -> Self {
        Self { free: BytesMut::new(), piece }
    }

    /// Reserves space for about this many bytes.
    pub fn make_room(&mut self, bytes: usize) {
        if !self.free.try_reclaim(bytes.min(MOST)) {
            self.free = BytesMut::with_capacity((bytes + bytes / 2).max(self.piece).min(MOST));
        }
    }

    /// Passes an empty buffer to `write`, and returns what it wrote. The buffer grows as needed.
    pub fn text(&mut self, write: impl FnOnce(&mut BytesMut)) -> BytesMut {
        self.make_room(self.piece / LEFT);
        write(&mut self.free);
        if self.free.capacity() <= MOST { self.free.split() } else { std::mem::take(&mut self.free) }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    #[test]
    fn texts_that_come_and_go_take_no_memory_and_those_that_stay_are_left_alone() {
        let mut pool = Pool::new(1 << 10);
        let kept: Vec<_> = (0..100).map(|byte| pool.text(|text| text.put_bytes(byte, 50))).collect();
        let mut some = || (0..1_000).for_each(|_| drop(pool.text(|text| text.put_bytes(255, 50))));
        some();
        assert_eq!(allocation_counter::measure(some).count_total, 0);
        assert!(kept.iter().zip(0..).all(|(text, byte)| text[..] == [byte; 50]));
    }

    #[test]
    fn what_a_very_long_text_took_goes_with_it() {
        let mut pool = Pool::new(1 << 10);
        let counted = allocation_counter::measure(|| drop(pool.text(|text| text.put_bytes(7, MOST + 1))));
        assert_eq!(counted.bytes_current, 0);
    }
}
