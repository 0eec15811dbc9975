//! How records map to the rows of `keyval_keys`.
//!
//! A string with a short key is a *plain* row: the id of its copy, the key and the value. Format 2 has no other rows.
//! Format 3 adds *extended* rows, which have the negated id, so that a reader of format 2 never meets them. Their `key`
//! column is a tag, followed by the key or by its SHA-256 hash if the key is too long for the index:
//!
//! | Tag | Followed by | `value` |
//! |---|---|---|
//! | `c` | key | a collection |
//! | `e` | element key | an element |
//! | `S`, `C` | hash of a key | a string, a collection |
//! | `E` | hash of an element key | an element |
//! | `K`, `L` | hash of a key, of an element key | the key itself |
//! | `4` | nothing | nothing: the copy has rows of format 4 |
//!
//! A long key has a row of its own, because a key and a value of 512 MiB each would not fit in one message.
//! The extended row with an empty `key` is the marker that `schema` describes.

use std::collections::HashMap;

use bytes::Bytes;
use keyval_messages::chain::{Change, RecordKind, Value};
use sha2::{Digest, Sha256};
use twox_hash::XxHash3_64;

use crate::archive::latest::{NetEffect, RecordKey};

/// A key of this length always fits in an index entry, which has at most 2,704 bytes.
const MAX_SHORT_KEY: usize = 2048;

/// A key longer than `MAX_SHORT_KEY` fits the index if it compresses well, but one longer than this never does.
const MAX_COMPRESSED_KEY: usize = 1 << 20;

const FORMAT_NOTICE: &[u8] = b"4";

/// Stands for "no expiry" in a checksum.
pub const NO_EXPIRY: i64 = 0x5A5A_5A5A_5A5A_5A5A;

/// Mixed into the checksum of extended (format 3) rows, so that it differs from that of an ordinary row with the same columns.
const EXTENDED: i64 = 0x3333_3333_3333_3333;

/// What the `value` column of an extended (format 3) row holds: a record's value, or a key too long for the index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Value(RecordKind),
    Key,
}

struct Tag {
    byte: u8,
    is_element: bool,
    is_hashed: bool,
    content: Content,
}

const TAGS: [Tag; 7] = [
    Tag { byte: b'c', is_element: false, is_hashed: false, content: Content::Value(RecordKind::Collection) },
    Tag { byte: b'e', is_element: true, is_hashed: false, content: Content::Value(RecordKind::Element) },
    Tag { byte: b'S', is_element: false, is_hashed: true, content: Content::Value(RecordKind::String) },
    Tag { byte: b'C', is_element: false, is_hashed: true, content: Content::Value(RecordKind::Collection) },
    Tag { byte: b'E', is_element: true, is_hashed: true, content: Content::Value(RecordKind::Element) },
    Tag { byte: b'K', is_element: false, is_hashed: true, content: Content::Key },
    Tag { byte: b'L', is_element: true, is_hashed: true, content: Content::Key },
];

/// A row of `keyval_keys`, without its checksum. `copy` is negative in an extended (format 3) row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub copy: i64,
    pub key: Bytes,
    pub value: Bytes,
    pub expires: Option<i64>,
}

impl Row {
    pub fn new(copy: i64, key: Bytes, value: &Value) -> Self {
        Self { copy, key, value: value.data.clone(), expires: value.expires_ms.map(u64::cast_signed) }
    }

    /// The row that makes the releases up to 0.6.0 refuse a copy, because they do not know its tag.
    pub fn format_notice(copy: i64) -> Self {
        Self::without_value(-copy, Bytes::from_static(FORMAT_NOTICE), None)
    }

    fn without_value(copy: i64, key: Bytes, expires_ms: Option<u64>) -> Self {
        Self::new(copy, key, &Value { data: Bytes::new(), expires_ms })
    }

    /// The row's checksum. The expiry is mixed in by XOR, so that the server can update both without reading the value.
    pub fn checksum(&self) -> i64 {
        let hash = XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(&self.key), &self.value).cast_signed();
        hash ^ self.expires.unwrap_or(NO_EXPIRY) ^ if self.copy < 0 { EXTENDED } else { 0 }
    }
}

/// Whether this key fits the index only if PostgreSQL compresses it well enough, which only an attempt can show.
pub fn may_fit_index(key: &[u8]) -> bool {
    (MAX_SHORT_KEY + 1..=MAX_COMPRESSED_KEY).contains(&key.len())
}

/// A copy that is being written, and the kinds of rows that it may already have.
#[derive(Clone, Copy)]
pub struct Destination {
    pub copy: i64,
    pub has_plain_rows: bool,
    pub has_extended_rows: bool,
}

/// The rows to write, to delete, and to give a new expiry. Only those in `puts` carry a value.
#[derive(Default)]
pub struct RowChanges {
    pub puts: Vec<Row>,
    pub deletes: Vec<Row>,
    pub expiries: Vec<Row>,
}

impl RowChanges {
    pub fn len(&self) -> usize {
        self.puts.len() + self.deletes.len() + self.expiries.len()
    }

    /// Adds the effect on one record. A put deletes the rows in which the record may have been stored before.
    pub fn add(&mut self, to: Destination, key: &RecordKey, effect: &NetEffect) {
        self.add_plain(to, key, effect);
        self.add_extended(to, key, effect);
    }

    fn add_plain(&mut self, to: Destination, key: &RecordKey, effect: &NetEffect) {
        let RecordKey { bytes: key, is_element: false } = key else { return };
        match effect {
            NetEffect::Value(RecordKind::String, value) if key.len() <= MAX_SHORT_KEY => {
                self.puts.push(Row::new(to.copy, key.clone(), value));
            }
            _ if !to.has_plain_rows || key.len() > MAX_COMPRESSED_KEY => {}
            NetEffect::Expiry(expiry) => self.expiries.push(Row::without_value(to.copy, key.clone(), *expiry)),
            NetEffect::Value(..) | NetEffect::Deleted => {
                self.deletes.push(Row::without_value(to.copy, key.clone(), None))
            }
        }
    }

    pub fn add_extended(&mut self, to: Destination, key: &RecordKey, effect: &NetEffect) {
        let hash = (key.bytes.len() > MAX_SHORT_KEY).then(|| Sha256::digest(&key.bytes));
        for tag in TAGS.iter().filter(|tag| tag.is_element == key.is_element && tag.is_hashed == hash.is_some()) {
            let row_key = || Bytes::from([&[tag.byte], hash.as_deref().unwrap_or(&key.bytes)].concat());
            match (effect, tag.content) {
                (NetEffect::Value(kind, value), Content::Value(held)) if *kind == held => {
                    self.puts.push(Row::new(-to.copy, row_key(), value));
                }
                (NetEffect::Value(..), Content::Key) => {
                    self.puts.push(Row { copy: -to.copy, key: row_key(), value: key.bytes.clone(), expires: None });
                }
                _ if !to.has_extended_rows => {}
                (NetEffect::Expiry(_), Content::Key) => {}
                (NetEffect::Expiry(expiry), _) => self.expiries.push(Row::without_value(-to.copy, row_key(), *expiry)),
                (NetEffect::Value(..) | NetEffect::Deleted, _) => {
                    self.deletes.push(Row::without_value(-to.copy, row_key(), None))
                }
            }
        }
    }
}

/// Turns the rows of one copy, in any order, into records.
#[derive(Default)]
pub struct Decoder {
    /// A long key is stored in two rows, its name and its value. This holds the first row until the second arrives, by key hash
    /// and whether it is an element.
    unpaired: HashMap<(Bytes, bool), (Content, Value)>,
}

impl Decoder {
    /// Returns the record that this row completes, or what is wrong with the row.
    pub fn decode(&mut self, row: Row, checksum: i64) -> Result<Option<Change>, &'static str> {
        if row.checksum() != checksum {
            return Err("a key does not match its checksum");
        }
        let value = Value { data: row.value, expires_ms: row.expires.map(i64::cast_unsigned) };
        if row.copy > 0 {
            return Ok(Some(Change::Put(row.key, value)));
        }
        if row.key == FORMAT_NOTICE {
            return Ok(None);
        }
        let tag = TAGS.iter().find(|tag| row.key.first() == Some(&tag.byte)).ok_or("a row has an unknown tag")?;
        let name = (row.key.slice(1..), tag.is_element);
        if let (Content::Value(kind), false) = (tag.content, tag.is_hashed) {
            return Ok(Some(Change::put(kind, name.0, value)));
        }
        match (self.unpaired.remove(&name), (tag.content, value)) {
            (None, half) => {
                self.unpaired.insert(name, half);
                Ok(None)
            }
            (Some((Content::Key, key)), (Content::Value(kind), value))
            | (Some((Content::Value(kind), value)), (Content::Key, key)) => {
                Ok(Some(Change::put(kind, key.data, value)))
            }
            _ => Err("a long key has two values"),
        }
    }

    pub fn finish(self) -> Result<(), &'static str> {
        if self.unpaired.is_empty() { Ok(()) } else { Err("one of the two rows of a long key is missing") }
    }
}
