//! Writes the reply of a command: straight into the client's output buffer, or as a [`Reply`] value.
//!
//! A value is needed when the reply has to wait for replication, crosses to another node, or holds a large value that is shared
//! with the keyspace instead of copied. Handlers do not know which form is in use.

use bytes::BytesMut;
use keyval_messages::client::Reply;

use crate::keyspace::Entry;
use crate::resp::{self, Protocol};

/// An array is not encoded in place beyond this size of the output buffer, which bounds the memory that a slow client can occupy.
const MAX_BUFFER_BYTES: usize = 512 << 10;

/// Receives exactly one reply, which may be an array of further replies.
#[derive(Debug)]
pub struct ReplyWriter<'a> {
    /// None when the reply is built as a value.
    output: Option<Output<'a>>,
    /// The complete reply, when it is built as a value.
    value: Option<Reply>,
    /// The arrays of that value that are not complete, outermost first, each with its final length.
    open_arrays: Vec<(Vec<Reply>, usize)>,
}

#[derive(Debug)]
struct Output<'a> {
    buffer: &'a mut BytesMut,
    protocol: Protocol,
    /// Where this reply begins in the buffer.
    start: usize,
    max_copied: usize,
    in_array: bool,
    omits_header: bool,
    overflowed: bool,
}

impl<'a> ReplyWriter<'a> {
    /// Builds the reply as a value.
    #[inline]
    pub fn building() -> Self {
        Self { output: None, value: None, open_arrays: Vec::new() }
    }

    /// Appends the reply to `buffer`. Errors, and a string of more than `max_copied` bytes, are built as values instead.
    #[inline]
    pub fn encoding(buffer: &'a mut BytesMut, protocol: Protocol, max_copied: usize) -> Self {
        let start = buffer.len();
        let output =
            Output { buffer, protocol, start, max_copied, in_array: false, omits_header: false, overflowed: false };
        Self { output: Some(output), value: None, open_arrays: Vec::new() }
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
        self.open_arrays.clear();
    }

    /// Whether an array was too large to encode in place. The reply is incomplete then, and must not be sent.
    #[inline]
    pub fn overflowed(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.overflowed)
    }

    /// Takes the reply, if it was built as a value.
    #[inline]
    pub fn take_value(&mut self) -> Option<Reply> {
        debug_assert!(self.open_arrays.is_empty(), "an array reply has fewer elements than it announced");
        self.value.take()
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        match &mut self.output {
            Some(output) => output.buffer.extend_from_slice(b"+OK\r\n"),
            None => self.push(Reply::ok()),
        }
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        match &mut self.output {
            Some(output) => resp::encode_integer(number, output.buffer),
            None => self.push(Reply::Integer(number)),
        }
    }

    /// Null.
    #[inline]
    pub fn null(&mut self) {
        self.reply(Reply::Null);
    }

    /// A bulk string.
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.bulk_or(bytes, || bytes.to_vec().into());
    }

    /// The key of an entry, as a bulk string.
    pub fn key(&mut self, entry: Entry<'_>) {
        self.bulk_or(entry.key(), || entry.to_key());
    }

    /// The value of an entry as a bulk string, or null for a missing key.
    #[inline(always)]
    pub fn value(&mut self, entry: Option<Entry<'_>>) {
        match entry {
            Some(entry) => self.bulk_or(entry.data(), || entry.to_data()),
            None => self.null(),
        }
    }

    /// Begins an array. Exactly `length` replies must follow.
    pub fn array(&mut self, length: usize) {
        match &mut self.output {
            Some(output) => {
                if output.in_array || !output.omits_header {
                    resp::encode_array(length, output.buffer);
                }
                output.in_array = true;
            }
            None if length == 0 => self.push(Reply::Array(Vec::new())),
            None => self.open_arrays.push((Vec::with_capacity(length), length)),
        }
    }

    /// Any short reply.
    #[inline]
    pub fn reply(&mut self, reply: Reply) {
        match &mut self.output {
            Some(output) => resp::encode(&reply, output.protocol, output.buffer),
            None => self.push(reply),
        }
    }

    /// Replaces everything written so far with `reply`, as a value.
    #[cold]
    pub fn replace(&mut self, reply: Reply) {
        self.restart_as_value();
        self.value = Some(reply);
    }

    #[inline(always)]
    fn bulk_or(&mut self, bytes: &[u8], to_owned: impl FnOnce() -> bytes::Bytes) {
        match &mut self.output {
            None => self.push(Reply::Bulk(to_owned())),
            Some(output) if output.in_array && output.buffer.len() + bytes.len() > MAX_BUFFER_BYTES => {
                output.overflowed = true;
            }
            Some(output) if !output.in_array && bytes.len() > output.max_copied => {
                self.replace(Reply::Bulk(to_owned()));
            }
            Some(output) => resp::encode_bytes(Some(bytes), output.protocol, output.buffer),
        }
    }

    /// Adds a reply to the value, and closes the arrays that it completes.
    fn push(&mut self, mut reply: Reply) {
        while let Some((elements, length)) = self.open_arrays.last_mut() {
            elements.push(reply);
            if elements.len() < *length {
                return;
            }
            reply = Reply::Array(std::mem::take(elements));
            self.open_arrays.pop();
        }
        debug_assert!(self.value.is_none(), "a command wrote two replies");
        self.value = Some(reply);
    }
}
