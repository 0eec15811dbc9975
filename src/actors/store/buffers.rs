//! The I/O buffers that a worker lends to its sessions, so that idle connections need none.

use std::cell::{Cell, RefCell};

use bytes::BytesMut;

/// The sessions of one run of the worker's loop each need an output buffer, so several are kept.
const MAX_SPARE_OUTPUTS: usize = 64;

/// At most one larger output buffer is kept.
const MAX_SMALL_BYTES: usize = 4 << 10;

#[derive(Default)]
pub struct Buffers {
    input: Cell<BytesMut>,
    small_outputs: RefCell<Vec<BytesMut>>,
    large_output: Cell<BytesMut>,
}

impl Buffers {
    /// An empty buffer for at least `room` bytes of a client's input.
    #[inline]
    pub fn lend_input(&self, room: usize) -> BytesMut {
        emptied(self.input.take(), room)
    }

    #[inline]
    pub fn return_input(&self, buffer: BytesMut) {
        self.input.set(buffer);
    }

    /// An empty buffer for at least `room` bytes of replies.
    #[inline]
    pub fn lend_output(&self, room: usize) -> BytesMut {
        let small = if room <= MAX_SMALL_BYTES { self.small_outputs.borrow_mut().pop() } else { None };
        emptied(small.unwrap_or_else(|| self.large_output.take()), room)
    }

    #[inline]
    pub fn return_output(&self, buffer: BytesMut) {
        let mut small = self.small_outputs.borrow_mut();
        if buffer.capacity() > MAX_SMALL_BYTES {
            self.large_output.set(buffer);
        } else if small.len() < MAX_SPARE_OUTPUTS {
            small.push(buffer);
        }
    }
}

#[inline]
fn emptied(mut buffer: BytesMut, room: usize) -> BytesMut {
    buffer.clear();
    buffer.reserve(room);
    buffer
}
