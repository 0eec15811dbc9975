//! Writes a large value to a client in pieces.
//!
//! Copying it into the output at once would stall the worker's other clients, and double its memory for each client that reads it.

use bytes::{Buf, Bytes, BytesMut};

use keyval_engine::resp::{self, Protocol};
use keyval_messages::client::Reply;

/// A value of more bytes is written in pieces of so many.
pub const PIECE: usize = 256 << 10;

/// What is not written yet of a value. Mostly nothing.
#[derive(Debug, Default)]
pub struct LargeValue {
    rest: Bytes,
    /// How long all of it is, if it shared its memory with its key when it was begun.
    shared: usize,
}

impl LargeValue {
    /// Appends a reply, or the beginning of a long value. Nothing is left of the one before.
    pub fn begin(&mut self, reply: &Reply, protocol: Protocol, output: &mut BytesMut) {
        match reply {
            Reply::Bulk(value) if value.len() > PIECE => {
                resp::encode_length(value.len(), output);
                self.shared = if value.is_unique() { 0 } else { value.len() };
                self.rest = value.clone();
            }
            _ => resp::encode(reply, protocol, output),
        }
    }

    /// Appends the next piece.
    pub fn go_on(&mut self, output: &mut BytesMut) {
        let length = self.rest.len().min(PIECE);
        resp::encode_piece(&self.rest[..length], length == self.rest.len(), output);
        self.rest.advance(length);
        if self.rest.is_empty() {
            *self = Self::default();
        }
    }

    /// How many bytes are not written.
    pub fn left(&self) -> usize {
        self.rest.len()
    }

    /// Bytes that its reply was not counted for, and that nothing else keeps in memory by now: its key is gone, or has another value.
    pub fn held(&self) -> usize {
        if self.shared > 0 && self.rest.is_unique() { self.shared } else { 0 }
    }
}
