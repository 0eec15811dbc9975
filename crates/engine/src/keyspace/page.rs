//! Some tens of entries that follow each other, in one piece of memory.
//!
//! First come the slots, six bytes each: the upper half of the hash, and where the record begins behind the slots. Then the
//! records in the same order without a gap: what changes in length moves those behind it, which are a few KiB at most. So
//! nothing is ever left unused but the end, and the piece grows by an eighth or a quarter, as allocators round it anyway.

use std::cmp::Ordering;

use bytes::Bytes;

use super::access::Access;
use super::entry::Entry;
use super::outside::Outside;
use super::place::{Hash, partition_point};
use super::record::{self, LONG, Part, Record};
use keyval_messages::chain::{DataRef, Value};
use keyval_types::near;

/// More entries than these, and a page is split.
const MOST: usize = 64;
/// More bytes than these, and a page is split.
const MOST_BYTES: usize = 4_096;
/// Bytes of a slot.
const SLOT: usize = 6;
// Four of the longest values fit, with keys of 32 bytes and ends. Three would leave an eighth of their memory unused, or more.
const _: () = assert!(4 * (SLOT + record::AROUND + 32 + LONG) <= MOST_BYTES);

/// Some tens of entries.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    buffer: Box<[u8]>,
    /// Long keys and values, if it has any.
    outside: Option<Box<Outside>>,
    count: u16,
    used: u16,
}

impl Page {
    /// A page of the first of these, which stand in this order, each with its hash; and how many they are. It has the memory that it needs.
    ///
    /// What is long is taken out of them. To share it would take a count in memory of its own, which stays when the other share has gone.
    pub fn of(entries: &mut [(u64, Bytes, Value)], access: Access) -> (Self, usize) {
        let (mut count, mut used, mut long) = (0, 0, 0);
        for (_, key, Value { data, expires_ms }) in entries.iter().take(MOST) {
            let mut numbers = long..;
            let [key, value] = [key, data].map(|bytes| match bytes.len() {
                ..=LONG => Part::Inside(bytes),
                _ => Part::Outside(numbers.next().expect("they have no end")),
            });
            let more = SLOT + Record { access, key, value, expires_ms: *expires_ms, is_collection: false }.len();
            if count > 0 && used + more > MOST_BYTES {
                break;
            }
            (count, used, long) = (count + 1, used + more, numbers.start);
        }
        let mut page = Self {
            buffer: vec![0; capacity(used)].into_boxed_slice(),
            outside: (long > 0).then(|| Box::new(Outside::with_room(long.into()))),
            count: count as u16,
            used: used as u16,
        };
        let (base, mut offset) = (page.records(), 0);
        for (slot, (hash, key, Value { data, expires_ms })) in entries[..count].iter_mut().enumerate() {
            let [key, value] = [key, data].map(|bytes| match bytes.len() {
                ..=LONG => Part::Inside(bytes),
                _ => Part::Outside(page.keep_outside(std::mem::take(bytes))),
            });
            let record = Record { access, key, value, expires_ms: *expires_ms, is_collection: false };
            page.set_slot(slot, upper(*hash), offset);
            record.write(&mut page.buffer[base + offset..][..record.len()]);
            offset += record.len();
        }
        (page, count)
    }

    /// How many entries.
    #[inline]
    pub fn count(&self) -> usize {
        self.count.into()
    }

    /// What it has allocated.
    pub fn memory(&self) -> usize {
        self.buffer.len() + self.outside.as_deref().map_or(0, Outside::memory)
    }

    /// Whether it is to be split.
    pub fn is_large(&self) -> bool {
        self.count() > 1 && (self.count() > MOST || usize::from(self.used) > MOST_BYTES)
    }

    /// Whether it is to be merged with a neighbour.
    pub fn is_small(&self) -> bool {
        self.count() < MOST / 4 && usize::from(self.used) < MOST_BYTES / 4
    }

    /// Whether this and that make up a page that is not to be split soon.
    pub fn fits(&self, next: &Self) -> bool {
        self.count() + next.count() <= MOST * 3 / 4
            && usize::from(self.used) + usize::from(next.used) <= MOST_BYTES * 3 / 4
    }

    /// Where a key stands, or would.
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8], hash_of: Hash) -> Result<usize, usize> {
        // A search alone would wait for one of its lines after the other.
        self.approach();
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
        // Others with the same upper half: the whole hash decides, then the key.
        Err(partition_point(first..next, |slot| self.order(slot, hash, key, hash_of) == Ordering::Less))
    }

    /// Brings the slots near.
    #[inline]
    pub fn approach(&self) {
        near::front(&*self.buffer, self.records());
    }

    /// The same with all records.
    pub fn approach_all(&self) {
        near::front(&*self.buffer, self.used.into());
    }

    /// The same with what leads to long keys and values. Says whether it has any.
    #[inline]
    pub fn approach_outside(&self) -> bool {
        self.outside.as_deref().map(near::all).is_some()
    }

    /// The value in a slot, if there is that slot and it lies outside. It is not looked at.
    pub fn long_value(&self, slot: usize) -> Option<&Bytes> {
        let all = self.outside.as_ref().filter(|_| slot < self.count())?;
        Some(all.get(outside(self.record(slot).value)?))
    }

    /// Where a key with this hash would stand, or one beside it.
    #[inline]
    pub fn near(&self, hash: u64) -> usize {
        self.first_at(upper(hash))
    }

    /// Whether the first entry stands at this place or before it.
    pub fn begins_by(&self, hash: u64, key: &[u8], hash_of: Hash) -> bool {
        self.order(0, hash, key, hash_of) != Ordering::Greater
    }

    fn order(&self, slot: usize, hash: u64, key: &[u8], hash_of: Hash) -> Ordering {
        let held = self.key(slot);
        (hash_of(held), held).cmp(&(hash, key))
    }

    #[inline]
    fn first_at(&self, upper: u32) -> usize {
        let (slots, _) = self.buffer[..self.records()].as_chunks::<SLOT>();
        slots.partition_point(|[a, b, c, d, ..]| u32::from_le_bytes([*a, *b, *c, *d]) < upper)
    }

    /// An entry.
    #[inline(always)]
    pub fn entry(&self, slot: usize) -> Entry<'_> {
        self.entry_of(self.record(slot))
    }

    /// The same for who reads it at this second, which is noted.
    #[inline(always)]
    pub fn read(&mut self, slot: usize, seconds: u32) -> Entry<'_> {
        let span = self.span(slot);
        let access = record::access(&self.buffer[span.clone()]);
        if access.idle(seconds) > 0 {
            record::set_access(&mut self.buffer[span.clone()], access.seen(seconds));
        }
        self.entry_of(Record::read(&self.buffer[span]))
    }

    #[inline(always)]
    fn entry_of<'a>(&'a self, Record { key, value, expires_ms, is_collection, .. }: Record<'a>) -> Entry<'a> {
        Entry { key: self.held(key), value: self.held(value), expires_ms, is_collection }
    }

    /// The key of an entry.
    #[inline(always)]
    pub fn key(&self, slot: usize) -> &[u8] {
        self.held(record::key(self.bytes(slot))).slice()
    }

    /// An entry as it is written.
    #[inline(always)]
    pub fn record(&self, slot: usize) -> Record<'_> {
        Record::read(self.bytes(slot))
    }

    /// When an entry ends.
    pub fn end(&self, slot: usize) -> Option<u64> {
        record::expires_ms(self.bytes(slot))
    }

    /// When the first of them ends; the end of time for never.
    pub fn due(&self) -> u64 {
        (0..self.count()).filter_map(|slot| self.end(slot)).min().unwrap_or(u64::MAX)
    }

    /// When and how often an entry was used.
    #[inline]
    pub fn access(&self, slot: usize) -> Access {
        record::access(self.bytes(slot))
    }

    /// An entry was used.
    pub fn touch(&mut self, slot: usize, used: impl Fn(Access) -> Access) {
        let at = self.records() + self.offset(slot);
        let bytes = &mut self.buffer[at..];
        record::set_access(bytes, used(record::access(bytes)));
    }

    /// What an entry takes of memory, with its share in what its page keeps free.
    pub fn bytes_of(&self, slot: usize) -> usize {
        let Record { key, value, .. } = self.record(slot);
        let outside = |part| match part {
            Part::Inside(_) => 0,
            Part::Outside(number) => self.outside().memory_of(number),
        };
        let inside = SLOT + self.bytes(slot).len();
        inside * self.buffer.len() / usize::from(self.used) + outside(key) + outside(value)
    }

    /// Writes a new entry before a slot.
    pub fn insert(&mut self, slot: usize, hash: u64, entry: Entry<'_>, access: Access) {
        let (key, value) = (self.keep(entry.key), self.keep(entry.value));
        let record = Record { access, key, value, expires_ms: entry.expires_ms, is_collection: entry.is_collection };
        let gap = self.open(slot, upper(hash), record.len());
        record.write(gap);
    }

    /// Writes another value for the key in a slot.
    pub fn replace(&mut self, slot: usize, entry: Entry<'_>, access: Access) {
        let Entry { key, value, expires_ms, is_collection } = entry;
        let old = self.record(slot);
        let (old_key, old_value, old_len) = (outside(old.key), outside(old.value), old.len());
        let value = match (old_value, &mut self.outside) {
            (Some(number), Some(outside)) if value.slice().len() > LONG => {
                outside.exchange(number, value.to_bytes());
                Part::Outside(number)
            }
            _ => {
                self.drop_outside(old_value);
                self.keep(value)
            }
        };
        let key = old_key.map_or(Part::Inside(key.slice()), Part::Outside);
        let record = Record { access, key, value, expires_ms, is_collection };
        let gap = self.resize(slot, old_len, record.len());
        record.write(gap);
    }

    /// Overwrites a value in place if it is not shared and the new one has the same length, expiry and form. Returns whether it did.
    #[inline]
    pub fn overwrite(&mut self, slot: usize, entry: Entry<'_>, used: impl FnOnce(Access) -> Access) -> bool {
        let span = self.span(slot);
        let bytes = &mut self.buffer[span];
        let Record { access, value: old, expires_ms, is_collection, .. } = Record::read(bytes);
        match (old, entry.value) {
            _ if (expires_ms, is_collection) != (entry.expires_ms, entry.is_collection) => return false,
            (Part::Inside(old), value) if old.len() == value.slice().len() => {
                let from = bytes.len() - old.len();
                bytes[from..].copy_from_slice(value.slice());
            }
            // One that has memory of its own is cheaper to share.
            (Part::Outside(number), DataRef::Among(value)) => {
                if !self.outside.as_mut().is_some_and(|outside| outside.overwrite(number, value)) {
                    return false;
                }
            }
            _ => return false,
        }
        record::set_access(bytes, used(access));
        true
    }

    /// Sets when the entry in a slot ends.
    pub fn expire(&mut self, slot: usize, expires_ms: Option<u64>) {
        let bytes = self.bytes(slot).to_vec();
        let record = Record { expires_ms, ..Record::read(&bytes) };
        let gap = self.resize(slot, bytes.len(), record.len());
        record.write(gap);
    }

    /// Takes an entry out.
    pub fn remove(&mut self, slot: usize) {
        let record = self.record(slot);
        let (key, value, length) = (outside(record.key), outside(record.value), record.len());
        self.drop_outside(key);
        self.drop_outside(value);
        let (base, used) = (self.records(), usize::from(self.used));
        let at = base + self.offset(slot);
        for later in slot + 1..self.count() {
            self.set_offset(later, self.offset(later) - length);
        }
        self.buffer.copy_within(SLOT * (slot + 1)..at, SLOT * slot);
        self.buffer.copy_within(at + length..used, at - SLOT);
        self.count -= 1;
        self.used -= (SLOT + length) as u16;
        // No room is kept for what has gone: it would count as taken, and other keys would give way for it.
        self.fit(0);
    }

    /// Splits the page; what is returned follows it.
    pub fn split(&mut self) -> Self {
        let half = (usize::from(self.used) - self.records()) / 2;
        let at = (1..self.count() - 1).find(|slot| self.offset(*slot) >= half).unwrap_or(self.count() - 1);
        let mut right = Self::default();
        right.take(self, at);
        let cut = self.offset(at);
        let base = self.records();
        for slot in at..self.count() {
            let record = self.record(slot);
            let parts = [outside(record.key), outside(record.value)];
            parts.into_iter().for_each(|part| self.drop_outside(part));
        }
        self.buffer.copy_within(base..base + cut, SLOT * at);
        self.count = at as u16;
        self.used = (SLOT * at + cut) as u16;
        self.fit(usize::from(self.used) / 8);
        right
    }

    /// Appends what follows.
    pub fn append(&mut self, right: &Self) {
        self.take(right, 0);
    }

    /// Appends copies of the entries of another page from a slot on.
    fn take(&mut self, from: &Self, slot: usize) {
        let count = from.count() - slot;
        let bytes = &from.buffer[from.records() + from.offset(slot)..usize::from(from.used)];
        let (base, used, before) = (self.records(), usize::from(self.used), self.count());
        self.reserve(used + SLOT * count + bytes.len());
        self.buffer.copy_within(base..used, base + SLOT * count);
        self.count += count as u16;
        self.used += (SLOT * count + bytes.len()) as u16;
        let end = usize::from(self.used);
        self.buffer[end - bytes.len()..end].copy_from_slice(bytes);
        let shift = used - base;
        for one in 0..count {
            self.set_slot(before + one, from.upper(slot + one), from.offset(slot + one) - from.offset(slot) + shift);
        }
        if from.outside.is_some() {
            (before..before + count).for_each(|slot| self.take_outside(slot, from));
        }
    }

    /// A record was copied from another page: what it has outside is taken over, under numbers of this page.
    fn take_outside(&mut self, slot: usize, from: &Self) {
        let bytes = self.bytes(slot).to_vec();
        let record = Record::read(&bytes);
        let mut taken = |part| match part {
            Part::Outside(number) => Part::Outside(self.keep_outside(from.outside().get(number).clone())),
            inside => inside,
        };
        let record = Record { key: taken(record.key), value: taken(record.value), ..record };
        let gap = self.resize(slot, bytes.len(), record.len());
        record.write(gap);
    }

    #[inline]
    fn held<'a>(&'a self, part: Part<'a>) -> DataRef<'a> {
        match part {
            Part::Inside(bytes) => DataRef::Among(bytes),
            Part::Outside(number) => DataRef::Alone(self.outside().get(number)),
        }
    }

    fn outside(&self) -> &Outside {
        self.outside.as_ref().expect("a record with a number has something outside")
    }

    /// Keeps what is long outside: shared, if it has memory of its own.
    #[inline]
    fn keep<'a>(&mut self, held: DataRef<'a>) -> Part<'a> {
        match held.slice() {
            short if short.len() <= LONG => Part::Inside(short),
            _ => Part::Outside(self.keep_outside(held.to_bytes())),
        }
    }

    fn keep_outside(&mut self, bytes: Bytes) -> u16 {
        self.outside.get_or_insert_default().keep(bytes)
    }

    fn drop_outside(&mut self, number: Option<u16>) {
        let (Some(number), Some(outside)) = (number, &mut self.outside) else { return };
        outside.forget(number);
        self.outside.take_if(|outside| outside.is_empty());
    }

    #[inline]
    fn records(&self) -> usize {
        SLOT * self.count()
    }

    #[inline]
    fn upper(&self, slot: usize) -> u32 {
        let at = SLOT * slot;
        u32::from_le_bytes(self.buffer[at..at + 4].try_into().expect("four bytes"))
    }

    #[inline]
    fn offset(&self, slot: usize) -> usize {
        let at = SLOT * slot + 4;
        usize::from(u16::from_le_bytes([self.buffer[at], self.buffer[at + 1]]))
    }

    fn set_offset(&mut self, slot: usize, offset: usize) {
        let at = SLOT * slot + 4;
        self.buffer[at..at + 2].copy_from_slice(&(offset as u16).to_le_bytes());
    }

    fn set_slot(&mut self, slot: usize, upper: u32, offset: usize) {
        let at = SLOT * slot;
        self.buffer[at..at + 4].copy_from_slice(&upper.to_le_bytes());
        self.set_offset(slot, offset);
    }

    /// The bytes of a record.
    #[inline(always)]
    pub fn bytes(&self, slot: usize) -> &[u8] {
        &self.buffer[self.span(slot)]
    }

    #[inline(always)]
    fn span(&self, slot: usize) -> std::ops::Range<usize> {
        let base = self.records();
        let until = if slot + 1 < self.count() { base + self.offset(slot + 1) } else { self.used.into() };
        base + self.offset(slot)..until
    }

    /// Makes room for a new record before a slot.
    fn open(&mut self, slot: usize, upper: u32, length: usize) -> &mut [u8] {
        let (base, used) = (self.records(), usize::from(self.used));
        let offset = if slot < self.count() { self.offset(slot) } else { used - base };
        self.reserve(used + SLOT + length);
        self.buffer.copy_within(base + offset..used, base + SLOT + offset + length);
        self.buffer.copy_within(SLOT * slot..base + offset, SLOT * (slot + 1));
        self.count += 1;
        self.used = (used + SLOT + length) as u16;
        self.set_slot(slot, upper, offset);
        for later in slot + 1..self.count() {
            self.set_offset(later, self.offset(later) + length);
        }
        let at = base + SLOT + offset;
        &mut self.buffer[at..at + length]
    }

    /// Gives a record another length.
    fn resize(&mut self, slot: usize, old: usize, new: usize) -> &mut [u8] {
        let (base, used) = (self.records(), usize::from(self.used));
        let at = base + self.offset(slot);
        if old != new {
            self.reserve(used + new - old.min(new));
            self.buffer.copy_within(at + old..used, at + new);
            self.used = (used + new - old) as u16;
            for later in slot + 1..self.count() {
                self.set_offset(later, self.offset(later) + new - old);
            }
            self.fit(usize::from(self.used) / 8);
        }
        &mut self.buffer[at..at + new]
    }

    fn reserve(&mut self, bytes: usize) {
        if bytes > self.buffer.len() {
            self.reallocate(capacity(bytes));
        }
    }

    /// Gives memory back, but for room for so many more bytes.
    fn fit(&mut self, room: usize) {
        let wanted = capacity(usize::from(self.used) + room);
        if wanted < self.buffer.len() {
            self.reallocate(wanted);
        }
    }

    fn reallocate(&mut self, capacity: usize) {
        let mut buffer = Vec::with_capacity(capacity);
        buffer.extend_from_slice(&self.buffer[..self.used.into()]);
        buffer.resize(capacity, 0);
        self.buffer = buffer.into_boxed_slice();
    }
}

/// Four steps from each power of two to the next, as allocators have them.
pub(super) fn capacity(bytes: usize) -> usize {
    let step = (bytes.next_power_of_two() / 8).max(16);
    bytes.next_multiple_of(step)
}

fn upper(hash: u64) -> u32 {
    (hash >> 32) as u32
}

fn outside(part: Part<'_>) -> Option<u16> {
    match part {
        Part::Inside(_) => None,
        Part::Outside(number) => Some(number),
    }
}
