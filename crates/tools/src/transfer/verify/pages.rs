//! What the readers of all data types share: their interface, the size of a page, and the parsing
//! of replies.

use std::str::FromStr;

use bytes::Bytes;
use keyval_client::{Client, ClientError};
use keyval_messages::client::Reply;

use super::summary::Fingerprint;

/// The size that a reply should have.
pub const PAGE_BYTES: usize = 256 << 10;

const FIRST_PAGE_ELEMENTS: usize = 32;
const MAX_PAGE_ELEMENTS: usize = 1_024;

/// Reads one value with a series of commands, each of which depends on the replies before it.
pub trait ValueReader {
    /// The next command, encoded.
    fn command(&self, key: &[u8]) -> Vec<u8>;

    /// Takes the reply to that command. After [`ReadError::Client`] the reader is unchanged, so
    /// the command can be sent again.
    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError>;
}

/// What a reply has shown.
pub enum Page {
    More,
    Last(Fingerprint),
    /// No element is left of the value.
    Empty,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("a reply is malformed, or the key changed while it was read")]
    Unexpected,
    #[error("{0}")]
    Value(String),
}

/// The number of elements to ask for. It follows their size, so that a reply has about
/// [`PAGE_BYTES`].
#[derive(Clone, Copy)]
pub struct PageSize(pub usize);

impl PageSize {
    pub const FIRST: Self = Self(FIRST_PAGE_ELEMENTS);

    /// The size of the next page, after this one has brought so many bytes.
    pub fn next(self, bytes: usize) -> Self {
        Self((self.0 * PAGE_BYTES / bytes.max(1)).clamp(1, MAX_PAGE_ELEMENTS))
    }

    pub fn argument(self) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }
}

/// The next reply, which must not be an error.
pub fn receive(client: &mut Client) -> Result<Reply, ReadError> {
    match client.receive()? {
        Reply::Error(why) => Err(refusal(&why)),
        reply => Ok(reply),
    }
}

/// Tells the errors of a key that was replaced or deleted from those of the server.
pub fn refusal(why: &str) -> ReadError {
    match ["WRONGTYPE", "NOGROUP", "ERR no such key", "ERR not found"].iter().any(|start| why.starts_with(start)) {
        true => ReadError::Unexpected,
        false => ClientError::Refused(why.to_owned()).into(),
    }
}

pub fn array(reply: Reply) -> Result<Vec<Reply>, ReadError> {
    if let Reply::Array(items) = reply { Ok(items) } else { Err(ReadError::Unexpected) }
}

/// The elements of an array that has exactly `N`.
pub fn tuple<const N: usize>(reply: Reply) -> Result<[Reply; N], ReadError> {
    array(reply)?.try_into().map_err(|_| ReadError::Unexpected)
}

/// A string, or the digits of an integer.
pub fn string(reply: Reply) -> Result<Bytes, ReadError> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes),
        Reply::Simple(text) => Ok(text.into_owned().into()),
        Reply::Integer(number) => Ok(number.to_string().into()),
        _ => Err(ReadError::Unexpected),
    }
}

pub fn strings(reply: Reply) -> Result<Vec<Bytes>, ReadError> {
    array(reply)?.into_iter().map(string).collect()
}

pub fn integer(reply: Reply) -> Result<i64, ReadError> {
    if let Reply::Integer(number) = reply { Ok(number) } else { Err(ReadError::Unexpected) }
}

pub fn parse<T: FromStr>(text: &[u8]) -> Result<T, ReadError> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(ReadError::Unexpected)
}

/// Looks up a string or an integer in a list of alternating names and values.
pub fn field(pairs: &[Reply], name: &str) -> Result<Bytes, ReadError> {
    let is_named = |reply: &Reply| string(reply.clone()).is_ok_and(|found| found == name);
    let pair = pairs.as_chunks::<2>().0.iter().find(|[found, _]| is_named(found));
    pair.map_or(Err(ReadError::Unexpected), |[_, value]| string(value.clone()))
}

pub fn total_bytes(strings: &[Bytes]) -> usize {
    strings.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_fewer_elements_the_larger_they_are() {
        let next = |element_bytes: usize| PageSize::FIRST.next(FIRST_PAGE_ELEMENTS * element_bytes).0;
        assert_eq!([0, 10, 1 << 10, 100 << 20].map(next), [MAX_PAGE_ELEMENTS, MAX_PAGE_ELEMENTS, 256, 1]);
    }
}
