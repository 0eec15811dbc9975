//! A leaf of the counted B-tree: a run of records in two contiguous buffers.

use std::cmp::Ordering;

use bytes::Bytes;
use keyval_messages::chain::{DataRef, MAX_COPIED_BYTES};
use keyval_types::prefetch;

use super::{LeafNode, NewRecord, Position, Record};
use crate::keyspace::Mover;
use crate::keyspace::collection::varint;
use crate::keyspace::order::partition_point;
use crate::keyspace::page::capacity;

mod bulk;

/// A leaf with more records or inline bytes is split.
const MAX_RECORDS: usize = 96;
const MAX_BYTES: usize = 4_096;
/// The memory of a leaf's own node, of its separator, and of the allocator's bookkeeping.
const OVERHEAD_BYTES: usize = 128;
/// How much of a record is prefetched: enough for a typical key and a short value.
const PREFETCHED_BYTES: usize = 48;

#[derive(Clone, Debug, Default)]
pub(in crate::keyspace::collection) struct Leaf {
    slots: Vec<Slot>,
    /// The inline records, in order. Each is a varint of the key's length and an expiry bit, the expiry if any, the key and the value.
    bytes: Vec<u8>,
    external: Option<Box<External>>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    order: [u8; 8],
    /// The offset in the leaf's `bytes` at which the record ends. A long record is stored separately, and takes no bytes there.
    end: u16,
}

impl Slot {
    #[inline]
    fn order(&self) -> u64 {
        u64::from_be_bytes(self.order)
    }
}

/// A leaf's records that are too long for its inline buffer, in order.
#[derive(Clone, Debug, Default)]
struct External {
    /// Bit `i` is set if the leaf's record `i` is stored here, and not inline.
    slots: u128,
    records: Vec<ExternalRecord>,
    memory: usize,
}

#[derive(Clone, Debug)]
struct ExternalRecord {
    key: Bytes,
    value: Bytes,
    expires_ms: Option<u64>,
}

impl ExternalRecord {
    fn new(record: NewRecord<'_>) -> Self {
        let value = record.owned_value();
        Self { key: Bytes::copy_from_slice(record.position.key), value, expires_ms: record.expires_ms }
    }

    fn memory(&self) -> usize {
        size_of::<Self>() + 2 * size_of::<Bytes>() + self.key.len() + self.value.len()
    }
}

impl External {
    fn index(&self, slot: usize) -> usize {
        (self.slots & below(slot)).count_ones() as usize
    }
}

impl LeafNode for Leaf {
    type Record<'a> = Record<'a>;

    #[inline]
    fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    fn memory(&self) -> usize {
        let external = self.external.as_ref().map_or(0, |external| external.memory);
        OVERHEAD_BYTES + self.slots.capacity() * size_of::<Slot>() + self.bytes.capacity() + external
    }

    #[inline]
    fn is_overfull(&self) -> bool {
        self.len() > MAX_RECORDS || self.bytes.len() > MAX_BYTES
    }

    #[inline]
    fn is_underfull(&self) -> bool {
        self.len() < MAX_RECORDS / 6 && self.bytes.len() < MAX_BYTES / 4
    }

    fn relocate(&mut self, mover: &mut Mover) {
        mover.vector(&mut self.slots);
        mover.vector(&mut self.bytes);
        let Some(external) = &mut self.external else { return };
        mover.boxed(external);
        mover.vector(&mut external.records);
        for record in &mut external.records {
            mover.bytes(&mut record.key);
            mover.bytes(&mut record.value);
        }
    }

    fn can_merge(&self, next: &Self) -> bool {
        self.len() + next.len() <= MAX_RECORDS * 3 / 4 && self.bytes.len() + next.bytes.len() <= MAX_BYTES * 3 / 4
    }

    #[inline]
    fn record(&self, slot: usize) -> Record<'_> {
        let order = &self.slots[slot].order;
        let bytes = &self.bytes[self.start(slot)..usize::from(self.slots[slot].end)];
        let Some((header, rest)) = varint::read(bytes) else {
            let ExternalRecord { key, value, expires_ms } = self.external_record(slot);
            return Record { order, key, value: DataRef::of(value), expires_ms: *expires_ms };
        };
        let (expires_ms, rest) = match rest.split_first_chunk().filter(|_| header & 1 == 1) {
            Some((expiry, rest)) => (Some(u64::from_le_bytes(*expiry)), rest),
            None => (None, rest),
        };
        let (key, value) = rest.split_at(header >> 1);
        Record { order, key, value: DataRef::Among(value), expires_ms }
    }

    #[inline]
    fn find(&self, position: Position<'_>) -> Result<usize, usize> {
        // Try the first and last record before a binary search, because lists and streams are mostly written at their ends.
        if self.slots.first().is_none_or(|first| position.order < first.order()) {
            return Err(0);
        }
        let last = self.len() - 1;
        match self.slots[last].order().cmp(&position.order).then_with(|| self.record(last).key.cmp(position.key)) {
            Ordering::Less => Err(last + 1),
            Ordering::Equal => Ok(last),
            Ordering::Greater => self.search(position),
        }
    }

    fn with_record<T>(&self, slot: usize, read: impl FnOnce(NewRecord<'_>) -> T) -> T {
        let record = self.record(slot);
        read(NewRecord { position: record.position(), value: record.value, expires_ms: record.expires_ms })
    }

    fn partition_point(&self, is_before: impl Fn(Position<'_>) -> bool) -> usize {
        partition_point(0..self.len(), |slot| is_before(self.record(slot).position()))
    }

    fn insert(&mut self, slot: usize, record: NewRecord<'_>) {
        let start = self.start(slot);
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(8);
        }
        self.slots.insert(slot, Slot { order: record.position.order.to_be_bytes(), end: start as u16 });
        if let Some(external) = &mut self.external {
            external.slots = external.slots & below(slot) | (external.slots & !below(slot)) << 1;
        }
        self.write(slot, record);
    }

    fn replace(&mut self, slot: usize, record: NewRecord<'_>) {
        self.remove_external(slot);
        self.write(slot, record);
    }

    fn remove(&mut self, slot: usize) {
        self.remove_external(slot);
        self.resize(slot, 0);
        self.slots.remove(slot);
        if let Some(external) = &mut self.external {
            external.slots = external.slots & below(slot) | (external.slots >> 1) & !below(slot);
        }
        if self.slots.capacity() > 2 * self.slots.len() + 16 || self.bytes.capacity() > 2 * self.bytes.len() + 512 {
            self.shrink();
        }
    }

    fn split(&mut self) -> Self {
        let at = match self.len() > MAX_RECORDS {
            true => self.len() / 2,
            false => self.slots.partition_point(|slot| usize::from(slot.end) <= self.bytes.len() / 2),
        };
        self.split_at(at.clamp(1, self.len() - 1))
    }

    fn split_at(&mut self, at: usize) -> Self {
        let start = self.start(at);
        let mut right = Self { slots: self.slots.split_off(at), bytes: self.bytes.split_off(start), external: None };
        right.slots.iter_mut().for_each(|slot| slot.end -= start as u16);
        if let Some(external) = self.external.take() {
            for (slot, record) in external_records(*external) {
                match slot.checked_sub(at) {
                    Some(slot) => right.insert_external(slot, record),
                    None => self.insert_external(slot, record),
                }
            }
        }
        self.shrink();
        right
    }

    fn append(&mut self, right: Self) {
        let (first, start) = (self.len(), self.bytes.len() as u16);
        self.slots.reserve_exact(right.len());
        self.slots.extend(right.slots.iter().map(|slot| Slot { end: slot.end + start, ..*slot }));
        self.bytes.reserve_exact(right.bytes.len());
        self.bytes.extend_from_slice(&right.bytes);
        for (slot, record) in right.external.into_iter().flat_map(|external| external_records(*external)) {
            self.insert_external(first + slot, record);
        }
    }

    fn separator(&self) -> (u64, Bytes) {
        let key = match self.slots[0].end {
            0 => self.external_record(0).key.clone(),
            _ => Bytes::copy_from_slice(self.record(0).key),
        };
        (self.order(0), key)
    }
}

impl Leaf {
    #[inline]
    pub fn order(&self, slot: usize) -> u64 {
        self.slots[slot].order()
    }

    #[inline]
    fn search(&self, position: Position<'_>) -> Result<usize, usize> {
        let mut low = self.first_slot_from(position.order);
        let ties = match self.slots[low..] {
            [first, ..] if first.order() != position.order => 0,
            [_, second, ..] if second.order() != position.order => 1,
            _ => self.slots[low..].partition_point(|slot| slot.order() == position.order),
        };
        let mut high = low + ties;
        while low < high {
            let middle = low.midpoint(high);
            match self.record(middle).key.cmp(position.key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    #[inline]
    pub fn first_slot_from(&self, order: u64) -> usize {
        self.slots.partition_point(|slot| slot.order() < order)
    }

    #[inline]
    pub fn prefetch_slots(&self) {
        prefetch::value(&self.slots[..]);
    }

    /// Prefetches the start of the first record whose 64-bit sort prefix is at least `order`.
    #[inline]
    pub fn prefetch_record(&self, order: u64) {
        prefetch::prefix(&self.bytes[self.start(self.first_slot_from(order))..], PREFETCHED_BYTES);
    }

    fn write(&mut self, slot: usize, record: NewRecord<'_>) {
        let (key, value) = (record.position.key, record.value.slice());
        if key.len() + value.len() > MAX_COPIED_BYTES {
            self.resize(slot, 0);
            return self.insert_external(slot, ExternalRecord::new(record));
        }
        let header = varint::encode(key.len() << 1 | usize::from(record.expires_ms.is_some()));
        let expiry = record.expires_ms.map(u64::to_le_bytes);
        let parts = [&header[..], expiry.as_ref().map_or(&[], |expiry| &expiry[..]), key, value];
        let mut gap = self.resize(slot, parts.iter().map(|part| part.len()).sum());
        for part in parts {
            let (filled, rest) = gap.split_at_mut(part.len());
            filled.copy_from_slice(part);
            gap = rest;
        }
    }

    /// Changes the length of an inline record, and returns its bytes to be overwritten.
    fn resize(&mut self, slot: usize, length: usize) -> &mut [u8] {
        let (start, end, used) = (self.start(slot), usize::from(self.slots[slot].end), self.bytes.len());
        let new_used = used + length - (end - start);
        if new_used != used {
            if new_used > self.bytes.capacity() {
                self.bytes.reserve_exact(capacity(new_used) - used);
            }
            self.bytes.resize(new_used.max(used), 0);
            self.bytes.copy_within(end..used, start + length);
            self.bytes.truncate(new_used);
            let shift = (new_used as u16).wrapping_sub(used as u16);
            self.slots[slot..].iter_mut().for_each(|slot| slot.end = slot.end.wrapping_add(shift));
        }
        &mut self.bytes[start..start + length]
    }

    /// Copies the buffers, because an allocator may keep the whole block when an allocation shrinks in place.
    fn shrink(&mut self) {
        self.slots = self.slots.to_vec();
        let mut bytes = Vec::with_capacity(capacity(self.bytes.len()));
        bytes.extend_from_slice(&self.bytes);
        self.bytes = bytes;
    }

    #[inline]
    fn start(&self, slot: usize) -> usize {
        slot.checked_sub(1).map_or(0, |previous| self.slots[previous].end.into())
    }

    fn external_record(&self, slot: usize) -> &ExternalRecord {
        let external = self.external.as_ref().expect("a record without bytes is external");
        &external.records[external.index(slot)]
    }

    fn insert_external(&mut self, slot: usize, record: ExternalRecord) {
        let external = self.external.get_or_insert_default();
        external.memory += record.memory();
        external.records.insert(external.index(slot), record);
        external.slots |= 1 << slot;
    }

    fn remove_external(&mut self, slot: usize) {
        let Some(external) = self.external.as_mut().filter(|external| external.slots >> slot & 1 == 1) else { return };
        external.memory -= external.records.remove(external.index(slot)).memory();
        external.slots &= !(1 << slot);
        self.external.take_if(|external| external.records.is_empty());
    }
}

/// A bit mask with the bits below index `slot` set.
fn below(slot: usize) -> u128 {
    (1 << slot) - 1
}

fn external_records(external: External) -> impl Iterator<Item = (usize, ExternalRecord)> {
    let slots = external.slots;
    (0..u128::BITS as usize).filter(move |slot| slots >> slot & 1 == 1).zip(external.records)
}
