//! A leaf of the keyspace's tree: a few dozen consecutive entries in one buffer.
//!
//! The buffer starts with the sorted slots, of six bytes each: the upper half of the hash, and the record's distance from the end of
//! the buffer. The records fill the buffer from its end, in any order and without gaps. So an insertion moves only slots, and a
//! removal or a change of length moves the newer records, a few KiB at most. The free space is in the middle. The buffer grows by an
//! eighth to a quarter, which matches the allocator's size classes.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use super::access::Access;
use super::compression::CompressedValues;
use super::entry::{Entry, field_expiry};
use super::expiry::earliest;
use super::external::External;
use super::order::{Hash, partition_point};
use super::record::{self, Field, Form, MAX_INLINE_BYTES, Record};
use super::relocation::Mover;
use keyval_messages::chain::{DataRef, Value};
use keyval_types::prefetch;

/// A page with more entries is split.
const MAX_ENTRIES: usize = 64;
/// A page with more bytes in use is split.
const MAX_BYTES: usize = 4_096;
const SLOT_BYTES: usize = 6;
// A page must fit four of the longest inline values, with 32-byte keys and expiries. If only three fitted, an eighth or more of the
// page would be unused.
const _: () = assert!(4 * (SLOT_BYTES + record::MAX_OVERHEAD_BYTES + 32 + MAX_INLINE_BYTES) <= MAX_BYTES);

/// A leaf of the keyspace's B+-tree. Its entries are sorted by the hash of their key, and then by the key.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    /// A six-byte index entry (slot) for each key, then free space, then the keys' records.
    buffer: Box<[u8]>,
    /// The keys and values that are too long to be inline, if there are any.
    external: Option<Box<External>>,
    /// The number of entries.
    count: u16,
    /// The bytes of `buffer` that slots and records take.
    used: u16,
    /// Whether the walk of compression has left nothing for later here, and no value was written since.
    pub is_settled: bool,
}

impl Page {
    /// Builds a page from as many of the sorted, hashed entries as fit, and returns it with their number.
    ///
    /// Long keys and values are moved out of `entries`. Cloning them would allocate a reference count that outlives the clone.
    pub fn from_entries(entries: &mut [(u64, Bytes, Value)], access: Access) -> (Self, usize) {
        let (mut count, mut used, mut long) = (0, 0, 0);
        for (_, key, Value { data, expires_ms }) in entries.iter().take(MAX_ENTRIES) {
            let mut indexes = long..;
            let [key, value] = [key, data].map(|bytes| match bytes.len() {
                ..=MAX_INLINE_BYTES => Field::Inline(bytes),
                _ => Field::External(indexes.next().expect("the range is unbounded")),
            });
            let more = SLOT_BYTES
                + Record { access, key, value, expires_ms: *expires_ms, is_collection: false, is_compressed: false }
                    .len();
            if count > 0 && used + more > MAX_BYTES {
                break;
            }
            (count, used, long) = (count + 1, used + more, indexes.start);
        }
        let mut page = Self {
            buffer: vec![0; capacity(used)].into_boxed_slice(),
            external: (long > 0).then(|| Box::new(External::with_capacity(long.into()))),
            count: count as u16,
            used: used as u16,
            is_settled: false,
        };
        let mut offset = 0;
        for (slot, (hash, key, Value { data, expires_ms })) in entries[..count].iter_mut().enumerate() {
            let [key, value] = [key, data].map(|bytes| match bytes.len() {
                ..=MAX_INLINE_BYTES => Field::Inline(bytes),
                _ => Field::External(page.insert_external(std::mem::take(bytes))),
            });
            let record =
                Record { access, key, value, expires_ms: *expires_ms, is_collection: false, is_compressed: false };
            offset += record.len();
            page.set_slot(slot, upper(*hash), offset);
            record.write(&mut page.tail_mut(slot)[..record.len()]);
        }
        (page, count)
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count.into()
    }

    /// The bytes allocated, including external keys and values.
    pub fn memory(&self) -> usize {
        self.buffer.len() + self.external.as_deref().map_or(0, External::memory)
    }

    pub fn relocate(&mut self, mover: &mut Mover) {
        mover.slice(&mut self.buffer);
        if let Some(external) = &mut self.external {
            mover.boxed(external);
            external.relocate(mover);
        }
    }

    pub fn is_overfull(&self) -> bool {
        self.count() > 1 && (self.count() > MAX_ENTRIES || usize::from(self.used) > MAX_BYTES)
    }

    pub fn is_underfull(&self) -> bool {
        self.count() < MAX_ENTRIES / 4 && usize::from(self.used) < MAX_BYTES / 4
    }

    /// Whether merging this page with the next would leave enough room that the result is not split again soon.
    pub fn can_merge(&self, next: &Self) -> bool {
        self.count() + next.count() <= MAX_ENTRIES * 3 / 4
            && usize::from(self.used) + usize::from(next.used) <= MAX_BYTES * 3 / 4
    }

    /// `Ok` with the key's index in this page, or `Err` with the index at which it would be inserted.
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8], hash_of: Hash) -> Result<usize, usize> {
        // Prefetch the page's whole index, or the binary search would take its cache misses one after another.
        self.prefetch_slots();
        let upper = upper(hash);
        let first = self.first_at(upper);
        let mut next = first;
        while next < self.count() && self.upper(next) == upper {
            if self.key(next) == key {
                return Ok(next);
            }
            next += 1;
        }
        if next == first {
            return Err(first);
        }
        // The key is absent, but others share the upper half of its hash. Find its place among them by full hash, and then by key.
        Err(partition_point(first..next, |slot| self.order(slot, hash, key, hash_of) == Ordering::Less))
    }

    #[inline]
    pub fn prefetch_slots(&self) {
        prefetch::prefix(&*self.buffer, self.slots_len());
    }

    /// Prefetches the record at index `slot`. Only the record itself has its length, so the page's average stands in for that.
    #[inline]
    pub fn prefetch_record(&self, slot: usize) {
        prefetch::prefix(self.tail(slot), (self.records_len() as u32).div_ceil(u32::from(self.count)) as usize);
    }

    /// Prefetches the page's whole buffer.
    pub fn prefetch_all(&self) {
        prefetch::value(&*self.buffer);
    }

    /// Prefetches the list of long keys and values that are stored outside the page. Returns whether the page has such a list.
    #[inline]
    pub fn prefetch_external(&self) -> bool {
        self.external.as_deref().map(prefetch::value).is_some()
    }

    /// The value of the entry at index `slot`, if it exists and is stored outside the page. Does not read the value's bytes.
    pub fn external_value(&self, slot: usize) -> Option<&Bytes> {
        let all = self.external.as_ref().filter(|_| slot < self.count())?;
        Some(all.get(external(self.record(slot).value)?))
    }

    /// The index of the entry with this hash, found without comparing keys. If hashes collide, it may be a nearby entry.
    #[inline]
    pub fn probable_slot(&self, hash: u64) -> usize {
        self.first_at(upper(hash))
    }

    /// Whether the page's first entry sorts at or before this key.
    pub fn starts_at_or_before(&self, hash: u64, key: &[u8], hash_of: Hash) -> bool {
        self.order(0, hash, key, hash_of) != Ordering::Greater
    }

    fn order(&self, slot: usize, hash: u64, key: &[u8], hash_of: Hash) -> Ordering {
        let data = self.key(slot);
        (hash_of(data), data).cmp(&(hash, key))
    }

    #[inline]
    fn first_at(&self, upper: u32) -> usize {
        let (slots, _) = self.buffer[..self.slots_len()].as_chunks::<SLOT_BYTES>();
        slots.partition_point(|[a, b, c, d, ..]| u32::from_le_bytes([*a, *b, *c, *d]) < upper)
    }

    /// `values` are those of the page's keyspace.
    #[inline(always)]
    pub fn entry<'a>(&'a self, slot: usize, values: &'a Option<Box<CompressedValues>>) -> Entry<'a> {
        let Record { key, value, expires_ms, is_collection, is_compressed, .. } = self.record(slot);
        let compressed = if is_compressed { values.as_deref() } else { None };
        debug_assert_eq!(compressed.is_some(), is_compressed);
        Entry { key: self.resolve(key), raw_value: self.resolve(value), expires_ms, is_collection, compressed }
    }

    /// Returns the entry at index `slot`, and records `seconds` as its last use without incrementing its LFU counter.
    #[inline(always)]
    pub fn read<'a>(&'a mut self, slot: usize, seconds: u32, values: &'a Option<Box<CompressedValues>>) -> Entry<'a> {
        let bytes = self.tail_mut(slot);
        let access = record::access(bytes);
        if access.idle(seconds) > 0 {
            record::set_access(bytes, access.seen(seconds));
        }
        self.entry(slot, values)
    }

    #[inline(always)]
    pub fn key(&self, slot: usize) -> &[u8] {
        self.resolve(record::key(self.tail(slot))).slice()
    }

    /// The entry at index `slot` as it is stored, with a long key or value left as a reference to its separate allocation.
    #[inline(always)]
    pub fn record(&self, slot: usize) -> Record<'_> {
        Record::read(self.tail(slot))
    }

    /// When an entry expires, in Unix milliseconds.
    pub fn expires_ms(&self, slot: usize) -> Option<u64> {
        record::expires_ms(self.tail(slot))
    }

    /// When an entry or one of its packed fields expires.
    pub fn due_ms(&self, slot: usize) -> Option<u64> {
        if record::is_collection(self.tail(slot)) {
            let Record { value, expires_ms, is_compressed, .. } = self.record(slot);
            earliest(expires_ms, field_expiry(self.resolve(value).slice(), is_compressed))
        } else {
            self.expires_ms(slot)
        }
    }

    /// The earliest expiry in the page, or `u64::MAX` for none.
    pub fn next_expiry(&self) -> u64 {
        (0..self.count()).filter_map(|slot| self.due_ms(slot)).min().unwrap_or(u64::MAX)
    }

    #[inline]
    pub fn access(&self, slot: usize) -> Access {
        record::access(self.tail(slot))
    }

    /// Updates the LRU time and LFU counter of the entry at index `slot`.
    pub fn touch(&mut self, slot: usize, used: impl Fn(Access) -> Access) {
        let bytes = self.tail_mut(slot);
        record::set_access(bytes, used(record::access(bytes)));
    }

    /// The memory of an entry, including its share of the page's free space.
    pub fn memory_of(&self, slot: usize) -> usize {
        let Record { key, value, .. } = self.record(slot);
        let external = |part| match part {
            Field::Inline(_) => 0,
            Field::External(index) => self.external().memory_of(index),
        };
        let inline = SLOT_BYTES + self.bytes(slot).len();
        inline * self.buffer.len() / usize::from(self.used) + external(key) + external(value)
    }

    /// Inserts a new entry at index `slot`, shifting the later slots.
    pub fn insert(&mut self, slot: usize, hash: u64, entry: Entry<'_>, access: Access) {
        let (key, value) = (self.store(entry.key), self.store(entry.raw_value));
        let record = Record {
            access,
            key,
            value,
            expires_ms: entry.expires_ms,
            is_collection: entry.is_collection,
            is_compressed: entry.is_compressed(),
        };
        let gap = self.make_room(slot, upper(hash), record.len());
        record.write(gap);
    }

    /// Replaces the value and expiry of the entry at index `slot`.
    pub fn replace(&mut self, slot: usize, entry: Entry<'_>, access: Access) {
        self.is_settled = false;
        let Entry { key, raw_value: value, expires_ms, is_collection, .. } = entry;
        let old = self.record(slot);
        let (old_key, old_value, old_len) = (external(old.key), external(old.value), old.len());
        let value = match (old_value, &mut self.external) {
            (Some(index), Some(external)) if value.slice().len() > MAX_INLINE_BYTES => {
                external.replace(index, value.to_bytes());
                Field::External(index)
            }
            _ => {
                self.remove_external(old_value);
                self.store(value)
            }
        };
        let key = old_key.map_or(Field::Inline(key.slice()), Field::External);
        let record = Record { access, key, value, expires_ms, is_collection, is_compressed: entry.is_compressed() };
        let gap = self.resize(slot, old_len, record.len());
        record.write(gap);
    }

    /// Overwrites a value in place if it is not shared and the new one has the same length, expiry and form. Returns whether it did.
    #[inline]
    pub fn overwrite(&mut self, slot: usize, entry: Entry<'_>, used: impl FnOnce(Access) -> Access) -> bool {
        let start = self.start(slot);
        let bytes = &mut self.buffer[start..];
        let record = Record::read(bytes);
        let Record { access, value: old, expires_ms, is_collection, .. } = record;
        match (old, entry.raw_value) {
            _ if record.is_compressed || entry.is_compressed() => return false,
            _ if (expires_ms, is_collection) != (entry.expires_ms, entry.is_collection) => return false,
            (Field::Inline(old), value) if old.len() == value.slice().len() => {
                let (length, end) = (old.len(), record.len());
                bytes[end - length..end].copy_from_slice(value.slice());
            }
            // A new value that has its own allocation is cheaper to share than to copy, so it is left to `replace`.
            (Field::External(index), DataRef::Among(value)) => {
                if !self.external.as_mut().is_some_and(|external| external.overwrite(index, value)) {
                    return false;
                }
            }
            _ => return false,
        }
        record::set_access(bytes, used(access));
        record::set_form(bytes, Form::Plain);
        self.is_settled = false;
        true
    }

    pub fn form_and_access(&self, slot: usize) -> (Form, Access) {
        let bytes = self.tail(slot);
        (record::form(bytes), record::access(bytes))
    }

    /// The stored bytes of the value at index `slot`, if it is compressed.
    pub fn compressed_value(&self, slot: usize) -> Option<&[u8]> {
        let record = self.record(slot);
        record.is_compressed.then(|| self.resolve(record.value).slice())
    }

    pub fn mark_incompressible(&mut self, slot: usize) {
        record::set_form(self.tail_mut(slot), Form::Incompressible);
    }

    /// Replaces the value of the entry at index `slot` by another form of it.
    pub fn change_form(&mut self, slot: usize, value: &[u8], form: Form) {
        let Record { access, key, expires_ms, is_collection, .. } = self.record(slot);
        // An external key keeps its index, whatever key is given.
        let key = if let Field::Inline(key) = key { key.to_vec() } else { Vec::new() };
        let is_settled = self.is_settled && form == Form::Compressed;
        self.replace(slot, Entry::plain(&key, DataRef::Among(value), expires_ms, is_collection), access);
        record::set_form(self.tail_mut(slot), form);
        self.is_settled = is_settled;
    }

    /// Sets or clears the expiry of the entry at index `slot`.
    pub fn expire(&mut self, slot: usize, expires_ms: Option<u64>) {
        if record::overwrite_expiry(self.tail_mut(slot), expires_ms) {
            return;
        }
        let bytes = self.bytes(slot).to_vec();
        let record = Record { expires_ms, ..Record::read(&bytes) };
        let gap = self.resize(slot, bytes.len(), record.len());
        record.write(gap);
    }

    pub fn remove(&mut self, slot: usize) {
        let record = self.record(slot);
        let (key, value, length) = (external(record.key), external(record.value), record.len());
        self.remove_external(key);
        self.remove_external(value);
        self.cut_record(slot, length);
        let slots_len = self.slots_len();
        self.buffer.copy_within(SLOT_BYTES * (slot + 1)..slots_len, SLOT_BYTES * slot);
        self.count -= 1;
        self.used -= SLOT_BYTES as u16;
        // Keep no spare room: it would count toward the memory limit, and cause evictions.
        self.shrink(0);
    }

    /// Moves the upper half of the records, by bytes, to a new page.
    pub fn split(&mut self) -> Self {
        let (half, mut at, mut kept) = (self.records_len() / 2, 1, self.record(0).len());
        while at < self.count() - 1 && kept < half {
            kept += self.record(at).len();
            at += 1;
        }
        let mut right = Self::default();
        right.append_from(self, at);
        for slot in at..self.count() {
            let record = self.record(slot);
            let parts = [external(record.key), external(record.value)];
            parts.into_iter().for_each(|part| self.remove_external(part));
        }
        let (used, mut left) = (SLOT_BYTES * at + kept, Self { external: self.external.take(), ..Self::default() });
        left.reallocate(capacity(used + used / 8).min(self.buffer.len()));
        left.copy_records(self, 0..at);
        *self = left;
        right
    }

    /// Appends the entries of the following page.
    pub fn append(&mut self, right: &Self) {
        self.append_from(right, 0);
    }

    /// Appends copies of the entries of the page `from`, starting with its entry at index `slot`.
    fn append_from(&mut self, from: &Self, slot: usize) {
        let (before, slots) = (self.count(), slot..from.count());
        let added: usize = slots.clone().map(|slot| SLOT_BYTES + from.record(slot).len()).sum();
        self.reserve(usize::from(self.used) + added);
        self.copy_records(from, slots);
        if from.external.is_some() {
            (before..self.count()).for_each(|slot| self.adopt_external(slot, from));
        }
    }

    /// Appends records of the page `from` as they are, including their indexes of long keys and values.
    fn copy_records(&mut self, from: &Self, slots: Range<usize>) {
        for slot in slots {
            let (bytes, end) = (from.bytes(slot), self.count());
            self.make_room(end, from.upper(slot), bytes.len()).copy_from_slice(bytes);
        }
    }

    /// After a record was copied from the page `from`, adds its long key or value to this page's list, and updates the record's
    /// indexes.
    fn adopt_external(&mut self, slot: usize, from: &Self) {
        let bytes = self.bytes(slot).to_vec();
        let record = Record::read(&bytes);
        let mut taken = |part| match part {
            Field::External(index) => Field::External(self.insert_external(from.external().get(index).clone())),
            inline => inline,
        };
        let record = Record { key: taken(record.key), value: taken(record.value), ..record };
        let gap = self.resize(slot, bytes.len(), record.len());
        record.write(gap);
    }

    #[inline]
    fn resolve<'a>(&'a self, part: Field<'a>) -> DataRef<'a> {
        match part {
            Field::Inline(bytes) => DataRef::Among(bytes),
            Field::External(index) => DataRef::Alone(self.external().get(index)),
        }
    }

    fn external(&self) -> &External {
        self.external.as_ref().expect("a page with an external record has the list")
    }

    /// Stores a long key or value externally, sharing it if it has its own allocation. A short one stays inline.
    #[inline]
    fn store<'a>(&mut self, data: DataRef<'a>) -> Field<'a> {
        match data.slice() {
            short if short.len() <= MAX_INLINE_BYTES => Field::Inline(short),
            _ => Field::External(self.insert_external(data.to_bytes())),
        }
    }

    fn insert_external(&mut self, bytes: Bytes) -> u16 {
        self.external.get_or_insert_default().insert(bytes)
    }

    fn remove_external(&mut self, index: Option<u16>) {
        let (Some(index), Some(external)) = (index, &mut self.external) else { return };
        external.remove(index);
        self.external.take_if(|external| external.is_empty());
    }

    #[inline]
    fn slots_len(&self) -> usize {
        SLOT_BYTES * self.count()
    }

    #[inline]
    fn records_len(&self) -> usize {
        usize::from(self.used) - self.slots_len()
    }

    #[inline]
    fn upper(&self, slot: usize) -> u32 {
        let at = SLOT_BYTES * slot;
        u32::from_le_bytes(self.buffer[at..at + 4].try_into().expect("four bytes"))
    }

    #[inline]
    fn offset(&self, slot: usize) -> usize {
        let at = SLOT_BYTES * slot + 4;
        usize::from(u16::from_le_bytes([self.buffer[at], self.buffer[at + 1]]))
    }

    fn set_offset(&mut self, slot: usize, offset: usize) {
        let at = SLOT_BYTES * slot + 4;
        self.buffer[at..at + 2].copy_from_slice(&(offset as u16).to_le_bytes());
    }

    fn set_slot(&mut self, slot: usize, upper: u32, offset: usize) {
        let at = SLOT_BYTES * slot;
        self.buffer[at..at + 4].copy_from_slice(&upper.to_le_bytes());
        self.set_offset(slot, offset);
    }

    /// The encoded record of the entry at index `slot`.
    fn bytes(&self, slot: usize) -> &[u8] {
        &self.tail(slot)[..self.record(slot).len()]
    }

    /// Where the record of the entry at index `slot` starts in the buffer.
    #[inline(always)]
    fn start(&self, slot: usize) -> usize {
        self.buffer.len() - self.offset(slot)
    }

    /// The buffer from the start of a record on.
    #[inline(always)]
    fn tail(&self, slot: usize) -> &[u8] {
        &self.buffer[self.start(slot)..]
    }

    #[inline(always)]
    fn tail_mut(&mut self, slot: usize) -> &mut [u8] {
        let start = self.start(slot);
        &mut self.buffer[start..]
    }

    /// Adds a slot at index `slot` with a record of `length` bytes, and returns that record to be filled.
    fn make_room(&mut self, slot: usize, upper: u32, length: usize) -> &mut [u8] {
        self.reserve(usize::from(self.used) + SLOT_BYTES + length);
        let (slots_len, offset) = (self.slots_len(), self.records_len() + length);
        self.buffer.copy_within(SLOT_BYTES * slot..slots_len, SLOT_BYTES * (slot + 1));
        self.count += 1;
        self.is_settled = false;
        self.used += (SLOT_BYTES + length) as u16;
        self.set_slot(slot, upper, offset);
        &mut self.tail_mut(slot)[..length]
    }

    /// Changes the length of a record, and returns its bytes to be overwritten.
    fn resize(&mut self, slot: usize, old: usize, new: usize) -> &mut [u8] {
        if old != new {
            self.cut_record(slot, old);
            self.reserve(usize::from(self.used) + new);
            self.used += new as u16;
            self.set_offset(slot, self.records_len());
            self.shrink(usize::from(self.used) / 8);
        }
        &mut self.tail_mut(slot)[..new]
    }

    /// Removes a record of `length` bytes, and closes the gap. The caller must remove its slot, or give that another record.
    fn cut_record(&mut self, slot: usize, length: usize) {
        let (newest, start, offset) = (self.buffer.len() - self.records_len(), self.start(slot), self.offset(slot));
        self.used -= length as u16;
        if newest == start {
            return;
        }
        self.buffer.copy_within(newest..start, newest + length);
        for other in 0..self.count() {
            let own = self.offset(other);
            self.set_offset(other, if own > offset { own - length } else { own });
        }
    }

    fn reserve(&mut self, bytes: usize) {
        if bytes > self.buffer.len() {
            self.reallocate(capacity(bytes));
        }
    }

    /// Shrinks the buffer, leaving `room` spare bytes.
    pub fn shrink(&mut self, room: usize) {
        let wanted = capacity(usize::from(self.used) + room);
        if wanted < self.buffer.len() {
            self.reallocate(wanted);
        }
    }

    fn reallocate(&mut self, capacity: usize) {
        let mut buffer = Vec::with_capacity(capacity);
        buffer.extend_from_slice(&self.buffer[..self.slots_len()]);
        buffer.resize(capacity - self.records_len(), 0);
        buffer.extend_from_slice(&self.buffer[self.buffer.len() - self.records_len()..]);
        self.buffer = buffer.into_boxed_slice();
    }
}

/// Rounds up to an allocator size class. There are four between consecutive powers of two.
pub(super) fn capacity(bytes: usize) -> usize {
    let step = (bytes.next_power_of_two() / 8).max(16);
    bytes.next_multiple_of(step)
}

fn upper(hash: u64) -> u32 {
    (hash >> 32) as u32
}

fn external(part: Field<'_>) -> Option<u16> {
    match part {
        Field::Inline(_) => None,
        Field::External(index) => Some(index),
    }
}
