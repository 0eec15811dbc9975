//! Encodes a reply bit by bit, as fast as the client reads it.
//!
//! Encoding a large value or aggregate at once would stall the worker's other clients, and copy the values that it shares with the keyspace.

use std::vec::IntoIter;

use bytes::{Buf, Bytes, BytesMut};
use keyval_messages::client::Reply;
use keyval_resp::encode_aggregate_header;
use keyval_resp::{self as resp, Protocol};

/// A longer value is written in chunks of this size.
pub const CHUNK_BYTES: usize = 256 << 10;

/// The part of a reply that is not encoded yet. Usually nothing.
#[derive(Debug, Default)]
pub struct LargeReply {
    protocol: Protocol,
    /// The unwritten part of the string that is being encoded.
    value: Bytes,
    /// That string's full length if it shared its memory with the keyspace when writing began, and otherwise zero.
    shared: usize,
    /// The remaining elements of each array, set or map that is being encoded, outermost first.
    open: Vec<Elements>,
    /// The approximate size in bytes of the elements in `open`.
    weight: usize,
}

#[derive(Debug)]
enum Elements {
    Single(IntoIter<Reply>),
    Pairs {
        rest: IntoIter<(Reply, Reply)>,
        /// The second element of the current pair, once the first has been returned.
        second: Option<Reply>,
        /// Whether each pair is encoded as a two-element array, rather than flattened into the outer aggregate.
        is_nested: bool,
    },
}

impl Elements {
    /// The next element. Appends the header of a nested pair to `output`.
    fn next(&mut self, output: &mut BytesMut) -> Option<Reply> {
        match self {
            Self::Single(rest) => rest.next(),
            Self::Pairs { rest, second, is_nested } => second.take().or_else(|| {
                let pair = rest.next()?;
                if *is_nested {
                    resp::encode_array(2, output);
                }
                *second = Some(pair.1);
                Some(pair.0)
            }),
        }
    }
}

impl LargeReply {
    /// Appends a short reply, or the start of an aggregate or a long string. The previous reply must be done.
    pub fn begin(&mut self, reply: Reply, protocol: Protocol, output: &mut BytesMut) {
        (self.protocol, self.weight) = (protocol, reply.bulk_bytes());
        self.begin_element(reply, output);
    }

    fn begin_element(&mut self, reply: Reply, output: &mut BytesMut) {
        if reply.is_by_protocol() {
            let chosen = reply.in_protocol(self.protocol == Protocol::Resp3).clone();
            self.weight -= reply.bulk_bytes() - chosen.bulk_bytes();
            return self.begin_element(chosen, output);
        }
        let is_nested = encode_aggregate_header(&reply, self.protocol, output);
        match reply {
            Reply::Array(elements) | Reply::Set(elements) => self.open.push(Elements::Single(elements.into_iter())),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => {
                self.open.push(Elements::Pairs { rest: pairs.into_iter(), second: None, is_nested });
            }
            Reply::Bulk(value) if value.len() > CHUNK_BYTES => {
                resp::encode_length(value.len(), output);
                self.weight -= value.len();
                self.shared = if value.is_unique() { 0 } else { value.len() };
                self.value = value;
            }
            scalar => {
                self.weight -= scalar.bulk_bytes();
                resp::encode(&scalar, self.protocol, output);
            }
        }
    }

    fn write_chunk(&mut self, output: &mut BytesMut) {
        let length = self.value.len().min(CHUNK_BYTES);
        resp::encode_piece(&self.value[..length], length == self.value.len(), output);
        self.value.advance(length);
        if self.value.is_empty() {
            self.value = Bytes::new();
            self.shared = 0;
        }
    }

    /// Appends more of the reply, until it is done or `output` has `enough` bytes.
    pub fn continue_until(&mut self, enough: usize, output: &mut BytesMut) {
        while output.len() < enough {
            if !self.value.is_empty() {
                self.write_chunk(output);
                continue;
            }
            match self.open.last_mut().map(|elements| elements.next(output)) {
                Some(Some(element)) => self.begin_element(element, output),
                Some(None) => drop(self.open.pop()),
                None => return,
            }
        }
    }

    /// Whether the whole reply is encoded.
    pub fn is_done(&self) -> bool {
        self.open.is_empty() && self.value.is_empty()
    }

    /// About how many bytes are not encoded.
    pub fn left(&self) -> usize {
        self.weight + self.value.len()
    }

    /// The bytes that only this reply keeps alive, because the key of the value being written was deleted or overwritten.
    pub fn held(&self) -> usize {
        if self.shared > 0 && self.value.is_unique() { self.shared } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_aggregates_are_encoded_in_bounded_steps_to_the_same_bytes() {
        let pairs = |value: Reply| vec![(Reply::text("field"), value); 3];
        let scores = Reply::Pairs(vec![(Reply::text("member"), Reply::Double(1.5)); 50_000]);
        let long = Reply::Map(pairs(Reply::bulk(vec![7; 3 * CHUNK_BYTES])));
        let either = Reply::by_protocol(Reply::text("[1]"), Reply::Array(vec![Reply::Integer(1)]));
        let reply =
            Reply::NestedMap(pairs(Reply::Set(vec![scores, long, Reply::Array(Vec::new()), Reply::NullArray, either])));
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let (mut large, mut output, mut sent) = (LargeReply::default(), BytesMut::new(), Vec::new());
            large.begin(reply.clone(), protocol, &mut output);
            while !large.is_done() {
                large.continue_until(1_000, &mut output);
                assert!(output.len() < CHUNK_BYTES + 2_000, "{}", output.len());
                sent.extend_from_slice(&output.split());
            }
            assert!(sent == resp::encode_flat(&reply, protocol) && large.left() == 0);
        }
    }
}
