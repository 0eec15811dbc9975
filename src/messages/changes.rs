//! Packs many changes into byte buffers, so that a small change needs no allocation of its own. Archives store this same encoding.
//!
//! A change is a kind byte, then its key and value, each prefixed with its length in LEB128, then its expiry if it has one. A
//! small `SET` has three bytes of overhead. Decoding never sizes an allocation by a number that it has read, and reports damaged
//! input as an error.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::chain::{Change, ChangeRef, DataRef, RecordKind, Value};
use crate::pool::Pool;

/// A change with at least this many bytes of key and value is shared rather than copied into the buffer.
pub const LARGE_CHANGE_BYTES: usize = 4 << 10;

/// A new buffer is started once the current one has this many bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// [`Changes::take`] keeps a buffer for reuse only up to this capacity.
const MAX_KEPT_CAPACITY: usize = 4 << 10;

/// A decoded key or value of at least this length is copied, because a slice of it would keep the whole buffer alive.
const MIN_COPIED_BYTES: usize = 512;

const PUT: u8 = 0;
const PUT_WITH_EXPIRY: u8 = 1;
const DELETE: u8 = 2;
const PERSIST: u8 = 3;
const EXPIRE: u8 = 4;
const CLEAR: u8 = 5;
const PUT_COLLECTION: u8 = 6;
const PUT_COLLECTION_WITH_EXPIRY: u8 = 7;
const PUT_ELEMENT: u8 = 8;
const PUT_ELEMENT_WITH_EXPIRY: u8 = 9;
const DELETE_ELEMENT: u8 = 10;

/// A packed sequence of changes. A [`Change::Clear`] discards the changes before it, and is stored as a flag.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "Vec<Change>", from = "Vec<Change>")]
pub struct Changes {
    starts_with_clear: bool,
    parts: Vec<OpenSegment>,
    /// The newest small changes, which follow `parts`. Kept outside `parts` because one more indirection per change would cost as
    /// much as encoding it.
    buffer: BytesMut,
}

#[derive(Clone, Debug, PartialEq)]
enum OpenSegment {
    /// Any number of small changes, encoded back to back.
    Small(BytesMut),
    Large(Change),
}

/// A borrowed segment of [`Changes`]. It contains only whole changes.
#[derive(Clone, Copy, Debug)]
pub enum ChangeSegment<'a> {
    /// Any number of encoded changes.
    Small(&'a [u8]),
    /// One large change, which is encoded only on demand.
    Large(&'a Change),
}

impl<'a> ChangeSegment<'a> {
    /// An upper bound on the encoded size.
    pub fn max_encoded_len(self) -> usize {
        match self {
            Self::Small(buffer) => buffer.len(),
            Self::Large(change) => max_encoded_len(change.into()),
        }
    }

    /// The segment in its encoded form. A large change is encoded by this call.
    pub fn encoded(self) -> Cow<'a, [u8]> {
        match self {
            Self::Small(buffer) => Cow::Borrowed(buffer),
            Self::Large(change) => Cow::Owned(written(change)),
        }
    }
}

impl Changes {
    /// Moves all changes out, leaving `self` empty. A small batch is copied into `pool` so that `self` can reuse its buffer, which
    /// avoids an allocation here and a deallocation on another thread.
    pub fn take(&mut self, pool: &mut Pool) -> Self {
        if self.buffer.capacity() > MAX_KEPT_CAPACITY || !self.parts.is_empty() {
            return std::mem::take(self);
        }
        let buffer = pool.write_buffer(|buffer| buffer.extend_from_slice(&self.buffer));
        self.buffer.clear();
        Self { starts_with_clear: std::mem::take(&mut self.starts_with_clear), parts: Vec::new(), buffer }
    }

    /// Collects the changes that `push` adds, in a buffer from the pool.
    pub fn build_in(pool: &mut Pool, push: impl FnOnce(&mut Self)) -> Self {
        let mut changes = Self::default();
        let buffer = pool.write_buffer(|buffer| {
            std::mem::swap(buffer, &mut changes.buffer);
            push(&mut changes);
            std::mem::swap(buffer, &mut changes.buffer);
        });
        Self { buffer, ..changes }
    }

    /// Whether there are no changes, not even a [`Change::Clear`].
    pub fn is_empty(&self) -> bool {
        !self.starts_with_clear && self.parts.is_empty() && self.buffer.is_empty()
    }

    /// Appends changes that [`put_change`] has encoded. They must be small, and must not include a [`Change::Clear`].
    #[inline]
    pub fn push_encoded(&mut self, encoded: &[u8]) {
        self.open().extend_from_slice(encoded);
    }

    /// Appends a change.
    pub fn push<'a>(&mut self, change: impl Into<ChangeRef<'a>>) {
        match change.into() {
            ChangeRef::Clear if self.parts.is_empty() => {
                self.starts_with_clear = true;
                self.buffer.clear();
            }
            // Drop the buffer too: its spare capacity shares an allocation with the last part, and would keep that alive.
            ChangeRef::Clear => *self = Self { starts_with_clear: true, ..Self::default() },
            change if change.data_bytes() >= LARGE_CHANGE_BYTES => self.push_large(change.to_change()),
            change => {
                let buffer = self.open();
                buffer.reserve(max_encoded_len(change));
                put_change(buffer, change);
            }
        }
    }

    fn push_large(&mut self, change: Change) {
        self.close();
        self.parts.push(OpenSegment::Large(change));
    }

    /// The buffer to append the next small change to. Starts a new one if the current one is full.
    #[inline]
    fn open(&mut self) -> &mut BytesMut {
        if self.buffer.len() >= BUFFER_BYTES {
            self.close();
            // A batch that has filled one buffer will probably fill the next.
            self.buffer.reserve(BUFFER_BYTES + LARGE_CHANGE_BYTES);
        }
        &mut self.buffer
    }

    fn close(&mut self) {
        if !self.buffer.is_empty() {
            self.parts.push(OpenSegment::Small(self.buffer.split()));
        }
    }

    /// Whether the changes begin with a [`Change::Clear`].
    pub fn starts_with_clear(&self) -> bool {
        self.starts_with_clear
    }

    /// An upper bound on the encoded size.
    pub fn bytes(&self) -> usize {
        self.segments().map(ChangeSegment::max_encoded_len).sum()
    }

    /// The segments in order, without the leading [`Change::Clear`] if there is one.
    pub fn segments(&self) -> impl Iterator<Item = ChangeSegment<'_>> {
        let parts = self.parts.iter().map(|part| match part {
            OpenSegment::Small(buffer) => ChangeSegment::Small(buffer),
            OpenSegment::Large(change) => ChangeSegment::Large(change),
        });
        parts.chain((!self.buffer.is_empty()).then_some(ChangeSegment::Small(&self.buffer)))
    }

    /// The encoded bytes of each segment.
    pub fn encoded_segments(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.segments().map(ChangeSegment::encoded)
    }

    /// Decodes the changes, including a leading [`Change::Clear`].
    pub fn iter(&self) -> impl Iterator<Item = Change> {
        let small = |buffer: &[u8]| read_all(Bytes::copy_from_slice(buffer)).expect("this process encoded the buffer");
        let parts = self.parts.iter().flat_map(move |part| match part {
            OpenSegment::Small(buffer) => small(buffer),
            OpenSegment::Large(change) => vec![change.clone()],
        });
        self.starts_with_clear.then_some(Change::Clear).into_iter().chain(parts).chain(small(&self.buffer))
    }
}

impl From<Vec<Change>> for Changes {
    fn from(changes: Vec<Change>) -> Self {
        let mut all = Self::default();
        changes.iter().for_each(|change| all.push(change));
        all
    }
}

impl From<Changes> for Vec<Change> {
    fn from(changes: Changes) -> Self {
        changes.iter().collect()
    }
}

fn written(change: &Change) -> Vec<u8> {
    let change = ChangeRef::from(change);
    let mut buffer = Vec::with_capacity(max_encoded_len(change));
    put_change(&mut buffer, change);
    buffer
}

/// An upper bound on the encoded size of a change.
#[inline]
pub fn max_encoded_len(change: ChangeRef<'_>) -> usize {
    1 + 3 * 10 + change.data_bytes()
}

/// Appends the encoding of a change.
#[inline]
pub fn put_change(buffer: &mut impl BufMut, change: ChangeRef<'_>) {
    // Fast path for the most common change: a put with a short key and no expiry.
    if let ChangeRef::Put(key, data, None) = change
        && key.len() < 0x80
    {
        buffer.put_slice(&[PUT, key.len() as u8]);
        buffer.put_slice(key);
        put_number(buffer, data.slice().len() as u64);
        return buffer.put_slice(data.slice());
    }
    put_any_change(buffer, change);
}

fn put_any_change(buffer: &mut impl BufMut, change: ChangeRef<'_>) {
    let (kind, parts, expires_ms): (u8, [&[u8]; 2], Option<u64>) = match change {
        ChangeRef::Put(key, data, None) => (PUT, [key, data.slice()], None),
        ChangeRef::Put(key, data, expires_ms) => (PUT_WITH_EXPIRY, [key, data.slice()], expires_ms),
        ChangeRef::Delete(key) => (DELETE, [key, &[]], None),
        ChangeRef::Expire(key, None) => (PERSIST, [key, &[]], None),
        ChangeRef::Expire(key, expires_ms) => (EXPIRE, [key, &[]], expires_ms),
        ChangeRef::Clear => (CLEAR, [&[], &[]], None),
        ChangeRef::PutCollection(key, data, None) => (PUT_COLLECTION, [key, data.slice()], None),
        ChangeRef::PutCollection(key, data, expires_ms) => {
            (PUT_COLLECTION_WITH_EXPIRY, [key, data.slice()], expires_ms)
        }
        ChangeRef::PutElement(key, data, None) => (PUT_ELEMENT, [key, data.slice()], None),
        ChangeRef::PutElement(key, data, expires_ms) => (PUT_ELEMENT_WITH_EXPIRY, [key, data.slice()], expires_ms),
        ChangeRef::DeleteElement(key) => (DELETE_ELEMENT, [key, &[]], None),
    };
    buffer.put_u8(kind);
    for part in &parts[..field_count(kind)] {
        put_number(buffer, part.len() as u64);
        buffer.put_slice(part);
    }
    if let Some(expires_ms) = expires_ms {
        put_number(buffer, expires_ms);
    }
}

fn field_count(kind: u8) -> usize {
    match kind {
        CLEAR => 0,
        DELETE | PERSIST | EXPIRE | DELETE_ELEMENT => 1,
        _ => 2,
    }
}

/// Maps the kind byte of an encoded put to the kind of record that it stores.
#[inline]
fn record_kind(kind: u8) -> RecordKind {
    match kind {
        PUT | PUT_WITH_EXPIRY => RecordKind::String,
        PUT_COLLECTION | PUT_COLLECTION_WITH_EXPIRY => RecordKind::Collection,
        _ => RecordKind::Element,
    }
}

/// Appends a number in LEB128.
#[inline(always)]
pub fn put_number(buffer: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        buffer.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    buffer.put_u8(number as u8);
}

/// The length of the longest prefix of whole encoded changes that fits in `room` bytes. It includes the first change even if that
/// is larger.
pub fn prefix_within(buffer: &[u8], room: usize) -> usize {
    if buffer.len() <= room {
        return buffer.len();
    }
    let (mut reader, mut whole) = (Reader::new(buffer), 0);
    while whole == 0 || reader.offset() <= room {
        whole = reader.offset();
        if reader.change_ref().is_none() {
            return buffer.len();
        }
    }
    whole
}

/// Decodes a buffer of changes.
///
/// # Errors
/// If the buffer contains anything but valid changes.
pub fn read_all(buffer: Bytes) -> Result<Vec<Change>, String> {
    let (mut reader, mut changes) = (Reader::new(buffer), Vec::new());
    while !reader.is_at_end() {
        changes.push(reader.change().ok_or_else(|| format!("no valid change at byte {}", reader.offset))?);
    }
    Ok(changes)
}

/// Decodes numbers and changes. Its methods return `None` at the end of the input, and on invalid input.
#[derive(Clone, Debug)]
pub struct Reader<T = Bytes> {
    input: T,
    offset: usize,
}

impl Reader {
    /// Decodes the next change. None at the end of the input, or if the input is invalid.
    pub fn change(&mut self) -> Option<Change> {
        let change = advance(&self.input, &mut self.offset, take_change)?;
        let own = |part: &[u8]| match part.len() < MIN_COPIED_BYTES {
            true => self.input.slice_ref(part),
            false => Bytes::copy_from_slice(part),
        };
        let value = |data: DataRef<'_>, expires_ms| Value { data: own(data.slice()), expires_ms };
        Some(match change {
            ChangeRef::Put(key, data, expires_ms) => Change::Put(own(key), value(data, expires_ms)),
            ChangeRef::Delete(key) => Change::Delete(own(key)),
            ChangeRef::Expire(key, expires_ms) => Change::Expire(own(key), expires_ms),
            ChangeRef::Clear => Change::Clear,
            ChangeRef::PutCollection(key, data, expires_ms) => Change::PutCollection(own(key), value(data, expires_ms)),
            ChangeRef::PutElement(key, data, expires_ms) => Change::PutElement(own(key), value(data, expires_ms)),
            ChangeRef::DeleteElement(key) => Change::DeleteElement(own(key)),
        })
    }
}

impl<'a> Reader<&'a [u8]> {
    /// Decodes the next change, borrowing its key and value from the input.
    #[inline]
    pub fn change_ref(&mut self) -> Option<ChangeRef<'a>> {
        advance(self.input, &mut self.offset, take_change)
    }

    /// The input from the given offset up to the current one.
    pub fn since(&self, offset: usize) -> &'a [u8] {
        &self.input[offset..self.offset]
    }
}

impl<T: AsRef<[u8]>> Reader<T> {
    /// A reader at the start of the input.
    pub fn new(buffer: T) -> Self {
        Self::at(buffer, 0)
    }

    /// A reader at the given offset.
    pub fn at(buffer: T, offset: usize) -> Self {
        Self { input: buffer, offset }
    }

    /// The number of input bytes before the read position.
    pub fn offset(&self) -> usize {
        self.offset
    }

    /// Whether the whole input has been read.
    pub fn is_at_end(&self) -> bool {
        self.offset == self.input.as_ref().len()
    }

    /// Decodes the next LEB128 number. None if it is truncated or overflows a `u64`.
    #[inline]
    pub fn number(&mut self) -> Option<u64> {
        advance(self.input.as_ref(), &mut self.offset, take_number)
    }

    /// Skips the next change, and returns the position of its key. None for a [`Change::Clear`].
    pub fn key(&mut self) -> Option<Range<usize>> {
        let input = self.input.as_ref();
        let key = advance(input, &mut self.offset, take_change)?.key()?;
        let start = key.as_ptr().addr() - input.as_ptr().addr();
        Some(start..start + key.len())
    }
}

/// Decodes one item of the input at `offset`, and moves that behind the item.
#[inline(always)]
fn advance<'a, T>(input: &'a [u8], offset: &mut usize, take: impl FnOnce(&mut &'a [u8]) -> Option<T>) -> Option<T> {
    let mut rest = input.get(*offset..)?;
    let item = take(&mut rest)?;
    *offset = input.len() - rest.len();
    Some(item)
}

/// Removes a change from the front of `rest`.
#[inline]
pub(crate) fn take_change<'a>(rest: &mut &'a [u8]) -> Option<ChangeRef<'a>> {
    let kind = *rest.split_off_first()?;
    if kind == CLEAR {
        return Some(ChangeRef::Clear);
    }
    let key = take_bytes(rest)?;
    match kind {
        PUT | PUT_COLLECTION | PUT_ELEMENT => {
            Some(ChangeRef::put(record_kind(kind), key, DataRef::Among(take_bytes(rest)?), None))
        }
        PUT_WITH_EXPIRY | PUT_COLLECTION_WITH_EXPIRY | PUT_ELEMENT_WITH_EXPIRY => {
            let data = DataRef::Among(take_bytes(rest)?);
            Some(ChangeRef::put(record_kind(kind), key, data, Some(take_number(rest)?)))
        }
        DELETE => Some(ChangeRef::Delete(key)),
        DELETE_ELEMENT => Some(ChangeRef::DeleteElement(key)),
        PERSIST => Some(ChangeRef::Expire(key, None)),
        EXPIRE => Some(ChangeRef::Expire(key, Some(take_number(rest)?))),
        _ => None,
    }
}

/// Removes a length and that many bytes from the front of `rest`.
#[inline(always)]
pub(crate) fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    let (bytes, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(bytes)
}

/// Removes a LEB128 number from the front of `rest`.
#[inline(always)]
pub(crate) fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let mut byte = *rest.split_off_first()?;
    if byte < 0x80 {
        return Some(byte.into());
    }
    let mut number = u64::from(byte & 0x7f);
    let mut shift = 0;
    while byte >= 0x80 {
        byte = *rest.split_off_first()?;
        shift += 7;
        // Only one bit of the tenth byte fits.
        if shift == 63 && byte > 1 {
            return None;
        }
        number |= u64::from(byte & 0x7f) << shift;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_change() -> impl Strategy<Value = Change> {
        let key = || vec(any::<u8>(), 0..9).prop_map(Bytes::from);
        let length = prop_oneof![20 => 0..700_usize, 1 => LARGE_CHANGE_BYTES - 20..LARGE_CHANGE_BYTES + 20, 1 => BUFFER_BYTES..BUFFER_BYTES + 2];
        let value = (length, any::<u8>(), any::<Option<u64>>());
        let value = value.prop_map(|(length, byte, expires_ms)| Value { data: vec![byte; length].into(), expires_ms });
        let kind = prop::sample::select(&[RecordKind::String, RecordKind::Collection, RecordKind::Element][..]);
        prop_oneof![
            10 => (kind, key(), value).prop_map(|(kind, key, value)| Change::put(kind, key, value)),
            2 => key().prop_map(Change::DeleteElement),
            2 => key().prop_map(Change::Delete),
            2 => (key(), any::<Option<u64>>()).prop_map(|(key, expires_ms)| Change::Expire(key, expires_ms)),
            1 => Just(Change::Clear),
        ]
    }

    #[test]
    fn pool_memory_is_reused_once_its_buffers_are_dropped() {
        let mut pool = Pool::new(BUFFER_BYTES);
        let mut build = |byte| {
            pool.reserve(1 << 20);
            let value = [byte; 1_000];
            let put = ChangeRef::Put(b"k", DataRef::Among(&value), None);
            [5, 500, 400].map(|count| Changes::build_in(&mut pool, |all| (0..count).for_each(|_| all.push(put))))
        };
        let (first, second) = (build(1), build(2));
        let is_all = |batches: &[Changes; 3], byte| {
            let is_it = |change: &Change| matches!(change, Change::Put(_, value) if value.data[..] == [byte; 1_000]);
            batches.iter().flat_map(Changes::iter).filter(is_it).count() == 905
        };
        assert!(is_all(&first, 1) && is_all(&second, 2));
        drop((first, second));
        let counted = allocation_counter::measure(|| drop(build(3)));
        assert!(counted.bytes_total < 4 << 10, "{counted:?}");
    }

    proptest! {
        #[test]
        fn packing_keeps_only_the_changes_since_the_last_clear(changes in vec(any_change(), 0..300)) {
            let packed = Changes::from(changes.clone());
            let last = changes.iter().rposition(|change| *change == Change::Clear);
            let since = &changes[last.map_or(0, |last| last + 1)..];
            prop_assert_eq!(packed.starts_with_clear(), last.is_some());
            prop_assert_eq!(packed.iter().collect::<Vec<_>>(), &changes[last.unwrap_or(0)..]);
            let (mut gathered, mut pool) = (Changes::default(), Pool::new(BUFFER_BYTES));
            let taken = changes.chunks(7).map(|chunk| {
                chunk.iter().for_each(|change| gathered.push(change));
                gathered.take(&mut pool)
            });
            let taken: Vec<Changes> = taken.collect();
            let both = Changes::from(taken.iter().flat_map(Changes::iter).collect::<Vec<_>>());
            prop_assert_eq!(both.starts_with_clear(), packed.starts_with_clear());
            let texts = |changes: &Changes| changes.encoded_segments().map(Cow::into_owned).collect::<Vec<_>>().concat();
            prop_assert_eq!(texts(&both), texts(&packed));
            let most = since.iter().map(|change| max_encoded_len(change.into())).sum::<usize>();
            prop_assert!(texts(&packed).len() <= most);
            prop_assert_eq!(&read_all(texts(&packed).into()), &Ok(since.to_vec()));
        }

        #[test]
        fn encoded_changes_are_split_only_at_change_boundaries(changes in vec(any_change(), 1..50), room in 0..2_000_usize) {
            let each: Vec<Vec<u8>> = changes.iter().map(written).collect();
            let buffer = each.concat();
            let (mut from, mut whole) = (0, Vec::new());
            while from < buffer.len() {
                let fits = prefix_within(&buffer[from..], room);
                let part = read_all(Bytes::copy_from_slice(&buffer[from..from + fits])).expect("whole changes");
                prop_assert!(fits <= room || part.len() == 1);
                let next = each.get(whole.len() + part.len()).map_or(usize::MAX / 2, Vec::len);
                prop_assert!(fits + next > room, "one more fits");
                whole.extend(part);
                from += fits;
            }
            prop_assert_eq!(whole, changes);
        }

        #[test]
        fn numbers_round_trip(numbers: Vec<u64>) {
            let mut buffer = Vec::new();
            numbers.iter().for_each(|number| put_number(&mut buffer, *number));
            let mut reader = Reader::new(Bytes::from(buffer));
            prop_assert_eq!(std::iter::from_fn(|| reader.number()).collect::<Vec<u64>>(), numbers);
        }
    }
}
