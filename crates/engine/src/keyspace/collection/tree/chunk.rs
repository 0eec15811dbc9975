//! A leaf of a list's tree: packed values, at two bytes of overhead each.
//!
//! The order of a record must be the first eight bytes of its key, padded with zeros. A push or a pop moves no other record.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use keyval_messages::chain::{DataRef, MAX_COPIED_BYTES};

use super::deque::Deque;
use super::runs::{KeyHead, Runs};
use super::{LeafNode, NewRecord, Position};
use crate::keyspace::Mover;
use crate::keyspace::collection::keyed::Subkey;
use crate::keyspace::order::partition_point;

/// A chunk with more records, inline bytes or external records is split.
pub(super) const MAX_RECORDS: usize = 1_024;
const MAX_BYTES: usize = 8_192;
const MAX_EXTERNAL: usize = 64;
/// The memory of a chunk's own node, and of its separator and count in the parent.
const OVERHEAD_BYTES: usize = 192;

#[derive(Clone, Debug, Default)]
pub(in crate::keyspace::collection) struct Chunk {
    keys: Runs,
    /// The inline records, in order. Each is its key if that is longer than eight bytes, and its value.
    bytes: Deque<u8, MAX_BYTES>,
    /// The offset in `bytes` at which each record ends, plus `base`, wrapping. An edit near the front changes `base` instead of every
    /// later offset.
    ends: Deque<u16, MAX_RECORDS>,
    base: u16,
    /// The slot of the latest insertion, and whether that came right after the one before it. None after a replacement or in a new chunk.
    inserted: Option<u16>,
    is_ascending: bool,
    /// The records that are too long for `bytes` or have an expiry, in order.
    external: Vec<External>,
    external_memory: usize,
}

#[derive(Clone, Debug)]
struct External {
    slot: usize,
    /// Empty unless the key is longer than eight bytes.
    long_key: Box<[u8]>,
    value: Bytes,
    expires_ms: Option<u64>,
}

impl External {
    fn memory(&self) -> usize {
        size_of::<Self>() + size_of::<Bytes>() + self.long_key.len() + self.value.len()
    }
}

/// A record of a chunk. Its parts are decoded on demand, because most readers need only the value.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace::collection) struct ChunkRecord<'a> {
    chunk: &'a Chunk,
    slot: usize,
}

impl<'a> ChunkRecord<'a> {
    #[inline]
    pub fn key(self) -> Subkey<'a> {
        let Self { chunk, slot } = self;
        let head = chunk.keys.key(slot);
        if head.is_whole() {
            return Subkey::Short(head.order, head.len as u8);
        }
        Subkey::Borrowed(match chunk.external_index(slot) {
            Ok(index) => &chunk.external[index].long_key,
            Err(_) => &chunk.bytes[chunk.span(slot)][..head.len.into()],
        })
    }

    /// The value and the expiry.
    #[inline]
    pub fn value(self) -> (DataRef<'a>, Option<u64>) {
        let Self { chunk, slot } = self;
        if let Ok(index) = chunk.external_index(slot) {
            return (DataRef::of(&chunk.external[index].value), chunk.external[index].expires_ms);
        }
        let head = chunk.keys.key(slot);
        let key_len = if head.is_whole() { 0 } else { head.len.into() };
        (DataRef::Among(&chunk.bytes[chunk.span(slot)][key_len..]), None)
    }
}

impl LeafNode for Chunk {
    type Record<'a> = ChunkRecord<'a>;

    #[inline]
    fn len(&self) -> usize {
        self.ends.len()
    }

    #[inline]
    fn memory(&self) -> usize {
        OVERHEAD_BYTES + self.keys.memory() + self.bytes.memory() + self.ends.memory() + self.external_memory
    }

    #[inline]
    fn is_overfull(&self) -> bool {
        self.len() > MAX_RECORDS || self.bytes.len() > MAX_BYTES || self.external.len() > MAX_EXTERNAL
    }

    #[inline]
    fn is_underfull(&self) -> bool {
        self.len() < MAX_RECORDS / 4 && self.bytes.len() < MAX_BYTES / 4 && self.external.len() < MAX_EXTERNAL / 4
    }

    #[inline]
    fn relocate(&mut self, mover: &mut Mover) {
        self.bytes.relocate(mover);
        self.ends.relocate(mover);
        mover.vector(&mut self.external);
        self.external.iter_mut().for_each(|record| mover.bytes(&mut record.value));
    }

    fn can_merge(&self, next: &Self) -> bool {
        self.len() + next.len() <= MAX_RECORDS * 3 / 4
            && self.bytes.len() + next.bytes.len() <= MAX_BYTES * 3 / 4
            && self.external.len() + next.external.len() <= MAX_EXTERNAL * 3 / 4
    }

    #[inline]
    fn record(&self, slot: usize) -> ChunkRecord<'_> {
        ChunkRecord { chunk: self, slot }
    }

    #[inline]
    fn find(&self, position: Position<'_>) -> Result<usize, usize> {
        let end = self.keys.count_up_to(position.order, self.len());
        let Some(last) = end.checked_sub(1) else { return Err(0) };
        let (found, wanted) = (self.keys.key(last), KeyHead::of(position));
        if found.order != wanted.order {
            return Err(end);
        }
        if found == wanted && found.is_whole() {
            return Ok(last);
        }
        // Several keys may begin with the same eight bytes.
        let compare = |slot: usize| (*self.record(slot).key()).cmp(position.key);
        let slot = partition_point(0..end, |slot| compare(slot) == Ordering::Less);
        if slot < end && compare(slot) == Ordering::Equal { Ok(slot) } else { Err(slot) }
    }

    fn with_record<T>(&self, slot: usize, read: impl FnOnce(NewRecord<'_>) -> T) -> T {
        let record = self.record(slot);
        let (value, expires_ms) = record.value();
        let position = Position { order: self.keys.key(slot).order(), key: &record.key() };
        read(NewRecord { position, value, expires_ms })
    }

    fn partition_point(&self, is_before: impl Fn(Position<'_>) -> bool) -> usize {
        partition_point(0..self.len(), |slot| {
            is_before(Position { order: self.keys.key(slot).order(), key: &self.record(slot).key() })
        })
    }

    #[inline]
    fn insert(&mut self, slot: usize, record: NewRecord<'_>) {
        let continues = self.keys.insert(slot, KeyHead::of(record.position), self.len());
        self.is_ascending = continues || self.inserted.is_some_and(|previous| slot == usize::from(previous) + 1);
        self.inserted = Some(slot as u16);
        self.ends.insert(slot, self.base.wrapping_add(self.start(slot) as u16));
        self.external.iter_mut().filter(|external| external.slot >= slot).for_each(|external| external.slot += 1);
        self.write(slot, record);
    }

    fn replace(&mut self, slot: usize, record: NewRecord<'_>) {
        // If values grow in place, a split at the latest insertion would move one record after another to a chunk of its own.
        self.inserted = None;
        self.remove_external(slot);
        self.write(slot, record);
    }

    #[inline]
    fn remove(&mut self, slot: usize) {
        self.remove_external(slot);
        self.external.iter_mut().filter(|external| external.slot > slot).for_each(|external| external.slot -= 1);
        self.resize(slot, 0);
        self.keys.remove(slot, self.len());
        self.ends.remove(slot);
    }

    fn split(&mut self) -> Self {
        self.split_at(self.growth_point().unwrap_or_else(|| self.middle()))
    }

    fn split_at(&mut self, at: usize) -> Self {
        let start = self.start(at);
        let mut external = self.external.split_off(self.external_before(at));
        external.iter_mut().for_each(|external| external.slot -= at);
        let right = Self {
            keys: self.keys.split_off(at),
            bytes: Deque::concat(&[&self.bytes[start..]]),
            ends: Deque::concat(&[&self.ends[at..]]),
            base: self.ends[at - 1],
            external_memory: external.iter().map(External::memory).sum(),
            external,
            ..Self::default()
        };
        self.bytes = Deque::concat(&[&self.bytes[..start]]);
        self.ends = Deque::concat(&[&self.ends[..at]]);
        self.external.shrink_to_fit();
        self.external_memory -= right.external_memory;
        right
    }

    fn append(&mut self, right: Self) {
        let len = self.len();
        let shift = self.base.wrapping_add(self.bytes.len() as u16).wrapping_sub(right.base);
        self.keys.append(&right.keys, len);
        self.bytes = Deque::concat(&[&self.bytes, &right.bytes]);
        self.ends = Deque::concat(&[&self.ends, &right.ends]);
        self.ends[len..].iter_mut().for_each(|end| *end = end.wrapping_add(shift));
        self.external.extend(right.external.into_iter().map(|it| External { slot: it.slot + len, ..it }));
        self.external_memory += right.external_memory;
    }

    fn separator(&self) -> (u64, Bytes) {
        (self.keys.key(0).order(), Bytes::copy_from_slice(&self.record(0).key()))
    }
}

impl Chunk {
    /// Where to split if records arrive in order, as they do from pushes and copies. The records behind the point of growth stay
    /// together, and so their chunk stays full.
    fn growth_point(&self) -> Option<usize> {
        let at = match usize::from(self.inserted?) {
            0 => 1,
            slot if self.is_ascending => (slot + 1).min(self.len() - 1),
            _ => return None,
        };
        let larger_part = |before: usize, all: usize| before.max(all - before);
        let fits = larger_part(at, self.len()) <= MAX_RECORDS
            && larger_part(self.start(at), self.bytes.len()) <= MAX_BYTES
            && larger_part(self.external_before(at), self.external.len()) <= MAX_EXTERNAL;
        fits.then_some(at)
    }

    /// The slot that halves what the chunk has too much of.
    fn middle(&self) -> usize {
        if self.bytes.len() > MAX_BYTES {
            partition_point(0..self.len(), |slot| self.start(slot) < self.bytes.len() / 2)
        } else if self.external.len() > MAX_EXTERNAL {
            self.external[self.external.len() / 2].slot
        } else {
            self.len() / 2
        }
    }

    #[inline(always)]
    fn write(&mut self, slot: usize, record: NewRecord<'_>) {
        let long_key = if KeyHead::of(record.position).is_whole() { &[] } else { record.position.key };
        let value = record.value.slice();
        if long_key.len() + value.len() > MAX_COPIED_BYTES || record.expires_ms.is_some() {
            return self.write_external(slot, long_key, record);
        }
        let (key_bytes, value_bytes) = self.resize(slot, long_key.len() + value.len()).split_at_mut(long_key.len());
        if !long_key.is_empty() {
            key_bytes.copy_from_slice(long_key);
        }
        value_bytes.copy_from_slice(value);
    }

    #[inline(never)]
    fn write_external(&mut self, slot: usize, long_key: &[u8], record: NewRecord<'_>) {
        self.resize(slot, 0);
        let (value, expires_ms) = (record.owned_value(), record.expires_ms);
        let external = External { slot, long_key: long_key.into(), value, expires_ms };
        self.external_memory += external.memory();
        self.external.insert(self.external_before(slot), external);
    }

    #[inline]
    fn remove_external(&mut self, slot: usize) {
        if let Ok(index) = self.external_index(slot) {
            self.external_memory -= self.external.remove(index).memory();
            if self.external.capacity() > 4 * self.external.len() {
                self.external.shrink_to_fit();
            }
        }
    }

    /// Changes the length of an inline record, and returns its bytes to be overwritten.
    #[inline(always)]
    fn resize(&mut self, slot: usize, length: usize) -> &mut [u8] {
        let span = self.span(slot);
        let growth = (length as u16).wrapping_sub(span.len() as u16);
        let (before, after) = self.ends.split_at_mut(slot);
        if before.len() < after.len() {
            self.base = self.base.wrapping_sub(growth);
            before.iter_mut().for_each(|end| *end = end.wrapping_sub(growth));
        } else {
            after.iter_mut().for_each(|end| *end = end.wrapping_add(growth));
        }
        self.bytes.splice(span, length)
    }

    /// The offset in `bytes` at which a record begins. `slot` may be the number of records.
    #[inline]
    fn start(&self, slot: usize) -> usize {
        slot.checked_sub(1).map_or(0, |previous| self.ends[previous].wrapping_sub(self.base).into())
    }

    #[inline]
    fn span(&self, slot: usize) -> Range<usize> {
        self.start(slot)..self.start(slot + 1)
    }

    #[inline]
    fn external_index(&self, slot: usize) -> Result<usize, usize> {
        self.external.binary_search_by_key(&slot, |external| external.slot)
    }

    fn external_before(&self, slot: usize) -> usize {
        self.external.partition_point(|external| external.slot < slot)
    }
}
