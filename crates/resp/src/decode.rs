//! Decodes replies, for keyval's own clients and for tests.

use std::mem;

use bytes::{Buf, Bytes, BytesMut};

use super::parser::integer;
use super::{Limits, ProtocolError};
use keyval_messages::client::Reply;

/// The deepest nesting of a reply.
const MAX_DEPTH: usize = 32;

/// Takes one reply, in either protocol, out of `input`. None while it is not complete.
///
/// # Errors
/// If the input is not a valid reply, or is larger than [`Limits::CLIENT`] allows.
pub fn decode(input: &mut BytesMut) -> Result<Option<Reply>, ProtocolError> {
    Decoder::default().decode(input)
}

/// Decodes a reply that arrives in many reads, and reads each of its elements once.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The bytes at the start of the input that are decoded.
    used: usize,
    /// The aggregates that lack items, the outermost first.
    open: Vec<Aggregate>,
}

#[derive(Debug)]
struct Aggregate {
    kind: u8,
    length: usize,
    items: Vec<Reply>,
}

enum Element {
    Whole(Reply),
    Header(Aggregate),
}

impl Decoder {
    /// Like [`decode`], but goes on where the last call stopped. Until a reply is returned, the input may only grow at its end.
    ///
    /// # Errors
    /// As [`decode`].
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Reply>, ProtocolError> {
        loop {
            let reply = match self.open.pop_if(|aggregate| aggregate.items.len() == aggregate.length) {
                Some(aggregate) => aggregate.into_reply(),
                None if self.open.len() == MAX_DEPTH => return Err(ProtocolError::Depth),
                None => {
                    let mut reader = Reader { input, at: self.used };
                    let Some(element) = reader.element()? else { return Ok(None) };
                    self.used = reader.at;
                    match element {
                        Element::Whole(reply) => reply,
                        Element::Header(aggregate) => {
                            self.open.push(aggregate);
                            continue;
                        }
                    }
                }
            };
            let Some(aggregate) = self.open.last_mut() else {
                input.advance(mem::take(&mut self.used));
                return Ok(Some(reply));
            };
            aggregate.items.push(reply);
        }
    }
}

impl Aggregate {
    fn new(kind: u8, count: i64) -> Result<Self, ProtocolError> {
        let count = usize::try_from(count).map_err(|_| ProtocolError::Reply)?;
        let length = if kind == b'%' { count.saturating_mul(2) } else { count };
        Ok(Self { kind, length, items: Vec::new() })
    }

    fn into_reply(self) -> Reply {
        match self.kind {
            b'~' => Reply::Set(self.items),
            b'%' => Reply::Map(pairs(self.items)),
            _ => Reply::Array(self.items),
        }
    }
}

struct Reader<'a> {
    input: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn element(&mut self) -> Result<Option<Element>, ProtocolError> {
        let Some((kind, line)) = self.line()? else { return Ok(None) };
        Ok(Some(Element::Whole(match kind {
            b'+' => Reply::Simple(text(line).into()),
            b'-' => Reply::Error(text(line).into()),
            b':' => Reply::Integer(number(line)?),
            b'_' => Reply::Null,
            b'#' => Reply::Boolean(line == b"t"),
            b',' => Reply::Double(text(line).parse().map_err(|_| ProtocolError::Reply)?),
            b'$' | b'*' if line == b"-1" => Reply::Null,
            b'$' => match self.bytes(number(line)?)? {
                Some(bytes) => Reply::Bulk(Bytes::copy_from_slice(bytes)),
                None => return Ok(None),
            },
            b'=' => match self.bytes(number(line)?)? {
                Some(bytes) => Reply::Verbatim(text(bytes.get(4..).ok_or(ProtocolError::Reply)?)),
                None => return Ok(None),
            },
            b'*' | b'~' | b'>' | b'%' => return Ok(Some(Element::Header(Aggregate::new(kind, number(line)?)?))),
            _ => return Err(ProtocolError::Reply),
        })))
    }

    fn line(&mut self) -> Result<Option<(u8, &'a [u8])>, ProtocolError> {
        let rest = &self.input[self.at..];
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let [kind, line @ .., b'\r'] = &rest[..end] else { return Err(ProtocolError::Reply) };
        self.at += end + 1;
        Ok(Some((*kind, line)))
    }

    fn bytes(&mut self, length: i64) -> Result<Option<&'a [u8]>, ProtocolError> {
        let length = usize::try_from(length).map_err(|_| ProtocolError::Reply)?;
        if length > Limits::CLIENT.word {
            return Err(ProtocolError::Length);
        }
        let Some(bytes) = self.input.get(self.at..self.at + length + 2) else { return Ok(None) };
        self.at += length + 2;
        bytes.strip_suffix(b"\r\n").map(Some).ok_or(ProtocolError::Reply)
    }
}

fn number(line: &[u8]) -> Result<i64, ProtocolError> {
    integer(line).ok_or(ProtocolError::Reply)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn pairs(items: Vec<Reply>) -> Vec<(Reply, Reply)> {
    let mut items = items.into_iter();
    let mut pairs = Vec::new();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        pairs.push((key, value));
    }
    pairs
}
