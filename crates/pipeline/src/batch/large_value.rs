//! Writes a large value to a client in pieces.
//!
//! Copying it into the output at once would stall the worker's other clients, and double its memory for each client that reads it.

use bytes::{Buf, Bytes, BytesMut};
use keyval_messages::client::Reply;
use keyval_resp::{self as resp, Protocol};

/// A longer value is written in chunks of this size.
pub const CHUNK_BYTES: usize = 256 << 10;

/// The unwritten part of a value. Usually empty.
#[derive(Debug, Default)]
pub struct LargeValue {
    rest: Bytes,
    /// The value's full length if it shared its memory with the keyspace when writing began, and otherwise zero.
    shared: usize,
}

impl LargeValue {
    /// Appends a reply, or only the header of a long value. The previous value must be fully written.
    pub fn begin(&mut self, reply: &Reply, protocol: Protocol, output: &mut BytesMut) {
        match reply {
            Reply::Bulk(value) if value.len() > CHUNK_BYTES => {
                resp::encode_length(value.len(), output);
                self.shared = if value.is_unique() { 0 } else { value.len() };
                self.rest = value.clone();
            }
            _ => resp::encode(reply, protocol, output),
        }
    }

    /// Appends the next chunk of the value to `output`.
    pub fn write_chunk(&mut self, output: &mut BytesMut) {
        let length = self.rest.len().min(CHUNK_BYTES);
        resp::encode_piece(&self.rest[..length], length == self.rest.len(), output);
        self.rest.advance(length);
        if self.rest.is_empty() {
            *self = Self::default();
        }
    }

    /// The number of unwritten bytes.
    pub fn left(&self) -> usize {
        self.rest.len()
    }

    /// The memory that this reply alone now keeps alive, because its key was deleted or overwritten after the reply was counted.
    pub fn held(&self) -> usize {
        if self.shared > 0 && self.rest.is_unique() { self.shared } else { 0 }
    }
}
