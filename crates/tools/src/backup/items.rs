//! Keys as a CBOR sequence (RFC 8742), for other programs.
//!
//! A string is `[key, value, expires_ms]`. A part of a collection is `[key, elements, expires_ms, type, part, parts]`, which release
//! 0.1.0 refuses for its length. A key outside database 0 has that form whatever its type, with the database as a seventh item.
//! A function library is `[source]`, and a search index `["index", [database, arguments, aliases]]`.

use std::io::Read;

use bytes::Bytes;
use keyval_types::Database;
use keyval_wire::codec;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::import::Entry;
use super::scalars::{self, Blob};
use super::value::{EncodedValue, Key, KeyPart, Value};
use crate::transfer::indexes::IndexDefinition;

/// The minimum size of a read. For an incomplete item that is larger, each read doubles the buffer.
const MIN_READ_BYTES: usize = 1 << 20;

/// CBOR's major type for arrays, in the top three bits of an item.
const ARRAY: u8 = 4;

/// The first byte of a function library's item: a CBOR array of length 1.
const LIBRARY: u8 = ARRAY << 5 | 1;

/// The first byte of a search index's item: a CBOR array of length 2. Its first item is [`INDEX_LABEL`].
const INDEX: u8 = ARRAY << 5 | 2;
const INDEX_LABEL: &str = "index";

/// The first byte of a collection's item: a CBOR array of length 6.
const COLLECTION: u8 = ARRAY << 5 | 6;

/// The first byte of the item of a key outside database 0: a CBOR array of length 7.
const WITH_DATABASE: u8 = ARRAY << 5 | 7;

/// Encodes a key, or one part of a large collection, as a CBOR item.
pub fn item(KeyPart { key, number, count, database }: &KeyPart) -> Vec<u8> {
    let value = &key.value;
    match value.as_string() {
        _ if *database != Database::ZERO => {
            codec::encode(&(&key.name, value, key.expires_ms, value.type_name(), number, count, database.number()))
        }
        Some(string) => codec::encode(&(&key.name, string, key.expires_ms)),
        None => codec::encode(&(&key.name, value, key.expires_ms, value.type_name(), number, count)),
    }
}

/// Encodes the source of a function library as an item.
pub fn library_item(source: &Bytes) -> Vec<u8> {
    codec::encode(&(source,))
}

/// Encodes the definition of a search index as an item.
pub fn index_item(IndexDefinition { db, arguments, aliases }: &IndexDefinition) -> Vec<u8> {
    codec::encode(&(INDEX_LABEL, (db, arguments, aliases)))
}

fn parse_index(item: &[u8]) -> Option<IndexDefinition> {
    let (label, (db, arguments, aliases)): (String, _) = decode(item).ok()?;
    (label == INDEX_LABEL).then_some(IndexDefinition { db, arguments, aliases })
}

/// The bytes of a collection's item.
struct CollectionItem<'a>(&'a [u8]);

impl EncodedValue for CollectionItem<'_> {
    fn decode<T: DeserializeOwned>(&self) -> Result<T, String> {
        let (_, value, ..): Fields<IgnoredAny, T> = decode_fields(self.0)?;
        Ok(value)
    }
}

/// The key, the value, the expiry, the type, the part, the number of parts and the database.
type Fields<K, V> = (K, V, Option<i64>, String, u64, u64, i64);

fn decode_fields<K: DeserializeOwned, V: DeserializeOwned>(item: &[u8]) -> Result<Fields<K, V>, String> {
    if item[0] == WITH_DATABASE {
        return decode(item);
    }
    let (key, value, time, type_name, number, count) = decode(item)?;
    Ok((key, value, time, type_name, number, count, 0))
}

fn decode<T: DeserializeOwned>(item: &[u8]) -> Result<T, String> {
    codec::decode(item).map_err(|error| error.to_string())
}

fn parse_entry(item: &[u8]) -> Result<Entry, String> {
    match item[0] {
        LIBRARY => decode(item).map(|(source,)| Entry::Library(source)),
        INDEX => parse_index(item).map(Entry::Index).map_or_else(|| parse_item(item).map(Entry::Key), Ok),
        _ => parse_item(item).map(Entry::Key),
    }
}

fn parse_item(item: &[u8]) -> Result<KeyPart, String> {
    let expiry = |time: Option<i64>| time.map_or(Ok(None), scalars::expiry);
    if !matches!(item[0], COLLECTION | WITH_DATABASE) {
        let (name, string, time): (Bytes, Blob, _) = decode(item)?;
        return Ok(KeyPart::whole(Key { name, value: Value::String(string), expires_ms: expiry(time)? }));
    }
    let (name, _, time, type_name, number, count, database): Fields<Bytes, IgnoredAny> = decode_fields(item)?;
    let key = Key { name, value: Value::decode(&type_name, &CollectionItem(item))?, expires_ms: expiry(time)? };
    Ok(KeyPart { key, number, count, database: scalars::database(database)? })
}

/// Iterates over the entries of a CBOR sequence.
pub struct Items<R> {
    input: R,
    text: Vec<u8>,
    /// How many bytes of the buffer have been parsed.
    read: usize,
    is_at_end: bool,
    max_item: usize,
}

impl<R: Read> Items<R> {
    /// An item of more than `max_item` bytes is an error.
    pub fn new(input: R, max_item: usize) -> Self {
        Self { input, text: Vec::new(), read: 0, is_at_end: false, max_item }
    }

    fn read_more(&mut self) -> Result<(), String> {
        self.text.drain(..std::mem::take(&mut self.read));
        let more = MIN_READ_BYTES.max(self.text.len()).min((self.max_item - self.text.len()).saturating_add(1)) as u64;
        let found = (&mut self.input).take(more).read_to_end(&mut self.text).map_err(|error| error.to_string())?;
        self.is_at_end = (found as u64) < more;
        Ok(())
    }

    fn read(&mut self) -> Result<Option<Entry>, String> {
        loop {
            let left = &self.text[self.read..];
            if left.is_empty() && self.is_at_end {
                return Ok(None);
            }
            let why = match codec::decode_first::<IgnoredAny>(left) {
                _ if left.first().is_some_and(|first| first >> 5 != ARRAY) => {
                    "expected a CBOR array; for JSON Lines, leave out --cbor".to_owned()
                }
                Ok((_, length)) if length <= self.max_item => {
                    self.read += length;
                    return parse_entry(&left[..length]).map(Some);
                }
                Err(error) if self.is_at_end => error.to_string(),
                // The item may just be cut off by the end of the buffer, so read more and try again.
                Err(_) if left.len() <= self.max_item => {
                    self.read_more()?;
                    continue;
                }
                _ => format!("longer than {} bytes (--max-line)", self.max_item),
            };
            // After a bad item the start of the next one is unknown, so the iteration ends.
            (self.read, self.is_at_end) = (self.text.len(), true);
            return Err(why);
        }
    }
}

impl<R: Read> Iterator for Items<R> {
    type Item = Result<Entry, String>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_item_is_refused_without_reading_the_rest_of_an_endless_input() {
        for (start, max_item, why) in [
            (&b"{\"key\""[..], usize::MAX, "leave out --cbor"),
            (b"\x83\x01\x02\x03", usize::MAX, "unexpected data"),
            (b"\x83\x5a\xff\xff\xff\xff", 3 * MIN_READ_BYTES, "--max-line"),
        ] {
            let error = Items::new(start.chain(std::io::repeat(0)), max_item).next().unwrap().unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn every_key_comes_back_also_one_that_is_longer_than_what_is_read_at_a_time() {
        let string = |name: &'static [u8], length: usize, expires_ms| {
            KeyPart::whole(Key { name: name.into(), value: Value::String(Blob(vec![7; length].into())), expires_ms })
        };
        let keys = vec![
            string(b"", 0, None),
            string(b"a", MIN_READ_BYTES * 3, Some(1_893_456_000_000)),
            string(b"\xff\x00", MIN_READ_BYTES - 20, None),
            string(b"b", 1, Some(0)),
        ];
        let text: Vec<u8> = keys.iter().flat_map(item).collect();
        assert_eq!(
            Items::new(&text[..], usize::MAX).collect::<Result<Vec<_>, _>>(),
            Ok(keys.into_iter().map(Entry::Key).collect())
        );
        let cut: Vec<_> = Items::new(&text[..text.len() - 1], usize::MAX).collect();
        assert!(cut.len() == 4 && cut[3].is_err(), "the last one is cut short");
        assert_eq!(item(&string(b"a", 1, None)), [0x83, 0x41, b'a', 0x41, 7, 0xf6]);
    }
}
