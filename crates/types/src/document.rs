//! How a search index reads a key. The engine implements this, so that neither crate depends on the other.

use std::borrow::Cow;

use bytes::Bytes;

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyType {
    /// `ON HASH`.
    #[default]
    Hash,
    /// `ON JSON`.
    Json,
}

/// The value of a hash field, or one match of a JSONPath.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldValue<'a> {
    /// The bytes of a hash field, or a JSON string without its quotes and escapes.
    Text(Cow<'a, [u8]>),
    /// A JSON number.
    Number(f64),
    /// A JSON boolean.
    Boolean(bool),
    /// A JSON `null`.
    Null,
    /// A JSON array. Only two levels of arrays are read, so deeper ones may be left empty.
    Array(Vec<FieldValue<'a>>),
    /// A JSON object. Its members are read by their own paths.
    Object,
}

/// A stored hash or JSON value. The server offers an index only keys of the type that it is `ON`.
pub trait Document {
    /// The value of a hash field, or the matches of a JSONPath in order. A missing or expired
    /// field and an invalid path have none.
    fn values(&self, identifier: &[u8]) -> Vec<FieldValue<'_>>;

    /// The compact JSON text of each match of a path; `$` asks for the whole document. Only JSON
    /// documents are asked.
    fn json(&self, _path: &[u8]) -> Vec<Bytes> {
        Vec::new()
    }

    /// All fields and their values. Only hashes are asked.
    fn fields(&self) -> Vec<(Bytes, Bytes)> {
        Vec::new()
    }

    /// The first instant at which the key no longer exists, on the clock of the queries' `now`.
    fn expires_at(&self) -> Option<u64> {
        None
    }

    /// The first instant at which one of the current fields of a hash no longer exists.
    fn next_field_expiry(&self) -> Option<u64> {
        None
    }
}
