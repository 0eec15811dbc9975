//! Writes the reply of a command: straight into the client's output buffer, or as a [`Reply`] value.
//!
//! A value is needed when the reply has to wait for replication, crosses to another node, or holds a large value that is shared
//! with the keyspace instead of copied. Handlers do not know which form is in use.

use bytes::BytesMut;
use keyval_messages::chain::DataRef;
use keyval_messages::client::Reply;
use keyval_messages::response::{Rejection, Response};

use super::reply_builder::{Aggregate, ReplyBuilder};
use crate::keyspace::Entry;
use keyval_meter as meter;
use keyval_resp::{self as resp, Protocol};

/// An aggregate is not encoded in place beyond this size of the output buffer, which bounds the memory that a slow client can occupy.
const MAX_BUFFER_BYTES: usize = 512 << 10;

/// A compressed value up to this size is decompressed for each reply. Keeping a copy for the next one
/// would add a third to that work.
const MAX_TRANSIENT_BYTES: usize = 2 << 10;

/// Receives exactly one reply, which may be an aggregate of further replies.
#[derive(Debug)]
pub struct ReplyWriter<'a> {
    /// None when the reply is built as a value.
    output: Option<Output<'a>>,
    /// The complete reply, when it is built as a value.
    value: Option<Reply>,
    /// Present while that value is an aggregate that is not complete.
    builder: Option<Box<ReplyBuilder>>,
    /// Present if `value` is the error of this rejection.
    rejection: Option<Rejection>,
}

#[derive(Debug)]
struct Output<'a> {
    buffer: &'a mut BytesMut,
    protocol: Protocol,
    /// Where this reply begins in the buffer.
    start: usize,
    max_copied: usize,
    in_aggregate: bool,
    omits_header: bool,
    overflowed: bool,
}

impl Output<'_> {
    /// Whether about `bytes` more may be encoded. Once an aggregate has overflowed, nothing more is.
    #[inline(always)]
    fn has_room(&mut self, bytes: usize) -> bool {
        if self.in_aggregate && (self.overflowed || self.buffer.len() + bytes > MAX_BUFFER_BYTES) {
            self.overflowed = true;
            return false;
        }
        true
    }

    fn begin(&mut self, kind: Aggregate, length: usize) {
        let (marker, length) = match (kind, self.protocol) {
            (Aggregate::Set, Protocol::Resp3) => (b'~', length),
            (Aggregate::Map | Aggregate::NestedMap, Protocol::Resp3) => (b'%', length),
            (Aggregate::Map | Aggregate::Pairs, Protocol::Resp2) => (b'*', length.saturating_mul(2)),
            _ => (b'*', length),
        };
        if self.has_room(0) && (self.in_aggregate || !self.omits_header) {
            resp::encode_header(marker, length, self.buffer);
        }
        self.in_aggregate = true;
    }
}

impl<'a> ReplyWriter<'a> {
    /// Builds the reply as a value.
    #[inline]
    pub fn building() -> Self {
        Self { output: None, value: None, builder: None, rejection: None }
    }

    /// Appends the reply to `buffer`. Errors, and a string of more than `max_copied` bytes, are built as values instead.
    #[inline]
    pub fn encoding(buffer: &'a mut BytesMut, protocol: Protocol, max_copied: usize) -> Self {
        let start = buffer.len();
        let output =
            Output { buffer, protocol, start, max_copied, in_aggregate: false, omits_header: false, overflowed: false };
        Self { output: Some(output), value: None, builder: None, rejection: None }
    }

    /// Appends only the elements of an array reply, so that several replies can be joined into one array.
    pub fn encoding_elements(buffer: &'a mut BytesMut, protocol: Protocol) -> Self {
        let mut writer = Self::encoding(buffer, protocol, usize::MAX);
        writer.output.iter_mut().for_each(|output| output.omits_header = true);
        writer
    }

    /// Discards everything written so far. Whatever is written next is built as a value.
    #[inline]
    pub fn restart_as_value(&mut self) {
        if let Some(output) = self.output.take() {
            output.buffer.truncate(output.start);
        }
        self.value = None;
        self.builder = None;
        self.rejection = None;
    }

    /// Whether an aggregate was too large to encode in place. The reply is incomplete then, and must not be sent.
    #[inline]
    pub fn overflowed(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.overflowed)
    }

    /// Takes the reply, if it was built as a value.
    #[inline]
    pub fn take_value(&mut self) -> Option<Reply> {
        debug_assert!(self.builder.is_none(), "an aggregate reply has fewer elements than it announced");
        self.value.take()
    }

    /// Whether the reply is a value that may contain strings.
    #[inline]
    pub(super) fn has_strings(&self) -> bool {
        !matches!(self.value, None | Some(Reply::Simple(_) | Reply::Integer(_)))
    }

    /// The memory that the reply takes on the client's node, if it was built as a value.
    #[inline]
    pub(super) fn value_weight(&self) -> usize {
        self.value.as_ref().map_or(0, weight)
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        match &mut self.output {
            Some(output) => {
                if output.has_room(0) {
                    output.buffer.extend_from_slice(b"+OK\r\n");
                }
            }
            None => self.push(Reply::ok()),
        }
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        match &mut self.output {
            Some(output) => {
                if output.has_room(0) {
                    resp::encode_integer(number, output.buffer);
                }
            }
            None => self.push(Reply::Integer(number)),
        }
    }

    /// A length or a number of elements, as an integer.
    #[inline]
    pub fn count(&mut self, count: usize) {
        self.integer(count as i64);
    }

    /// A double. RESP2 has it as a bulk string.
    pub fn double(&mut self, number: f64) {
        match self.output {
            Some(_) => self.encode_double(resp::format_double(number).as_bytes()),
            None => self.push(Reply::Double(number)),
        }
    }

    /// A double with exactly these digits. RESP2 has it as a bulk string.
    pub fn decimal(&mut self, digits: &str) {
        match self.output {
            Some(_) => self.encode_double(digits.as_bytes()),
            None => self.push(Reply::Decimal(digits.into())),
        }
    }

    /// A simple string.
    pub fn simple(&mut self, text: &'static str) {
        self.reply(Reply::Simple(text.into()));
    }

    /// The null that stands for a missing array.
    pub fn null_array(&mut self) {
        self.reply(Reply::NullArray);
    }

    /// Null.
    #[inline]
    pub fn null(&mut self) {
        self.reply(Reply::Null);
    }

    /// A bulk string.
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.bulk_or(bytes, || meter::reserve(bytes.len()).map_or(bytes::Bytes::new(), |()| bytes.to_vec().into()));
    }

    /// Stored bytes as a bulk string. A large value is shared instead of copied.
    #[inline]
    pub fn data(&mut self, data: DataRef<'_>) {
        self.bulk_or(data.slice(), || data.to_bytes());
    }

    /// The key of an entry, as a bulk string.
    pub fn key(&mut self, entry: Entry<'_>) {
        self.bulk_or(entry.key(), || entry.to_key());
    }

    /// The value of an entry as a bulk string, or null for a missing key.
    #[inline(always)]
    pub fn value(&mut self, entry: Option<Entry<'_>>) {
        match entry {
            Some(entry) if entry.is_compressed() => self.compressed_value(entry),
            Some(entry) => self.bulk_or(entry.data(), || entry.to_data()),
            None => self.null(),
        }
    }

    #[inline(never)]
    fn compressed_value(&mut self, entry: Entry<'_>) {
        // `ReplyBuilder` recognises a repeated value by its address, and temporary buffers reuse
        // addresses. So only a reply that is encoded in place may use one.
        if self.output.is_some() && entry.data_len() <= MAX_TRANSIENT_BYTES {
            entry.with_plain(|plain| self.bulk(plain.data()));
        } else if meter::is_exceeded() {
            self.null();
        } else {
            self.bulk_or(entry.data(), || entry.to_data());
        }
    }

    /// Begins an array. Exactly `length` replies must follow.
    pub fn array(&mut self, length: usize) {
        self.begin(Aggregate::Array, length);
    }

    /// Begins a set, which RESP2 has as an array. Exactly `length` replies must follow.
    pub fn set(&mut self, length: usize) {
        self.begin(Aggregate::Set, length);
    }

    /// Begins a map, which RESP2 has as a flat array. Exactly `2 * length` replies must follow.
    pub fn map(&mut self, length: usize) {
        self.begin(Aggregate::Map, length);
    }

    /// Begins an array of pairs, which RESP2 flattens. [`Self::pair`] and two replies must follow, `length` times.
    pub fn pairs(&mut self, length: usize) {
        self.begin(Aggregate::Pairs, length);
    }

    /// Begins one of the [`Self::pairs`].
    pub fn pair(&mut self) {
        self.nest_in(Protocol::Resp3);
    }

    /// Begins a map that RESP2 has as an array of pairs. [`Self::nested_entry`] and two replies must follow, `length` times.
    pub fn nested_map(&mut self, length: usize) {
        self.begin(Aggregate::NestedMap, length);
    }

    /// Begins an entry of a [`Self::nested_map`].
    pub fn nested_entry(&mut self) {
        self.nest_in(Protocol::Resp2);
    }

    /// Any short reply.
    #[inline]
    pub fn reply(&mut self, reply: Reply) {
        match &mut self.output {
            Some(output) => {
                if output.has_room(0) {
                    resp::encode(&reply, output.protocol, output.buffer);
                }
            }
            None => self.push(reply),
        }
    }

    /// Replaces everything written so far with `reply`, as a value.
    #[cold]
    pub fn replace(&mut self, reply: Reply) {
        self.restart_as_value();
        self.value = Some(reply);
    }

    /// Like [`ReplyWriter::replace`]. A rejection becomes its error, unless it is taken with [`ReplyWriter::take_response`].
    #[inline]
    pub fn respond(&mut self, response: Response) {
        self.restart_as_value();
        self.rejection = response.rejection();
        self.value = Some(response.into_reply());
    }

    /// Like [`ReplyWriter::take_value`], but tells a rejection from an error.
    #[inline]
    pub fn take_response(&mut self) -> Option<Response> {
        let value = self.take_value()?;
        Some(self.rejection.take().map_or(Response::Reply(value), Response::Rejected))
    }

    fn begin(&mut self, kind: Aggregate, length: usize) {
        if let Some(output) = &mut self.output {
            output.begin(kind, length);
        } else if let Some(complete) = self.builder.get_or_insert_default().begin(kind, length) {
            self.finish(complete);
        }
    }

    /// Encodes the header of a pair, if the client's protocol is `protocol`.
    fn nest_in(&mut self, protocol: Protocol) {
        if let Some(output) = self.output.as_mut().filter(|output| output.protocol == protocol) {
            output.begin(Aggregate::Array, 2);
        }
    }

    fn encode_double(&mut self, text: &[u8]) {
        if let Some(output) = &mut self.output
            && output.has_room(text.len())
        {
            resp::encode_double(text, output.protocol, output.buffer);
        }
    }

    #[inline(always)]
    fn bulk_or(&mut self, bytes: &[u8], to_owned: impl FnOnce() -> bytes::Bytes) {
        match &mut self.output {
            None => {
                let shared = self.builder.as_mut().and_then(|builder| builder.share(bytes));
                self.push(Reply::Bulk(shared.unwrap_or_else(to_owned)));
            }
            Some(output) if !output.in_aggregate && bytes.len() > output.max_copied => {
                self.replace(Reply::Bulk(to_owned()));
            }
            Some(output) => {
                if output.has_room(bytes.len()) {
                    resp::encode_bytes(Some(bytes), output.protocol, output.buffer);
                }
            }
        }
    }

    /// Adds a reply to the value.
    fn push(&mut self, reply: Reply) {
        let complete = match &mut self.builder {
            Some(builder) => builder.push(reply),
            None => Some(reply),
        };
        if let Some(complete) = complete {
            self.finish(complete);
        }
    }

    fn finish(&mut self, reply: Reply) {
        debug_assert!(self.value.is_none() || meter::has_failed(), "a command wrote two replies");
        self.builder = None;
        self.value = Some(reply);
    }
}

/// The memory that a reply takes where it shares nothing with a keyspace.
#[inline]
pub(super) fn weight(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => size_of::<Reply>() + bytes.len(),
        Reply::Array(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) | Reply::NestedMap(_) => total_weight(reply),
        _ => size_of::<Reply>(),
    }
}

fn total_weight(aggregate: &Reply) -> usize {
    let elements: usize = match aggregate {
        Reply::Array(all) | Reply::Set(all) => all.iter().map(weight).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => {
            pairs.iter().map(|(key, value)| weight(key) + weight(value)).sum()
        }
        _ => 0,
    };
    size_of::<Reply>() + elements
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_every_kind(reply: &mut ReplyWriter<'_>) {
        reply.nested_map(2);
        reply.nested_entry();
        reply.simple("first");
        reply.pairs(2);
        for score in [1e21, -0.5] {
            reply.pair();
            reply.bulk(&[b'x'; 200]);
            reply.double(score);
        }
        reply.nested_entry();
        reply.map(0);
        reply.map(1);
        reply.decimal("1.500");
        reply.set(3);
        reply.null_array();
        reply.count(12);
        reply.array(0);
    }

    #[test]
    fn a_built_reply_encodes_to_the_same_bytes_as_one_encoded_in_place() {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let (mut buffer, mut building) = (BytesMut::new(), ReplyWriter::building());
            write_every_kind(&mut ReplyWriter::encoding(&mut buffer, protocol, 16));
            write_every_kind(&mut building);
            assert_eq!(resp::encode_flat(&building.take_value().expect("a complete reply"), protocol), buffer);
        }
    }

    #[test]
    fn an_aggregate_of_any_elements_overflows_instead_of_growing_the_buffer() {
        let elements: [fn(&mut ReplyWriter<'_>); 5] =
            [|r| r.integer(1), |r| r.null(), |r| r.double(1.0), |r| r.array(0), |r| r.bulk(b"")];
        for element in elements {
            let mut buffer = BytesMut::new();
            let mut reply = ReplyWriter::encoding(&mut buffer, Protocol::Resp3, 16);
            reply.set(MAX_BUFFER_BYTES / 2);
            (0..MAX_BUFFER_BYTES / 2).for_each(|_| element(&mut reply));
            assert!(reply.overflowed());
            assert!(buffer.len() < MAX_BUFFER_BYTES + 32);
        }
    }
}
