//! Keys as CBOR, for other programs: one item behind the other (RFC 8742), each `[key, value, expires_ms]`, of which the first two are byte
//! strings, and the last is null for a key that does not end.

use std::io::Read;

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::import;
use crate::messages::chain::Value;
use crate::wire::codec;

/// Read at a time, or as much again as there is of an item that is not whole.
const PORTION: usize = 1 << 20;

/// CBOR's major type for arrays, in the top three bits of an item.
const ARRAY: u8 = 4;

/// A key as an item.
pub fn item(key: &Bytes, value: &Value) -> Vec<u8> {
    codec::encode(&(key, &value.data, value.expires_ms))
}

/// The keys of such items.
pub struct Items<R> {
    input: R,
    text: Vec<u8>,
    /// How much of it was read.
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
        let more = PORTION.max(self.text.len()).min((self.max_item - self.text.len()).saturating_add(1)) as u64;
        let found = (&mut self.input).take(more).read_to_end(&mut self.text).map_err(|error| error.to_string())?;
        self.is_at_end = (found as u64) < more;
        Ok(())
    }

    fn read(&mut self) -> Result<Option<(Bytes, Value)>, String> {
        loop {
            let left = &self.text[self.read..];
            if left.is_empty() && self.is_at_end {
                return Ok(None);
            }
            let why = match codec::decode_first::<(Bytes, Bytes, Option<i64>)>(left) {
                Ok(((key, data, expires_ms), length)) if length <= self.max_item => {
                    self.read += length;
                    let expires_ms = expires_ms.map(import::expiry).transpose()?.flatten();
                    return Ok(Some((key, Value { data, expires_ms })));
                }
                Err(_) if left.first().is_some_and(|first| first >> 5 != ARRAY) => {
                    "expected a CBOR array; for JSON Lines, leave out --cbor".to_owned()
                }
                Err(error) if self.is_at_end || codec::decode_first::<IgnoredAny>(left).is_ok() => error.to_string(),
                // The item may be incomplete so far.
                Err(_) if left.len() <= self.max_item => {
                    self.read_more()?;
                    continue;
                }
                _ => format!("longer than {} bytes (--max-line)", self.max_item),
            };
            // The start of the next item is unknown.
            (self.read, self.is_at_end) = (self.text.len(), true);
            return Err(why);
        }
    }
}

impl<R: Read> Iterator for Items<R> {
    type Item = Result<(Bytes, Value), String>;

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
            (b"\x83\x5a\xff\xff\xff\xff", 3 * PORTION, "--max-line"),
        ] {
            let error = Items::new(start.chain(std::io::repeat(0)), max_item).next().unwrap().unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn every_key_comes_back_also_one_that_is_longer_than_what_is_read_at_a_time() {
        let value = |length: usize, expires_ms| Value { data: vec![7; length].into(), expires_ms };
        let keys: Vec<(Bytes, Value)> = vec![
            ("".into(), value(0, None)),
            ("a".into(), value(PORTION * 3, Some(1_893_456_000_000))),
            (Bytes::from_static(b"\xff\x00"), value(PORTION - 20, None)),
            ("b".into(), value(1, Some(0))),
        ];
        let text: Vec<u8> = keys.iter().flat_map(|(key, value)| item(key, value)).collect();
        assert_eq!(Items::new(&text[..], usize::MAX).collect::<Result<Vec<_>, _>>(), Ok(keys));
        let cut: Vec<_> = Items::new(&text[..text.len() - 1], usize::MAX).collect();
        assert!(cut.len() == 4 && cut[3].is_err(), "the last one is cut short");
        assert_eq!(item(&"a".into(), &value(1, None)), [0x83, 0x41, b'a', 0x41, 7, 0xf6]);
    }
}
