//! Encodes values in the plain encodings, which every later server still loads. Nothing is compressed.

use super::{Field, Value, Version, tag};
use crate::resp;

/// The version of Redis 2.6, which introduced `DUMP`.
const OLDEST: Version = Version(6);

/// The version of Redis 7.4, which introduced field expiry.
const REDIS_7_4: Version = Version(12);

/// The version of Valkey 9.0, which introduced field expiry.
const VALKEY_9: Version = Version(80);

/// Writes values, and the primitives that an RDB file has between them.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The bytes so far.
    pub output: Vec<u8>,
}

impl Encoder {
    /// Appends a type byte and the value. Returns the version that they need.
    pub fn value<S: AsRef<[u8]>>(&mut self, value: &Value<S>) -> Version {
        match value {
            Value::String(string) => {
                self.output.push(tag::STRING);
                self.string(string);
            }
            Value::List(elements) => self.collection(tag::LIST, elements, Self::string),
            Value::Set(members) => self.collection(tag::SET, members, Self::string),
            Value::SortedSet(members) => self.collection(tag::ZSET, members, Self::scored_member),
            Value::Hash(fields) if fields.iter().any(|field| field.expires_ms.is_some()) => {
                self.collection(tag::HASH_EXPIRING, fields, Self::expiring_field);
                return VALKEY_9;
            }
            Value::Hash(fields) => self.collection(tag::HASH, fields, Self::field),
            Value::Stream(stream) => return self.stream(stream),
        }
        OLDEST
    }

    /// Like [`Self::value`], but writes field expiry in the layout of Redis 7.4 instead of Valkey's.
    pub fn value_for_redis<S: AsRef<[u8]>>(&mut self, value: &Value<S>) -> Version {
        let Value::Hash(fields) = value else { return self.value(value) };
        let Some(earliest_ms) = fields.iter().filter_map(|field| field.expires_ms).min() else {
            return self.value(value);
        };
        self.output.push(tag::REDIS_HASH_EXPIRING);
        self.time_ms(Some(earliest_ms));
        self.repeat(fields, |this, field| {
            this.number(field.expires_ms.map_or(0, |time| time - earliest_ms + 1));
            this.field(field);
        });
        REDIS_7_4
    }

    /// Appends an unsigned number in the encoding of lengths.
    pub fn number(&mut self, number: u64) {
        let bytes = number.to_be_bytes();
        let (first, rest) = match number {
            ..0x40 => (bytes[7], &bytes[8..]),
            0x40..0x4000 => (0x40 | bytes[6], &bytes[7..]),
            0x4000..=0xffff_ffff => (0x80, &bytes[4..]),
            _ => (0x81, &bytes[..]),
        };
        self.output.push(first);
        self.output.extend_from_slice(rest);
    }

    /// Appends a length and the bytes.
    pub fn string(&mut self, string: &impl AsRef<[u8]>) {
        self.number(string.as_ref().len() as u64);
        self.output.extend_from_slice(string.as_ref());
    }

    /// Appends a time in Unix milliseconds, or -1 for none.
    pub fn time_ms(&mut self, time: Option<u64>) {
        self.output.extend(time.unwrap_or(u64::MAX).to_le_bytes());
    }

    /// Appends the number of items, and then each item.
    pub(super) fn repeat<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.number(items.len() as u64);
        items.iter().for_each(|item| write(self, item));
    }

    fn collection<T>(&mut self, tag: u8, items: &[T], write: impl FnMut(&mut Self, &T)) {
        self.output.push(tag);
        self.repeat(items, write);
    }

    fn scored_member<S: AsRef<[u8]>>(&mut self, (member, score): &(S, f64)) {
        self.string(member);
        match *score {
            f64::INFINITY => self.output.push(0xfe),
            f64::NEG_INFINITY => self.output.push(0xff),
            score => {
                let text = resp::format_double(score);
                self.output.push(text.len() as u8);
                self.output.extend_from_slice(text.as_bytes());
            }
        }
    }

    fn field<S: AsRef<[u8]>>(&mut self, field: &Field<S>) {
        self.string(&field.name);
        self.string(&field.value);
    }

    fn expiring_field<S: AsRef<[u8]>>(&mut self, field: &Field<S>) {
        self.field(field);
        self.time_ms(field.expires_ms);
    }
}
