//! Memory that many short-lived texts share, one behind the other.
//!
//! None of them asks the allocator, nor is given back to it by another thread. When the last one of a piece has gone, the piece is used again:
//! what the allocator is given back goes to the system within moments, and each page of it would have to be asked for anew.

use bytes::BytesMut;

/// A pool keeps no larger piece: what one very long text took is not kept for others.
const MOST: usize = 3 << 20;

/// A text begins where a sixteenth of a piece is left at least, so that few have to move while they are written.
const LEFT: usize = 16;

/// Memory for texts. It takes none before the first.
#[derive(Clone, Debug)]
pub struct Pool {
    /// What is left of the newest piece.
    free: BytesMut,
    /// The usual size of a piece, in bytes.
    piece: usize,
}

impl Pool {
    /// With pieces of so many bytes, where nobody asks for more.
    pub fn new(piece: usize) -> Self {
        Self { free: BytesMut::new(), piece }
    }

    /// About so many bytes will be written next.
    pub fn make_room(&mut self, bytes: usize) {
        if !self.free.try_reclaim(bytes.min(MOST)) {
            self.free = BytesMut::with_capacity((bytes + bytes / 2).max(self.piece).min(MOST));
        }
    }

    /// What somebody writes into an empty buffer, however much that is.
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
