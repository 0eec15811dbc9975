//! The catalog: a small in-memory index of where each range's data is stored, rebuilt when the archive is opened.
//!
//! Every append stores a header with one [`RangeUpdate`] per range: the copy's new metadata and the location of its changes. Each
//! compaction stores the range's state in the `entries` table. Replaying the later headers on top of that gives the current state.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, RangeInclusive};

use bytes::Bytes;

use super::super::piece::{Place, Places};
use super::Sizes;
use keyval_messages::archive::Archived;
use keyval_messages::changes::{Reader, put_number};
use keyval_types::{Epoch, Generation, RangeId, Sequence, Stamp};

/// The log may grow to this multiple of the total size of all copies.
const LOG_TO_COPIES: u64 = 4;

/// Multiplies the compaction thresholds while clients are busy. Compaction rereads what was just written, which is mostly wasted
/// when the same keys are overwritten repeatedly.
const WHILE_BUSY: u64 = 4;

/// The number of low bits in a segment number that index the segment within its append.
pub const SHEET_BITS: u32 = 24;

/// The number of an append's first segment.
pub fn first_sheet(append: u64) -> u64 {
    append << SHEET_BITS
}

/// The segment numbers reserved for an append.
pub fn sheets(append: u64) -> RangeInclusive<u64> {
    first_sheet(append)..=first_sheet(append + 1) - 1
}

/// The append that a segment belongs to.
pub fn append_of(sheet: u64) -> u64 {
    sheet >> SHEET_BITS
}

/// The mask of the bits that number a base's pieces. The higher bits hold the range.
pub const BASE_NUMBERS: u64 = (1 << 48) - 1;

/// The piece numbers reserved for a range's bases.
pub fn bases(range: RangeId) -> RangeInclusive<u64> {
    let first = u64::from(range.0) << 48;
    first..=first | BASE_NUMBERS
}

/// The part of an append's header that describes one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    pub range: RangeId,
    /// Whether the append discards all earlier data of the range.
    pub anew: bool,
    pub fence: Epoch,
    pub copy: Option<Archived>,
    /// Where the changes are.
    pub pieces: Places,
}

/// The stored state of one range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Records with a lower epoch are refused.
    pub fence: Epoch,
    /// The copy's metadata, or `None` if the range was dropped.
    pub copy: Option<Archived>,
    /// The compacted data, up to and including the append `compacted_through`.
    pub base: Base,
    /// The last append that the base and the range's row in the `entries` table reflect.
    pub folded: u64,
    /// The locations of the changes appended since, oldest first.
    pub tail: Vec<Place>,
    pub tail_bytes: u64,
    /// The part of `tail_bytes` that was written by the append that reset the range.
    pub begun_bytes: u64,
    /// The description of the corruption, if the copy is known to be damaged.
    pub damage: Option<String>,
}

/// A range's sorted run: consecutively numbered pieces that hold each key once, ordered by key hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    pub first: u64,
    /// One past the number of the last piece.
    pub end: u64,
    pub bytes: u64,
    /// Whether the base is of the legacy format, which is sorted by key instead of by hash.
    pub is_old: bool,
}

impl Base {
    /// An empty base whose first piece will have this number.
    pub fn before(first: u64) -> Self {
        Self { first, end: first, bytes: 0, is_old: false }
    }
}

/// An append that is still in the log.
#[derive(Clone, Copy, Debug, Default)]
struct Append {
    /// The number of its pieces that some range's tail still refers to.
    needed: usize,
    /// The total bytes appended before it.
    before: u64,
}

/// A span of obsolete redb keys to delete. Some of them may not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waste {
    /// An append that no range needs any more.
    Log(RangeInclusive<u64>),
    /// Pieces of bases.
    Bases(RangeInclusive<u64>),
}

/// The state of every range seen so far. Indexed by range id, because every appended record needs a lookup.
#[derive(Debug, Default)]
pub struct Ranges(Vec<Option<Held>>);

impl Ranges {
    pub fn get(&self, range: RangeId) -> Option<&Held> {
        self.0.get(usize::from(range.0))?.as_ref()
    }

    /// The mutable state of a range, which is created if the range is new.
    pub fn entry(&mut self, range: RangeId) -> &mut Held {
        let place = usize::from(range.0);
        if self.0.len() <= place {
            self.0.resize(place + 1, None);
        }
        self.0[place].get_or_insert_with(|| Held::without_beginning(range))
    }

    pub fn iter(&self) -> impl Iterator<Item = (RangeId, &Held)> {
        self.0.iter().enumerate().filter_map(|(place, held)| Some((RangeId(place as u16), held.as_ref()?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &Held> {
        self.0.iter().flatten()
    }
}

impl Index<RangeId> for Ranges {
    type Output = Held;

    fn index(&self, range: RangeId) -> &Held {
        self.get(range).expect("it was heard of")
    }
}

/// The index of all ranges and of the log.
#[derive(Debug, Default)]
pub struct Copies {
    pub ranges: Ranges,
    /// Obsolete data that compaction has yet to delete.
    pub waste: VecDeque<Waste>,
    /// The appends that are still needed, by number.
    appends: BTreeMap<u64, Append>,
    /// The total bytes appended, counting those replayed on opening.
    appended: u64,
    /// Whether an append was unreadable. It may have been the first append of a range that is now unknown.
    lacks: bool,
}

impl Copies {
    /// Applies the header of an append, either a new one or one replayed on opening.
    pub fn hear(&mut self, append: u64, bytes: u64, news: Vec<News>) {
        // Hold one reference, so that the append is not freed before all its updates are applied.
        self.appends.insert(append, Append { needed: 1, before: self.appended });
        self.appended += bytes;
        for News { range, anew, fence, copy, pieces } in news {
            let held = self.ranges.entry(range);
            if append <= held.folded {
                continue;
            }
            if anew {
                held.begin_anew(&mut self.appends, &mut self.waste);
            }
            (held.fence, held.copy) = (fence, copy);
            let bytes = pieces.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
            held.tail_bytes += bytes;
            held.begun_bytes += if anew { bytes } else { 0 };
            // An update without changes gets an empty piece, which keeps its metadata in the log until the range is compacted.
            let word = Place { sheet: first_sheet(append), from: 0, length: 0 };
            let pieces = if pieces.is_empty() { [word].into() } else { pieces };
            self.appends.entry(append).or_default().needed += pieces.len();
            held.tail.extend(pieces);
        }
        let us = Place { sheet: first_sheet(append), from: 0, length: 0 };
        release(&[us], &mut self.appends, &mut self.waste);
    }

    /// Describes the damage to a range, if any. A damaged range accepts no changes until it is reset.
    pub fn damage(&self, range: RangeId) -> Option<String> {
        match self.ranges.get(range) {
            Some(held) => held.damage.clone(),
            None => self.lacks.then(|| "its beginning may be lost".into()),
        }
    }

    /// Marks every range that an unreadable append may have changed as damaged, until that range is reset.
    pub fn miss(&mut self, append: u64) {
        let mut needed = false;
        self.lacks = true;
        for held in self.ranges.0.iter_mut().flatten().filter(|held| held.folded < append) {
            held.damage = Some(format!("its changes in append {append:x} cannot be read"));
            needed = true;
        }
        if !needed {
            self.waste.push_back(Waste::Log(sheets(append)));
        }
    }

    /// The ranges to compact, in order. First come those whose tail has outgrown their base, which bounds what a restart reads to
    /// little more than the copy (a few times more after a crash under load). Then come those that pin the oldest appends, while the
    /// log is several times the size of all copies. Replicas rewrite small copies from memory before that (`keyval_machines::chain`).
    pub fn ripe(&self, sizes: &Sizes, busy: bool) -> Vec<RangeId> {
        let times = if busy { WHILE_BUSY } else { 1 };
        // Fast path, as this runs after every append: no tail is longer than the log.
        if self.log_bytes() <= sizes.tail.min(sizes.log) * times {
            return Vec::new();
        }
        let copies: u64 = self.ranges.values().map(Held::bytes).sum();
        let most = (copies * LOG_TO_COPIES).max(sizes.log * times);
        let late = self.appends.iter().take_while(|(_, append)| self.appended - append.before > most).last();
        let is_late = |held: &Held| late.is_some_and(|(last, _)| append_of(held.tail[0].sheet) <= *last);
        let foldable = self.ranges.iter().filter(|(_, held)| held.damage.is_none() && !held.tail.is_empty());
        let is_outgrown = |held: &Held| held.tail_bytes > held.bytes().max(sizes.tail) * times;
        let mut ripe: Vec<_> = foldable.filter(|(_, held)| is_outgrown(held) || is_late(held)).collect();
        ripe.sort_by_key(|(_, held)| (!is_outgrown(held)).then_some(held.tail[0].sheet));
        ripe.into_iter().map(|(range, _)| range).collect()
    }

    /// The size of the log from its oldest needed append on.
    pub fn log_bytes(&self) -> u64 {
        self.appends.values().next().map_or(0, |oldest| self.appended - oldest.before)
    }

    pub fn base_bytes(&self) -> u64 {
        self.ranges.values().map(|held| held.base.bytes).sum()
    }

    /// The ranges with uncompacted changes from before this append.
    pub fn uncompacted_before(&self, append: u64) -> Vec<RangeId> {
        let is_older = |held: &Held| held.tail.first().is_some_and(|first| append_of(first.sheet) < append);
        self.ranges.iter().filter(|(_, held)| held.damage.is_none() && is_older(held)).map(|(range, _)| range).collect()
    }

    /// Switches a range to a new durable base, which includes the first `pieces` pieces of its tail.
    pub fn settle(&mut self, range: RangeId, base: Base, pieces: usize) {
        let held = self.ranges.entry(range);
        held.folded = held.folded_with(pieces);
        if held.base.first < held.base.end {
            self.waste.push_back(Waste::Bases(held.base.first..=held.base.end - 1));
        }
        let gone: Vec<Place> = held.tail.drain(..pieces).collect();
        held.tail_bytes -= gone.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
        held.base = base;
        // The append that reset the range, if any, was at the start of the tail and is now in the base.
        held.begun_bytes = 0;
        release(&gone, &mut self.appends, &mut self.waste);
    }
}

impl Held {
    /// The state of a range seen for the first time. It counts as damaged until an update resets it, as its first update should.
    fn without_beginning(range: RangeId) -> Self {
        let first = *bases(range).start();
        let damage = Some("its beginning is missing".into());
        Self { base: Base::before(first), damage, ..Self::default() }
    }

    /// The size of the range when it was last compacted or reset.
    pub fn bytes(&self) -> u64 {
        self.base.bytes + self.begun_bytes
    }

    /// A prefix of the tail of about `most` bytes. It never splits an append, because replay skips or applies an append as a whole.
    pub fn first_of_tail(&self, most: u64) -> &[Place] {
        let mut bytes = 0;
        let appends = self.tail.chunk_by(|one, next| append_of(one.sheet) == append_of(next.sheet));
        let pieces = appends.take_while(|pieces| {
            let fits = bytes <= most;
            bytes += pieces.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
            fits
        });
        &self.tail[..pieces.map(<[Place]>::len).sum()]
    }

    /// Whether the range has no copy, not even a damaged one.
    pub fn is_nothing(&self) -> bool {
        self.copy.is_none() && self.damage.is_none()
    }

    fn begin_anew(&mut self, appends: &mut BTreeMap<u64, Append>, waste: &mut VecDeque<Waste>) {
        release(&self.tail, appends, waste);
        if self.base.first < self.base.end {
            waste.push_back(Waste::Bases(self.base.first..=self.base.end - 1));
        }
        self.tail.clear();
        (self.tail_bytes, self.begun_bytes) = (0, 0);
        self.base = Base::before(self.base.end);
        self.damage = None;
    }

    /// The last append that is compacted once the first `pieces` pieces of the tail are.
    fn folded_with(&self, pieces: usize) -> u64 {
        self.tail[..pieces].last().map_or(self.folded, |last| append_of(last.sheet))
    }

    /// Encodes the range's row for the `entries` table, given a base that includes the first `pieces` pieces of the tail.
    pub fn write(&self, text: &mut Vec<u8>, base: Base, pieces: usize) {
        put_number(text, self.fence.0);
        put_copy(text, self.copy);
        for number in [base.first, base.end, base.bytes, self.folded_with(pieces), u64::from(base.is_old)] {
            put_number(text, number);
        }
    }

    /// Decodes a row of the `entries` table. `None` if it is malformed.
    pub fn read(text: Bytes) -> Option<Self> {
        let mut reader = Reader::new(text);
        let (fence, copy) = (Epoch(reader.number()?), copy(&mut reader)?);
        let (first, end, bytes) = (reader.number()?, reader.number()?, reader.number()?);
        let folded = reader.number()?;
        // Rows of the legacy format end here.
        let is_old = reader.is_at_end() || reader.number()? == 1;
        let base = Base { first, end, bytes, is_old };
        reader.is_at_end().then_some(Self { fence, copy, base, folded, ..Self::default() })
    }
}

fn release(pieces: &[Place], appends: &mut BTreeMap<u64, Append>, waste: &mut VecDeque<Waste>) {
    for piece in pieces {
        let number = append_of(piece.sheet);
        let Some(append) = appends.get_mut(&number) else { continue };
        append.needed -= 1;
        if append.needed == 0 {
            appends.remove(&number);
            waste.push_back(Waste::Log(sheets(number)));
        }
    }
}

impl News {
    /// Encodes this update at the end of an append's header.
    pub fn write(&self, text: &mut Vec<u8>, append: u64) {
        put_number(text, u64::from(self.range.0) << 1 | u64::from(self.anew));
        put_number(text, self.fence.0);
        put_copy(text, self.copy);
        put_number(text, self.pieces.len() as u64);
        for Place { sheet, from, length } in &self.pieces {
            put_number(text, sheet - first_sheet(append));
            put_number(text, u64::from(*from));
            put_number(text, u64::from(*length));
        }
    }

    /// Decodes an append's header. `None` if it is malformed.
    pub fn read_all(text: Bytes, append: u64) -> Option<Vec<Self>> {
        let (mut reader, mut all) = (Reader::new(text), Vec::new());
        while !reader.is_at_end() {
            all.push(Self::read(&mut reader, append)?);
        }
        Some(all)
    }

    fn read(reader: &mut Reader, append: u64) -> Option<Self> {
        let first = reader.number()?;
        let range = RangeId(u16::try_from(first >> 1).ok()?);
        let (fence, copy) = (Epoch(reader.number()?), copy(reader)?);
        let pieces = (0..reader.number()?).map(|_| {
            let sheet = first_sheet(append).checked_add(reader.number()?)?;
            let (from, length) = (reader.number()?, reader.number()?);
            Some(Place { sheet, from: u32::try_from(from).ok()?, length: u32::try_from(length).ok()? })
        });
        let pieces = pieces.collect::<Option<_>>()?;
        Some(Self { range, anew: first & 1 == 1, fence, copy, pieces })
    }
}

/// Encodes a copy's metadata.
pub fn put_copy(text: &mut Vec<u8>, copy: Option<Archived>) {
    let Some(Archived { epoch, generation, applied, whole }) = copy else { return put_number(text, 0) };
    put_number(text, if whole { 2 } else { 1 });
    for number in [epoch.0, generation.0, applied.epoch.0, applied.sequence.0] {
        put_number(text, number);
    }
}

/// Decodes what [`put_copy`] wrote. The outer `None` means that it is malformed.
pub fn copy(reader: &mut Reader) -> Option<Option<Archived>> {
    let kind = reader.number()?;
    if kind == 0 {
        return Some(None);
    }
    let (epoch, generation) = (Epoch(reader.number()?), Generation(reader.number()?));
    let applied = Stamp { epoch: Epoch(reader.number()?), sequence: Sequence(reader.number()?) };
    (kind <= 2).then_some(Some(Archived { epoch, generation, applied, whole: kind == 2 }))
}
