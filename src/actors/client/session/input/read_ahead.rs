//! Buffers the input of a client that is not reading its replies.
//!
//! Many clients write a whole pipeline before they read the first reply. If the session stopped reading too, each side would wait for the
//! other. The input is kept raw and executed when the client reads again, because commands take less memory than their replies.

use std::collections::VecDeque;

use bytes::{Buf, BytesMut};

/// The buffer grows in chunks of this size, so that growing never copies it.
const CHUNK_BYTES: usize = 64 << 10;

/// Input that was read but not parsed, oldest first. Usually empty.
#[derive(Debug, Default)]
pub struct ReadAhead {
    chunks: VecDeque<BytesMut>,
    /// How many of the bytes were buffered before the last mark.
    marked: usize,
}

impl ReadAhead {
    /// Whether no input is buffered.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The allocated memory, in bytes.
    pub fn held(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES
    }

    /// Marks the end of the bytes that are buffered now. No `take` goes beyond it.
    pub fn mark(&mut self) {
        self.marked = self.chunks.iter().map(BytesMut::len).sum();
    }

    /// Whether the next bytes were buffered before the last mark.
    pub fn is_before_mark(&self) -> bool {
        self.marked > 0
    }

    /// Appends bytes from the socket to the end of the buffer.
    pub fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match self.chunks.back_mut().filter(|piece| piece.len() < piece.capacity()) {
                Some(piece) => {
                    let (fitting, rest) = bytes.split_at(bytes.len().min(piece.capacity() - piece.len()));
                    piece.extend_from_slice(fitting);
                    bytes = rest;
                }
                None => self.chunks.push_back(BytesMut::with_capacity(CHUNK_BYTES)),
            }
        }
    }

    /// Moves the oldest bytes into the spare capacity of `buffer`, at least one. Returns their number, or `None` if empty.
    pub fn take(&mut self, buffer: &mut BytesMut) -> Option<usize> {
        let piece = self.chunks.front_mut()?;
        let count = piece.len().min((buffer.capacity() - buffer.len()).max(1));
        let count = if self.marked > 0 { count.min(self.marked) } else { count };
        self.marked = self.marked.saturating_sub(count);
        buffer.extend_from_slice(&piece[..count]);
        piece.advance(count);
        self.chunks.pop_front_if(|piece| piece.is_empty());
        if self.chunks.is_empty() {
            *self = Self::default();
        }
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_are_taken_in_the_order_they_were_put(turns in vec((0..2 * CHUNK_BYTES, 0..2 * CHUNK_BYTES), 1..6)) {
            let all: Vec<u8> = (0..turns.iter().map(|(put, _)| put).sum()).map(|at: usize| (at % 251) as u8).collect();
            let (mut read_ahead, mut put, mut taken) = (ReadAhead::default(), 0, Vec::new());
            let mut take = |read_ahead: &mut ReadAhead, room: usize| {
                let mut buffer = BytesMut::with_capacity(room);
                let count = read_ahead.take(&mut buffer);
                assert!(count != Some(0) && count.unwrap_or(0) == buffer.len() && buffer.len() <= room.max(1));
                taken.extend_from_slice(&buffer);
                taken.len()
            };
            for (more, room) in turns {
                read_ahead.put(&all[put..put + more]);
                put += more;
                let kept = put - take(&mut read_ahead, room);
                prop_assert!((kept..kept + 2 * CHUNK_BYTES).contains(&read_ahead.held()) && read_ahead.is_empty() == (kept == 0));
            }
            while take(&mut read_ahead, CHUNK_BYTES) < all.len() {}
            prop_assert!(taken == all && read_ahead.held() == 0);
        }
    }
}
