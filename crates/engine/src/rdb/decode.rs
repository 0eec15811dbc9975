//! Decodes lengths and strings, and passes a value to the data type that its type byte names.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::compact::Unpack;
use super::source::{Budget, Item, Source, signed};
use super::{DecodeError, Meaning, ModuleId, Value, Version, ensure, lzf, tag, unsigned};
use crate::values::Kind;
use crate::values::scalars::Blob;

/// A string grows by this much at a time, so that a false length fails before much is allocated.
const READ_STEP_BYTES: usize = 64 << 10;

/// Reads values, and the primitives that an RDB file has between them.
#[derive(Debug)]
pub struct Decoder<S> {
    pub(crate) source: S,
    pub(crate) budget: Budget,
    pub(crate) version: Version,
    /// The field names of each hash template that the file has defined, by id.
    pub(crate) templates: BTreeMap<u64, Arc<[Bytes]>>,
    max_bytes: usize,
    /// The bytes that are left of a string which has exceeded the budget.
    unread: usize,
}

/// The position within a value that is read in parts.
#[derive(Debug)]
pub struct Parts {
    pub(crate) tag: u8,
    /// The id of a module's value, once it is read.
    pub(crate) module: Option<ModuleId>,
    part_bytes: usize,
    /// The elements or nodes that are left. None before their count is read, and for an encoding without one.
    remaining: Option<u64>,
    state: Option<Box<dyn Any + Send>>,
}

impl Parts {
    /// The start of the value that `tag` announces. A part ends with the element or node that takes its charge past `part_bytes`.
    pub fn new(tag: u8, part_bytes: usize) -> Self {
        Self { tag, module: None, part_bytes, remaining: None, state: None }
    }

    /// The same for a module's value whose id has been read.
    pub fn of_module(id: ModuleId, part_bytes: usize) -> Self {
        Self { module: Some(id), ..Self::new(tag::MODULE_2, part_bytes) }
    }

    /// What the data type remembers from one part to the next.
    pub(crate) fn state<T: Any + Send + Default>(&mut self) -> &mut T {
        let state = self.state.get_or_insert_with(|| Box::<T>::default());
        state.downcast_mut().expect("the parts of a value have one type of state")
    }

    /// Gives the count of the items, for an encoding that does not store it before them.
    pub(crate) fn expect_items(&mut self, count: usize) {
        self.remaining = Some(count as u64);
    }

    /// Whether another part follows the one that was just read.
    pub fn has_more(&self) -> bool {
        self.remaining.is_some_and(|remaining| remaining > 0)
    }

    /// Whether the value must be read in one piece, as for `RESTORE`.
    pub(crate) fn is_whole(&self) -> bool {
        self.part_bytes == usize::MAX
    }
}

impl<S: Source> Decoder<S> {
    /// A decoder for input of this version, with a budget of `max_bytes` for each value and each string outside of a value.
    pub fn new(source: S, version: Version, max_bytes: usize) -> Self {
        Self { source, budget: Budget(max_bytes), version, templates: BTreeMap::new(), max_bytes, unread: 0 }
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
    /// noticed only within it.
    ///
    /// # Errors
    /// When the part is invalid, unsupported or too large.
    pub fn part(&mut self, parts: &mut Parts) -> Result<Value, DecodeError> {
        self.renew_budget();
        let kind = self.kind(parts)?;
        let value = Value::decode_rdb(kind, self, parts)?;
        if parts.module.is_some() && !parts.has_more() {
            self.module_end()?;
        }
        ensure(are_distinct(value.named_items().map(|(name, _)| &name.0)))?;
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
        self.renew_budget();
        self.element()
    }

    /// Reads `len` bytes outside of a value.
    ///
    /// # Errors
    /// When the input has ended, or they are too many.
    pub fn raw(&mut self, len: u64) -> Result<Bytes, DecodeError> {
        self.renew_budget();
        self.bytes(len).map(Bytes::from)
    }

    pub(crate) fn renew_budget(&mut self) {
        self.budget = Budget(self.max_bytes);
    }

    fn kind(&mut self, parts: &mut Parts) -> Result<Kind, DecodeError> {
        match self.version.meaning(parts.tag) {
            Meaning::Value(kind) => Ok(kind),
            Meaning::Module if parts.tag == tag::MODULE_2 => {
                parts.module = parts.module.or_else(|| self.module_id().ok());
                parts.module.and_then(ModuleId::kind).ok_or(DecodeError::Module)
            }
            Meaning::Module => Err(DecodeError::Module),
            Meaning::Array => Err(DecodeError::Array),
            Meaning::PathHash => Err(DecodeError::PathHash),
            Meaning::Unknown if parts.tag == tag::REDIS_KEY_METADATA => Err(DecodeError::Module),
            Meaning::Unknown if self.version.is_recent() => {
                Err(DecodeError::UnknownType { tag: parts.tag, version: self.version.0 })
            }
            Meaning::Unknown => Err(DecodeError::Corrupt),
        }
    }

    /// Whether the current part takes another of the value's counted items. The first call reads their count.
    pub(crate) fn has_item(&mut self, parts: &mut Parts) -> Result<bool, DecodeError> {
        let remaining = parts.remaining.map_or_else(|| self.number(), Ok)?;
        let has_item = remaining > 0 && self.max_bytes - self.budget.0 <= parts.part_bytes;
        parts.remaining = Some(remaining - u64::from(has_item));
        Ok(has_item)
    }

    /// Reads the counted items of the current part.
    pub(crate) fn items<T>(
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
    pub(crate) fn repeat<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.number()?).map(|_| read(self)).collect()
    }

    /// Reads a time in Unix milliseconds, or -1 for none.
    pub(crate) fn optional_time_ms(&mut self) -> Result<Option<u64>, DecodeError> {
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
    pub(crate) fn element(&mut self) -> Result<Bytes, DecodeError> {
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

    /// Like [`Self::element`], as a value holds it.
    pub(crate) fn blob(&mut self) -> Result<Blob, DecodeError> {
        self.element().map(Blob)
    }

    fn compressed(&mut self) -> Result<Bytes, DecodeError> {
        let (compressed_len, len) = (self.number()?, self.number()?);
        let compressed = self.bytes(compressed_len)?;
        ensure(len <= compressed.len().saturating_mul(lzf::MAX_RATIO) as u64)?;
        self.budget.charge(len as usize)?;
        lzf::decompress(&compressed, len as usize).map(Bytes::from)
    }

    pub(crate) fn bytes(&mut self, len: u64) -> Result<Vec<u8>, DecodeError> {
        let len = usize::try_from(len).map_err(|_| DecodeError::Corrupt)?;
        let mut bytes = Vec::new();
        while bytes.len() < len {
            let start = bytes.len();
            if start > self.budget.0 {
                self.unread = len - start;
                return Err(DecodeError::TooLarge);
            }
            bytes.resize(len.min(start + READ_STEP_BYTES), 0);
            self.source.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    /// Skips the rest of a string that was too large, if there is one.
    ///
    /// # Errors
    /// When the input has ended.
    pub fn skip_unread(&mut self) -> Result<(), DecodeError> {
        let mut buffer = vec![0; self.unread.min(READ_STEP_BYTES)];
        while self.unread > 0 {
            let step = self.unread.min(buffer.len());
            self.source.fill(&mut buffer[..step])?;
            self.unread -= step;
        }
        Ok(())
    }

    /// Reads a string that holds several others. Its bytes are refunded, because they are dropped once those are copied out.
    pub(crate) fn container(&mut self) -> Result<Bytes, DecodeError> {
        let container = self.element()?;
        self.budget.0 += container.len();
        Ok(container)
    }

    pub(crate) fn packed(&mut self, unpack: Unpack) -> Result<Vec<Bytes>, DecodeError> {
        let mut strings = Vec::new();
        unpack(&self.container()?, &mut self.budget, &mut strings)?;
        Ok(strings)
    }

    /// Reads a compact encoding whose strings come in groups of `N`.
    pub(crate) fn packed_groups<const N: usize, T>(
        &mut self,
        unpack: Unpack,
        convert: impl Fn([Bytes; N]) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let mut strings = self.packed(unpack)?;
        let (groups, rest) = strings.as_chunks_mut::<N>();
        ensure(rest.is_empty())?;
        groups.iter_mut().map(|group| convert(group.each_mut().map(std::mem::take))).collect()
    }
}

/// Sorts by hash first, which spares most comparisons two cache misses.
pub(crate) fn are_distinct<'a>(strings: impl IntoIterator<Item = &'a Bytes>) -> bool {
    let mut hashed: Vec<_> = strings.into_iter().map(|string| (XxHash3_64::oneshot(string), string)).collect();
    hashed.sort_unstable();
    hashed.is_sorted_by(|one, next| one < next)
}
