//! The buffers that a worker lends to its pipelines, so that an idle connection holds none and a busy one allocates none.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::bundle::{Answer, Cost};
use crate::resending::DirectWrites;
use crate::round::Round;

/// A worker keeps at most this many unused buffers of each kind, and this many bytes of them.
const MAX_BUFFERS: usize = 1024;
const MAX_BYTES: usize = 2 << 20;

/// The commands of consecutive bundles are carved from blocks of at least this size.
const BLOCK_BYTES: usize = 8 << 10;

/// Unused buffers of one kind, each with its size.
#[derive(Debug)]
pub(crate) struct Shelf<T> {
    buffers: Vec<(T, usize)>,
    bytes: usize,
}

impl<T> Default for Shelf<T> {
    fn default() -> Self {
        Self { buffers: Vec::new(), bytes: 0 }
    }
}

impl<T> Shelf<T> {
    #[inline]
    pub fn take(&mut self) -> Option<T> {
        let (buffer, bytes) = self.buffers.pop()?;
        self.bytes -= bytes;
        Some(buffer)
    }

    /// Keeps an emptied buffer that holds this many bytes of memory, if there is room.
    #[inline]
    pub fn put(&mut self, buffer: T, bytes: usize) {
        if self.buffers.len() < MAX_BUFFERS && self.bytes + bytes <= MAX_BYTES {
            self.bytes += bytes;
            self.buffers.push((buffer, bytes));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Spares {
    pub direct_writes: Shelf<Box<DirectWrites>>,
    pub rounds: Shelf<Box<Round>>,
    /// The answers and the encoded replies of a bundle.
    pub replies: Shelf<(VecDeque<(Answer, Cost)>, BytesMut)>,
    /// The unused ends of the blocks with the commands of bundles.
    blocks: Shelf<BytesMut>,
}

impl Spares {
    /// An empty buffer with this much room, from which [`Spares::carve`] takes what was written.
    #[inline]
    pub fn block(&mut self, room: usize) -> BytesMut {
        let mut block = self.blocks.take().unwrap_or_default();
        if block.try_reclaim(room) { block } else { BytesMut::with_capacity(room.max(BLOCK_BYTES)) }
    }

    #[inline]
    pub fn carve(&mut self, mut block: BytesMut) -> Bytes {
        let bytes = block.capacity();
        let written = block.split().freeze();
        self.blocks.put(block, bytes.max(BLOCK_BYTES));
        written
    }
}
