//! Many changes in little memory: one after the other as bytes, so that a small one costs no memory of its own, nor a thread the work of
//! giving it back. Archives keep them as they are written here.
//!
//! A change is its kind, then each part behind its length, seven bits a byte (LEB128): a small SET costs three bytes over its own.
//! No number that is read sizes an allocation, and who reads what may have been damaged is told, not stopped.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::chain::{Change, ChangeRef, DataRef, RecordKind, Value};
use crate::pool::Pool;

/// From here on a value is shared rather than copied.
pub const LARGE: usize = 4 << 10;

/// So much is written in one piece of memory.
const FULL: usize = 64 << 10;

/// No more memory is kept for the next changes when some were taken.
const KEPT: usize = 4 << 10;

/// From here on a key or a value has memory of its own when it is read: who keeps it would keep the whole piece otherwise.
const LONG: usize = 512;

const PUT: u8 = 0;
const PUT_WITH_END: u8 = 1;
const DELETE: u8 = 2;
const KEEP: u8 = 3;
const END: u8 = 4;
const CLEAR: u8 = 5;
const PUT_COLLECTION: u8 = 6;
const PUT_COLLECTION_WITH_END: u8 = 7;
const PUT_ELEMENT: u8 = 8;
const PUT_ELEMENT_WITH_END: u8 = 9;
const DELETE_ELEMENT: u8 = 10;

/// Changes in their order. A [`Change::Clear`] makes worthless what was before it, so it is noted, and the rest forgotten.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "Vec<Change>", from = "Vec<Change>")]
pub struct Changes {
    is_anew: bool,
    parts: Vec<Part>,
    /// The newest small ones, behind all parts. They are here and not among these, for to follow one more pointer with each takes as long
    /// as to write it.
    text: BytesMut,
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    /// Many, as their bytes.
    Small(BytesMut),
    Large(Change),
}

/// Some whole changes, where they lie.
#[derive(Clone, Copy, Debug)]
pub enum Text<'a> {
    /// Any number, as their bytes.
    Small(&'a [u8]),
    /// One, which is not copied before it has to be.
    Large(&'a Change),
}

impl<'a> Text<'a> {
    /// How many bytes they take at most.
    pub fn most_bytes(self) -> usize {
        match self {
            Self::Small(text) => text.len(),
            Self::Large(change) => most_bytes(change.into()),
        }
    }

    /// Their bytes.
    pub fn written(self) -> Cow<'a, [u8]> {
        match self {
            Self::Small(text) => Cow::Borrowed(text),
            Self::Large(change) => Cow::Owned(written(change)),
        }
    }
}

impl Changes {
    /// Takes all of them. A few are copied into memory that they share with others, and their own stays here for the next: so neither is
    /// found anew each time, nor given back by another thread.
    pub fn take(&mut self, pool: &mut Pool) -> Self {
        if self.text.capacity() > KEPT || !self.parts.is_empty() {
            return std::mem::take(self);
        }
        let text = pool.text(|text| text.extend_from_slice(&self.text));
        self.text.clear();
        Self { is_anew: std::mem::take(&mut self.is_anew), parts: Vec::new(), text }
    }

    /// Those that somebody pushes, in memory that they share with others.
    pub fn among(pool: &mut Pool, push: impl FnOnce(&mut Self)) -> Self {
        let mut changes = Self::default();
        let text = pool.text(|text| {
            std::mem::swap(text, &mut changes.text);
            push(&mut changes);
            std::mem::swap(text, &mut changes.text);
        });
        Self { text, ..changes }
    }

    /// Whether nothing at all is said.
    pub fn is_empty(&self) -> bool {
        !self.is_anew && self.parts.is_empty() && self.text.is_empty()
    }

    /// Adds some as [`put_change`] wrote them: small ones, and no [`Change::Clear`].
    #[inline]
    pub fn push_written(&mut self, some: &[u8]) {
        self.open().extend_from_slice(some);
    }

    /// Adds one behind the others.
    pub fn push<'a>(&mut self, change: impl Into<ChangeRef<'a>>) {
        match change.into() {
            ChangeRef::Clear if self.parts.is_empty() => {
                self.is_anew = true;
                self.text.clear();
            }
            // The room behind a part would keep all of that part's memory.
            ChangeRef::Clear => *self = Self { is_anew: true, ..Self::default() },
            change if change.data_bytes() >= LARGE => self.push_large(change.to_change()),
            change => {
                let text = self.open();
                text.reserve(most_bytes(change));
                put_change(text, change);
            }
        }
    }

    fn push_large(&mut self, change: Change) {
        self.close();
        self.parts.push(Part::Large(change));
    }

    /// The memory that the next small one goes to.
    #[inline]
    fn open(&mut self) -> &mut BytesMut {
        if self.text.len() >= FULL {
            self.close();
            // Who has filled one fills the next.
            self.text.reserve(FULL + LARGE);
        }
        &mut self.text
    }

    fn close(&mut self) {
        if !self.text.is_empty() {
            self.parts.push(Part::Small(self.text.split()));
        }
    }

    /// Whether nothing counts that was before them.
    pub fn is_anew(&self) -> bool {
        self.is_anew
    }

    /// How many bytes they are, about.
    pub fn bytes(&self) -> usize {
        self.texts().map(Text::most_bytes).sum()
    }

    /// All in a few pieces; without what says that nothing counts that was before.
    pub fn texts(&self) -> impl Iterator<Item = Text<'_>> {
        let parts = self.parts.iter().map(|part| match part {
            Part::Small(text) => Text::Small(text),
            Part::Large(change) => Text::Large(change),
        });
        parts.chain((!self.text.is_empty()).then_some(Text::Small(&self.text)))
    }

    /// The same as bytes.
    pub fn written(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.texts().map(Text::written)
    }

    /// Each of them.
    pub fn iter(&self) -> impl Iterator<Item = Change> {
        let small = |text: &[u8]| read_all(Bytes::copy_from_slice(text)).expect("it was written here");
        let parts = self.parts.iter().flat_map(move |part| match part {
            Part::Small(text) => small(text),
            Part::Large(change) => vec![change.clone()],
        });
        self.is_anew.then_some(Change::Clear).into_iter().chain(parts).chain(small(&self.text))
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
    let mut text = Vec::with_capacity(most_bytes(change));
    put_change(&mut text, change);
    text
}

/// How many bytes a change takes at most.
pub fn most_bytes(change: ChangeRef<'_>) -> usize {
    1 + 3 * 10 + change.data_bytes()
}

/// Appends a change.
pub fn put_change(text: &mut impl BufMut, change: ChangeRef<'_>) {
    // Nearly all are such.
    if let ChangeRef::Put(key, data, None) = change
        && key.len() < 0x80
    {
        text.put_slice(&[PUT, key.len() as u8]);
        text.put_slice(key);
        put_number(text, data.slice().len() as u64);
        return text.put_slice(data.slice());
    }
    let (kind, parts, end): (u8, [&[u8]; 2], Option<u64>) = match change {
        ChangeRef::Put(key, data, None) => (PUT, [key, data.slice()], None),
        ChangeRef::Put(key, data, end) => (PUT_WITH_END, [key, data.slice()], end),
        ChangeRef::Delete(key) => (DELETE, [key, &[]], None),
        ChangeRef::Expire(key, None) => (KEEP, [key, &[]], None),
        ChangeRef::Expire(key, end) => (END, [key, &[]], end),
        ChangeRef::Clear => (CLEAR, [&[], &[]], None),
        ChangeRef::PutCollection(key, data, None) => (PUT_COLLECTION, [key, data.slice()], None),
        ChangeRef::PutCollection(key, data, end) => (PUT_COLLECTION_WITH_END, [key, data.slice()], end),
        ChangeRef::PutElement(key, data, None) => (PUT_ELEMENT, [key, data.slice()], None),
        ChangeRef::PutElement(key, data, end) => (PUT_ELEMENT_WITH_END, [key, data.slice()], end),
        ChangeRef::DeleteElement(key) => (DELETE_ELEMENT, [key, &[]], None),
    };
    text.put_u8(kind);
    for part in &parts[..count_of_parts(kind)] {
        put_number(text, part.len() as u64);
        text.put_slice(part);
    }
    if let Some(end) = end {
        put_number(text, end);
    }
}

fn count_of_parts(kind: u8) -> usize {
    match kind {
        CLEAR => 0,
        DELETE | KEEP | END | DELETE_ELEMENT => 1,
        _ => 2,
    }
}

/// The record that a put of this kind sets.
#[inline]
fn record_kind(kind: u8) -> RecordKind {
    match kind {
        PUT | PUT_WITH_END => RecordKind::String,
        PUT_COLLECTION | PUT_COLLECTION_WITH_END => RecordKind::Collection,
        _ => RecordKind::Element,
    }
}

/// Appends a number, seven bits a byte, the lowest first.
pub fn put_number(text: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        text.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    text.put_u8(number as u8);
}

/// How many of these bytes, which are changes, are whole ones that fit into so much room. One at least, be there room or not.
pub fn whole_within(text: &[u8], room: usize) -> usize {
    if text.len() <= room {
        return text.len();
    }
    let (mut reader, mut whole) = (Reader::new(text), 0);
    while whole == 0 || reader.place() <= room {
        whole = reader.place();
        if reader.outline().is_none() {
            return text.len();
        }
    }
    whole
}

/// All changes that these bytes are.
///
/// # Errors
/// Where there is something else.
pub fn read_all(text: Bytes) -> Result<Vec<Change>, String> {
    let (mut reader, mut changes) = (Reader::new(text), Vec::new());
    while !reader.is_at_end() {
        changes.push(reader.change().ok_or_else(|| format!("no valid change at byte {}", reader.place))?);
    }
    Ok(changes)
}

/// Reads numbers and changes. None where there is none.
#[derive(Clone, Debug)]
pub struct Reader<T = Bytes> {
    text: T,
    place: usize,
}

/// Where the parts of a change are.
struct Outline {
    kind: u8,
    key: Range<usize>,
    data: Range<usize>,
    end: Option<u64>,
}

impl Reader {
    /// The next change.
    pub fn change(&mut self) -> Option<Change> {
        let Outline { kind, key, data, end } = self.outline()?;
        let key = self.bytes(key);
        Some(match kind {
            DELETE => Change::Delete(key),
            KEEP | END => Change::Expire(key, end),
            CLEAR => Change::Clear,
            DELETE_ELEMENT => Change::DeleteElement(key),
            _ => Change::put(record_kind(kind), key, Value { data: self.bytes(data), expires_ms: end }),
        })
    }

    fn bytes(&self, here: Range<usize>) -> Bytes {
        if here.len() < LONG { self.text.slice(here) } else { Bytes::copy_from_slice(&self.text[here]) }
    }
}

impl<'a> Reader<&'a [u8]> {
    /// The next change, where it lies.
    pub fn change_here(&mut self) -> Option<ChangeRef<'a>> {
        let (text, Outline { kind, key, data, end }) = (self.text, self.outline()?);
        let key = &text[key];
        Some(match kind {
            DELETE => ChangeRef::Delete(key),
            KEEP | END => ChangeRef::Expire(key, end),
            CLEAR => ChangeRef::Clear,
            DELETE_ELEMENT => ChangeRef::DeleteElement(key),
            _ => ChangeRef::put(record_kind(kind), key, DataRef::Among(&text[data]), end),
        })
    }

    /// What was read since that place.
    pub fn since(&self, place: usize) -> &'a [u8] {
        &self.text[place..self.place]
    }
}

impl<T: AsRef<[u8]>> Reader<T> {
    /// Over these bytes.
    pub fn new(text: T) -> Self {
        Self::at(text, 0)
    }

    /// The same from this place on.
    pub fn at(text: T, place: usize) -> Self {
        Self { text, place }
    }

    /// How far it is.
    pub fn place(&self) -> usize {
        self.place
    }

    /// Whether all was read.
    pub fn is_at_end(&self) -> bool {
        self.place == self.text.as_ref().len()
    }

    /// The next number.
    pub fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7f);
            number |= part << shift;
            if byte < 0x80 {
                // The tenth byte has one bit to give.
                return (part << shift >> shift == part).then_some(number);
            }
        }
        None
    }

    /// The next change without reading more of it than where its key is. None for one that has none.
    pub fn key(&mut self) -> Option<Range<usize>> {
        self.outline().filter(|outline| outline.kind != CLEAR).map(|outline| outline.key)
    }

    fn outline(&mut self) -> Option<Outline> {
        let kind = self.byte().filter(|kind| *kind <= DELETE_ELEMENT)?;
        let parts = count_of_parts(kind);
        let key = if parts > 0 { self.part()? } else { 0..0 };
        let data = if parts > 1 { self.part()? } else { 0..0 };
        let expires = matches!(kind, PUT_WITH_END | END | PUT_COLLECTION_WITH_END | PUT_ELEMENT_WITH_END);
        let end = if expires { Some(self.number()?) } else { None };
        Some(Outline { kind, key, data, end })
    }

    fn part(&mut self) -> Option<Range<usize>> {
        let length = usize::try_from(self.number()?).ok()?;
        let end = self.place.checked_add(length).filter(|end| *end <= self.text.as_ref().len())?;
        Some(std::mem::replace(&mut self.place, end)..end)
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.text.as_ref().get(self.place)?;
        self.place += 1;
        Some(byte)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_change() -> impl Strategy<Value = Change> {
        let key = || vec(any::<u8>(), 0..9).prop_map(Bytes::from);
        let length = prop_oneof![20 => 0..700_usize, 1 => LARGE - 20..LARGE + 20, 1 => FULL..FULL + 2];
        let value = (length, any::<u8>(), any::<Option<u64>>());
        let value = value.prop_map(|(length, byte, expires_ms)| Value { data: vec![byte; length].into(), expires_ms });
        let kind = prop::sample::select(&[RecordKind::String, RecordKind::Collection, RecordKind::Element][..]);
        prop_oneof![
            10 => (kind, key(), value).prop_map(|(kind, key, value)| Change::put(kind, key, value)),
            2 => key().prop_map(Change::DeleteElement),
            2 => key().prop_map(Change::Delete),
            2 => (key(), any::<Option<u64>>()).prop_map(|(key, end)| Change::Expire(key, end)),
            1 => Just(Change::Clear),
        ]
    }

    #[test]
    fn shared_memory_is_used_again_once_nobody_has_what_lay_there() {
        let mut pool = Pool::new(FULL);
        let mut tell = |byte| {
            pool.make_room(1 << 20);
            let value = [byte; 1_000];
            let put = ChangeRef::Put(b"k", DataRef::Among(&value), None);
            [5, 500, 400].map(|count| Changes::among(&mut pool, |all| (0..count).for_each(|_| all.push(put))))
        };
        let (first, second) = (tell(1), tell(2));
        let is_all = |told: &[Changes; 3], byte| {
            let is_it = |change: &Change| matches!(change, Change::Put(_, value) if value.data[..] == [byte; 1_000]);
            told.iter().flat_map(Changes::iter).filter(is_it).count() == 905
        };
        assert!(is_all(&first, 1) && is_all(&second, 2));
        drop((first, second));
        let counted = allocation_counter::measure(|| drop(tell(3)));
        assert!(counted.bytes_total < 4 << 10, "{counted:?}");
    }

    proptest! {
        #[test]
        fn what_is_left_of_changes_is_what_came_since_the_last_clearing(changes in vec(any_change(), 0..300)) {
            let packed = Changes::from(changes.clone());
            let last = changes.iter().rposition(|change| *change == Change::Clear);
            let since = &changes[last.map_or(0, |last| last + 1)..];
            prop_assert_eq!(packed.is_anew(), last.is_some());
            prop_assert_eq!(packed.iter().collect::<Vec<_>>(), &changes[last.unwrap_or(0)..]);
            let (mut gathered, mut pool) = (Changes::default(), Pool::new(FULL));
            let taken = changes.chunks(7).map(|some| {
                some.iter().for_each(|change| gathered.push(change));
                gathered.take(&mut pool)
            });
            let taken: Vec<Changes> = taken.collect();
            let both = Changes::from(taken.iter().flat_map(Changes::iter).collect::<Vec<_>>());
            prop_assert_eq!(both.is_anew(), packed.is_anew());
            let texts = |changes: &Changes| changes.written().map(Cow::into_owned).collect::<Vec<_>>().concat();
            prop_assert_eq!(texts(&both), texts(&packed));
            let most = since.iter().map(|change| most_bytes(change.into())).sum::<usize>();
            prop_assert!(texts(&packed).len() <= most);
            prop_assert_eq!(&read_all(texts(&packed).into()), &Ok(since.to_vec()));
        }

        #[test]
        fn changes_are_parted_between_them(changes in vec(any_change(), 1..50), room in 0..2_000_usize) {
            let each: Vec<Vec<u8>> = changes.iter().map(written).collect();
            let text = each.concat();
            let (mut from, mut whole) = (0, Vec::new());
            while from < text.len() {
                let fits = whole_within(&text[from..], room);
                let part = read_all(Bytes::copy_from_slice(&text[from..from + fits])).expect("whole ones");
                prop_assert!(fits <= room || part.len() == 1);
                let next = each.get(whole.len() + part.len()).map_or(usize::MAX / 2, Vec::len);
                prop_assert!(fits + next > room, "one more fits");
                whole.extend(part);
                from += fits;
            }
            prop_assert_eq!(whole, changes);
        }

        #[test]
        fn numbers_that_are_written_are_read(numbers: Vec<u64>) {
            let mut text = Vec::new();
            numbers.iter().for_each(|number| put_number(&mut text, *number));
            let mut reader = Reader::new(Bytes::from(text));
            prop_assert_eq!(std::iter::from_fn(|| reader.number()).collect::<Vec<u64>>(), numbers);
        }
    }
}
