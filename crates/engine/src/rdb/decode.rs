//! Decodes lengths, strings and every data type except streams.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::compact::{self, Unpack};
use super::source::{Budget, Item, Source, signed};
use super::stream::EntrySummary;
use super::{DecodeError, Field, Value, Version, ensure, lzf, tag};
use crate::resp;

/// A string grows by this much at a time, so that a false length fails before much is allocated.
const READ_STEP_BYTES: usize = 64 << 10;

/// The kinds of a quicklist's nodes.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// Reads values, and the primitives that an RDB file has between them.
#[derive(Debug)]
pub struct Decoder<S> {
    pub(super) source: S,
    pub(super) budget: Budget,
    version: Version,
    max_bytes: usize,
}

/// The position within a value that is read in parts.
#[derive(Debug)]
pub struct Parts {
    pub(super) tag: u8,
    part_bytes: usize,
    /// The elements or nodes that are left. None before their count is read, and for an encoding without one.
    remaining: Option<u64>,
    /// The base of a hash's field expiries.
    earliest_ms: Option<i64>,
    pub(super) entries: EntrySummary,
}

impl Parts {
    /// The start of the value that `tag` announces. A part ends with the element or node that takes its charge past `part_bytes`.
    pub fn new(tag: u8, part_bytes: usize) -> Self {
        Self { tag, part_bytes, remaining: None, earliest_ms: None, entries: EntrySummary::default() }
    }

    /// Whether another part follows the one that was just read.
    pub fn has_more(&self) -> bool {
        self.remaining.is_some_and(|remaining| remaining > 0)
    }

    /// Whether the value must be read in one piece, as for `RESTORE`.
    pub(super) fn is_whole(&self) -> bool {
        self.part_bytes == usize::MAX
    }
}

impl<S: Source> Decoder<S> {
    /// A decoder for input of this version, with a budget of `max_bytes` for each value and each string outside of a value.
    pub fn new(source: S, version: Version, max_bytes: usize) -> Self {
        Self { source, budget: Budget(max_bytes), version, max_bytes }
    }

    /// Reads the value that the type byte `tag` announces. Each of its strings is charged its length and 128 bytes.
    ///
    /// # Errors
    /// When the value is invalid, unsupported or too large.
    pub fn value(&mut self, tag: u8) -> Result<Value, DecodeError> {
        let value = self.part(&mut Parts::new(tag, usize::MAX))?;
        ensure(!value.is_empty()).map(|()| value)
    }

    /// Reads the next part of a value, with a budget of its own. Unlike a whole value, a part may be empty, and duplicates are
    /// noticed only within it. Every part of a stream but the last has only entries.
    ///
    /// # Errors
    /// When the part is invalid, unsupported or too large.
    pub fn part(&mut self, parts: &mut Parts) -> Result<Value, DecodeError> {
        self.budget = Budget(self.max_bytes);
        let value = self.unchecked_part(parts)?;
        ensure(match &value {
            Value::String(_) | Value::List(_) | Value::Stream(_) => true,
            Value::Set(members) => are_distinct(members),
            Value::SortedSet(members) => are_distinct(members.iter().map(|(member, _)| member)),
            Value::Hash(fields) => are_distinct(fields.iter().map(|field| &field.name)),
        })?;
        Ok(value)
    }

    /// The input.
    pub fn source(&mut self) -> &mut S {
        &mut self.source
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// When the input has ended.
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        self.source.byte()
    }

    /// Reads an unsigned number in the encoding of lengths.
    ///
    /// # Errors
    /// When it is invalid.
    pub fn number(&mut self) -> Result<u64, DecodeError> {
        let first = self.byte()?;
        self.number_from(first)
    }

    /// Reads a time in Unix milliseconds.
    ///
    /// # Errors
    /// When the input has ended.
    pub fn time_ms(&mut self) -> Result<i64, DecodeError> {
        self.source.array().map(i64::from_le_bytes)
    }

    /// Reads a string outside of a value, such as a key.
    ///
    /// # Errors
    /// When it is invalid or too large.
    pub fn string(&mut self) -> Result<Bytes, DecodeError> {
        self.budget = Budget(self.max_bytes);
        self.element()
    }

    fn unchecked_part(&mut self, parts: &mut Parts) -> Result<Value, DecodeError> {
        Ok(match parts.tag {
            tag::STRING => Value::String(self.element()?),

            tag::LIST => Value::List(self.items(parts, Self::element)?),
            tag::LIST_ZIPLIST => Value::List(self.packed(compact::ziplist)?),
            tag::LIST_QUICKLIST | tag::LIST_QUICKLIST_2 => Value::List(self.quicklist(parts)?),

            tag::SET => Value::Set(self.items(parts, Self::element)?),
            tag::SET_INTSET => Value::Set(self.packed(compact::intset)?),
            tag::SET_LISTPACK => Value::Set(self.packed(compact::listpack)?),

            tag::ZSET => Value::SortedSet(self.items(parts, |this| Ok((this.element()?, this.text_score()?)))?),
            tag::ZSET_2 => Value::SortedSet(self.items(parts, |this| Ok((this.element()?, this.binary_score()?)))?),
            tag::ZSET_ZIPLIST => self.packed_sorted_set(compact::ziplist)?,
            tag::ZSET_LISTPACK => self.packed_sorted_set(compact::listpack)?,

            tag::HASH => Value::Hash(self.items(parts, |this| this.field(None))?),
            tag::HASH_ZIPMAP => self.packed_hash(compact::zipmap)?,
            tag::HASH_ZIPLIST => self.packed_hash(compact::ziplist)?,
            tag::HASH_LISTPACK => self.packed_hash(compact::listpack)?,
            tag::HASH_EXPIRING if self.version.is_redis_only() => self.redis_expiring_hash(parts, 1)?,
            tag::HASH_EXPIRING => Value::Hash(self.items(parts, Self::valkey_expiring_field)?),
            tag::REDIS_HASH_EXPIRING => {
                let earliest_ms = parts.earliest_ms.map_or_else(|| self.time_ms(), Ok)?;
                parts.earliest_ms = Some(earliest_ms);
                self.redis_expiring_hash(parts, earliest_ms)?
            }
            tag::REDIS_HASH_LISTPACK_EXPIRING_RC => self.packed_expiring_hash()?,
            tag::REDIS_HASH_LISTPACK_EXPIRING => self.time_ms().and_then(|_earliest| self.packed_expiring_hash())?,

            tag::STREAM | tag::STREAM_2 | tag::STREAM_3 | tag::REDIS_STREAM_4 | tag::REDIS_STREAM_5 => {
                Value::Stream(self.stream(parts)?)
            }

            tag::MODULE | tag::MODULE_2 | tag::REDIS_KEY_METADATA => return Err(DecodeError::Module),
            tag::REDIS_ARRAY => return Err(DecodeError::Array),
            _ => return Err(DecodeError::Corrupt),
        })
    }

    /// Whether the current part takes another of the value's counted items. The first call reads their count.
    pub(super) fn has_item(&mut self, parts: &mut Parts) -> Result<bool, DecodeError> {
        let remaining = parts.remaining.map_or_else(|| self.number(), Ok)?;
        let has_item = remaining > 0 && self.max_bytes - self.budget.0 <= parts.part_bytes;
        parts.remaining = Some(remaining - u64::from(has_item));
        Ok(has_item)
    }

    /// Reads the counted items of the current part.
    fn items<T>(
        &mut self,
        parts: &mut Parts,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let mut items = Vec::new();
        while self.has_item(parts)? {
            items.push(read(self)?);
        }
        Ok(items)
    }

    /// Reads a count, and then that many items. `read` must consume input, which bounds the loop.
    pub(super) fn repeat<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.number()?).map(|_| read(self)).collect()
    }

    /// Reads a time in Unix milliseconds, or -1 for none.
    pub(super) fn optional_time_ms(&mut self) -> Result<Option<u64>, DecodeError> {
        Some(self.time_ms()?).filter(|&time| time != -1).map(unsigned).transpose()
    }

    fn number_from(&mut self, first: u8) -> Result<u64, DecodeError> {
        Ok(match first {
            0x00..=0x3f => first.into(),
            0x40..=0x7f => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.source.array()?).into(),
            0x81 => u64::from_be_bytes(self.source.array()?),
            _ => return Err(DecodeError::Corrupt),
        })
    }

    /// Reads a string within a value: plain, as an integer or compressed.
    pub(super) fn element(&mut self) -> Result<Bytes, DecodeError> {
        match self.byte()? {
            first @ 0xc0..=0xc2 => self.budget.own(Item::Integer(signed(&mut self.source, 1 << (first - 0xc0))?)),
            0xc3 => self.compressed(),
            first => {
                let len = self.number_from(first)?;
                let bytes = self.bytes(len)?;
                self.budget.charge(bytes.len())?;
                Ok(bytes.into())
            }
        }
    }

    fn compressed(&mut self) -> Result<Bytes, DecodeError> {
        let (compressed_len, len) = (self.number()?, self.number()?);
        let compressed = self.bytes(compressed_len)?;
        ensure(len <= compressed.len().saturating_mul(lzf::MAX_RATIO) as u64)?;
        self.budget.charge(len as usize)?;
        lzf::decompress(&compressed, len as usize).map(Bytes::from)
    }

    fn bytes(&mut self, len: u64) -> Result<Vec<u8>, DecodeError> {
        let len = usize::try_from(len).map_err(|_| DecodeError::Corrupt)?;
        let mut bytes = Vec::new();
        while bytes.len() < len {
            let start = bytes.len();
            if start > self.budget.0 {
                return Err(DecodeError::TooLarge);
            }
            bytes.resize(len.min(start + READ_STEP_BYTES), 0);
            self.source.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    /// Reads a string that holds several others. Its bytes are refunded, because they are dropped once those are copied out.
    pub(super) fn container(&mut self) -> Result<Bytes, DecodeError> {
        let container = self.element()?;
        self.budget.0 += container.len();
        Ok(container)
    }

    fn packed(&mut self, unpack: Unpack) -> Result<Vec<Bytes>, DecodeError> {
        let mut strings = Vec::new();
        unpack(&self.container()?, &mut self.budget, &mut strings)?;
        Ok(strings)
    }

    /// Reads a compact encoding whose strings come in groups of `N`.
    fn packed_groups<const N: usize, T>(
        &mut self,
        unpack: Unpack,
        convert: impl Fn([Bytes; N]) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let mut strings = self.packed(unpack)?;
        let (groups, rest) = strings.as_chunks_mut::<N>();
        ensure(rest.is_empty())?;
        groups.iter_mut().map(|group| convert(group.each_mut().map(std::mem::take))).collect()
    }

    fn quicklist(&mut self, parts: &mut Parts) -> Result<Vec<Bytes>, DecodeError> {
        let has_ziplists = parts.tag == tag::LIST_QUICKLIST;
        let unpack: Unpack = if has_ziplists { compact::ziplist } else { compact::listpack };
        let mut elements = Vec::new();
        while self.has_item(parts)? {
            match if has_ziplists { PACKED_NODE } else { self.number()? } {
                PLAIN_NODE => elements.push(self.element()?),
                PACKED_NODE => unpack(&self.container()?, &mut self.budget, &mut elements)?,
                _ => return Err(DecodeError::Corrupt),
            }
        }
        Ok(elements)
    }

    fn text_score(&mut self) -> Result<f64, DecodeError> {
        match self.byte()? {
            0xfd => Err(DecodeError::Corrupt),
            0xfe => Ok(f64::INFINITY),
            0xff => Ok(f64::NEG_INFINITY),
            len => parse_score(&self.bytes(len.into())?),
        }
    }

    fn binary_score(&mut self) -> Result<f64, DecodeError> {
        let score = f64::from_le_bytes(self.source.array()?);
        ensure(!score.is_nan()).map(|()| score)
    }

    fn packed_sorted_set(&mut self, unpack: Unpack) -> Result<Value, DecodeError> {
        self.packed_groups(unpack, |[member, score]| Ok((member, parse_score(&score)?))).map(Value::SortedSet)
    }

    fn field(&mut self, expires_ms: Option<u64>) -> Result<Field, DecodeError> {
        Ok(Field { name: self.element()?, value: self.element()?, expires_ms })
    }

    fn packed_hash(&mut self, unpack: Unpack) -> Result<Value, DecodeError> {
        self.packed_groups(unpack, |[name, value]| Ok(Field { name, value, expires_ms: None })).map(Value::Hash)
    }

    fn valkey_expiring_field(&mut self) -> Result<Field, DecodeError> {
        Ok(Field { name: self.element()?, value: self.element()?, expires_ms: self.optional_time_ms()? })
    }

    /// A number precedes each field: 0 for no expiry, and otherwise the expiry on a scale where `earliest_ms` is 1.
    fn redis_expiring_hash(&mut self, parts: &mut Parts, earliest_ms: i64) -> Result<Value, DecodeError> {
        let expiry = |offset| earliest_ms.checked_add_unsigned(offset).ok_or(DecodeError::Corrupt).and_then(unsigned);
        let field = |this: &mut Self| {
            let expires_ms = this.number()?.checked_sub(1).map(expiry).transpose()?;
            this.field(expires_ms)
        };
        self.items(parts, field).map(Value::Hash)
    }

    /// The expiry follows the value, and is 0 if there is none.
    fn packed_expiring_hash(&mut self) -> Result<Value, DecodeError> {
        let field = |[name, value, expiry]: [Bytes; 3]| {
            let expiry = unsigned(resp::integer(&expiry).ok_or(DecodeError::Corrupt)?)?;
            Ok(Field { name, value, expires_ms: (expiry != 0).then_some(expiry) })
        };
        self.packed_groups(compact::listpack, field).map(Value::Hash)
    }
}

fn parse_score(text: &[u8]) -> Result<f64, DecodeError> {
    let score = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    score.filter(|score| !score.is_nan()).ok_or(DecodeError::Corrupt)
}

pub(super) fn unsigned(number: i64) -> Result<u64, DecodeError> {
    u64::try_from(number).map_err(|_| DecodeError::Corrupt)
}

/// Sorts by hash first, which spares most comparisons two cache misses.
fn are_distinct<'a>(strings: impl IntoIterator<Item = &'a Bytes>) -> bool {
    let mut hashed: Vec<_> = strings.into_iter().map(|string| (XxHash3_64::oneshot(string), string)).collect();
    hashed.sort_unstable();
    hashed.is_sorted_by(|one, next| one < next)
}
