//! The catalog: a small in-memory index of where each range's data is stored, rebuilt when the archive is opened.
//!
//! Every append stores a header with one [`RangeUpdate`] per range: the copy's new metadata and the location of its changes. Each
//! compaction stores the range's state in the `entries` table. Replaying the later headers on top of that gives the current state.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, RangeInclusive};

use bytes::Bytes;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::changes::{Reader, put_number};
use keyval_types::{Epoch, Generation, RangeId, Sequence, Stamp};

use super::super::piece::{Location, Locations};
use super::Sizes;

/// The log may grow to this multiple of the total size of all copies.
const MAX_LOG_RATIO: u64 = 4;

/// Multiplies the compaction thresholds while clients are busy. Compaction rereads what was just written, which is mostly wasted
/// when the same keys are overwritten repeatedly.
const BUSY_FACTOR: u64 = 4;

/// The number of low bits in a segment number that index the segment within its append.
pub const SEGMENT_BITS: u32 = 24;

/// The number of an append's first log segment. The append's number forms the high bits.
pub fn first_segment(append: u64) -> u64 {
    append << SEGMENT_BITS
}

/// The segment numbers reserved for an append.
pub fn segments(append: u64) -> RangeInclusive<u64> {
    first_segment(append)..=first_segment(append + 1) - 1
}

/// The append that a segment belongs to.
pub fn append_of(segment: u64) -> u64 {
    segment >> SEGMENT_BITS
}

/// The low bits of a key in the `bases` table, which number the pieces of a range's compacted data. The high bits hold the range.
pub const BASE_PIECE_MASK: u64 = (1 << 48) - 1;

/// The keys of the `bases` table that are reserved for this range's compacted data.
pub fn bases(range: RangeId) -> RangeInclusive<u64> {
    let first = u64::from(range.0) << 48;
    first..=first | BASE_PIECE_MASK
}

/// The part of an append's header that describes one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeUpdate {
    pub range: RangeId,
    /// Whether the append discards all earlier data of the range.
    pub reset: bool,
    pub fence: Epoch,
    pub copy: Option<ArchivedCopy>,
    /// Where in the log this append's changes to the range are stored.
    pub pieces: Locations,
}

/// The stored state of one range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeState {
    /// Records with a lower epoch are refused.
    pub fence: Epoch,
    /// The copy's metadata, or `None` if the range was dropped.
    pub copy: Option<ArchivedCopy>,
    /// The compacted data, up to and including the append `compacted_through`.
    pub base: Base,
    /// The number of the last append that is included in `base` and in the range's row in the `entries` table.
    pub compacted_through: u64,
    /// The log locations of the changes appended since the last compaction, oldest first.
    pub tail: Vec<Location>,
    pub tail_bytes: u64,
    /// The part of `tail_bytes` that comes from the append that last rewrote the range from scratch.
    pub reset_bytes: u64,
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
    pub is_legacy: bool,
}

impl Base {
    /// An empty base (sorted run) whose first redb value will have the key `first`.
    pub fn before(first: u64) -> Self {
        Self { first, end: first, bytes: 0, is_legacy: false }
    }
}

/// An append that is still in the log.
#[derive(Clone, Copy, Debug, Default)]
struct Append {
    /// How many uncompacted runs of changes still refer to this append. At 0 it can be deleted.
    needed: usize,
    /// The total size of all earlier appends, in bytes.
    before: u64,
}

/// A span of obsolete redb keys to delete. Some of them may not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waste {
    /// An append that no range needs any more.
    Log(RangeInclusive<u64>),
    /// Keys of the `bases` table: compacted data that has been replaced.
    Bases(RangeInclusive<u64>),
}

/// The state of every range seen so far. Indexed by range id, because every appended record needs a lookup.
#[derive(Debug, Default)]
pub struct Ranges(Vec<Option<RangeState>>);

impl Ranges {
    pub fn get(&self, range: RangeId) -> Option<&RangeState> {
        self.0.get(usize::from(range.0))?.as_ref()
    }

    /// The mutable state of a range, which is created if the range is new.
    pub fn entry(&mut self, range: RangeId) -> &mut RangeState {
        let place = usize::from(range.0);
        if self.0.len() <= place {
            self.0.resize(place + 1, None);
        }
        self.0[place].get_or_insert_with(|| RangeState::uninitialized(range))
    }

    pub fn iter(&self) -> impl Iterator<Item = (RangeId, &RangeState)> {
        self.0.iter().enumerate().filter_map(|(place, stored)| Some((RangeId(place as u16), stored.as_ref()?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &RangeState> {
        self.0.iter().flatten()
    }
}

impl Index<RangeId> for Ranges {
    type Output = RangeState;

    fn index(&self, range: RangeId) -> &RangeState {
        self.get(range).expect("the range is in the catalog")
    }
}

/// The index of all ranges and of the log.
#[derive(Debug, Default)]
pub struct Catalog {
    pub ranges: Ranges,
    /// Obsolete data that compaction has yet to delete.
    pub waste: VecDeque<Waste>,
    /// The appends that are still needed, by number.
    appends: BTreeMap<u64, Append>,
    /// The total bytes appended, counting those replayed on opening.
    appended: u64,
    /// Whether an append was unreadable. It may have been the first append of a range that is now unknown.
    has_lost_append: bool,
}

impl Catalog {
    /// Applies the header of an append, either a new one or one replayed on opening.
    pub fn apply_append(&mut self, append: u64, bytes: u64, updates: Vec<RangeUpdate>) {
        // Hold one reference, so that the append is not freed before all its updates are applied.
        self.appends.insert(append, Append { needed: 1, before: self.appended });
        self.appended += bytes;
        for RangeUpdate { range, reset, fence, copy, pieces } in updates {
            let stored = self.ranges.entry(range);
            if append <= stored.compacted_through {
                continue;
            }
            if reset {
                stored.reset(&mut self.appends, &mut self.waste);
            }
            (stored.fence, stored.copy) = (fence, copy);
            let bytes = pieces.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
            stored.tail_bytes += bytes;
            stored.reset_bytes += if reset { bytes } else { 0 };
            // An update that changes no key gets an empty location, so that its header stays in the log until the range is
            // compacted.
            let placeholder = Location { segment: first_segment(append), from: 0, length: 0 };
            let pieces = if pieces.is_empty() { [placeholder].into() } else { pieces };
            self.appends.entry(append).or_default().needed += pieces.len();
            stored.tail.extend(pieces);
        }
        let own_reference = Location { segment: first_segment(append), from: 0, length: 0 };
        release(&[own_reference], &mut self.appends, &mut self.waste);
    }

    /// Describes the damage to a range, if any. A damaged range accepts no changes until it is reset.
    pub fn damage(&self, range: RangeId) -> Option<String> {
        match self.ranges.get(range) {
            Some(stored) => stored.damage.clone(),
            None => self.has_lost_append.then(|| "its first write may be lost".into()),
        }
    }

    /// Marks every range that an unreadable append may have changed as damaged, until that range is reset.
    pub fn mark_unreadable(&mut self, append: u64) {
        let mut needed = false;
        self.has_lost_append = true;
        for stored in self.ranges.0.iter_mut().flatten().filter(|stored| stored.compacted_through < append) {
            stored.damage = Some(format!("its changes in append {append:x} cannot be read"));
            needed = true;
        }
        if !needed {
            self.waste.push_back(Waste::Log(segments(append)));
        }
    }

    /// The ranges to compact, in order. First come those whose tail has outgrown their base, which bounds what a restart reads to
    /// little more than the copy (a few times more after a crash under load). Then come those that pin the oldest appends, while the
    /// log is several times the size of all copies. Replicas rewrite small copies from memory before that (`keyval_store::chain`).
    pub fn due_for_compaction(&self, sizes: &Sizes, busy: bool) -> Vec<RangeId> {
        let times = if busy { BUSY_FACTOR } else { 1 };
        // Fast path, as this runs after every append: no range can have more uncompacted bytes than the whole log.
        if self.log_bytes() <= sizes.tail.min(sizes.log) * times {
            return Vec::new();
        }
        let total: u64 = self.ranges.values().map(RangeState::bytes).sum();
        let most = (total * MAX_LOG_RATIO).max(sizes.log * times);
        let late = self.appends.iter().take_while(|(_, append)| self.appended - append.before > most).last();
        let is_late = |stored: &RangeState| late.is_some_and(|(last, _)| append_of(stored.tail[0].segment) <= *last);
        let foldable = self.ranges.iter().filter(|(_, stored)| stored.damage.is_none() && !stored.tail.is_empty());
        let is_outgrown = |stored: &RangeState| stored.tail_bytes > stored.bytes().max(sizes.tail) * times;
        let mut due: Vec<_> = foldable.filter(|(_, stored)| is_outgrown(stored) || is_late(stored)).collect();
        due.sort_by_key(|(_, stored)| (!is_outgrown(stored)).then_some(stored.tail[0].segment));
        due.into_iter().map(|(range, _)| range).collect()
    }

    /// The size of the log from its oldest needed append on.
    pub fn log_bytes(&self) -> u64 {
        self.appends.values().next().map_or(0, |oldest| self.appended - oldest.before)
    }

    pub fn base_bytes(&self) -> u64 {
        self.ranges.values().map(|stored| stored.base.bytes).sum()
    }

    /// The ranges with uncompacted changes from before this append.
    pub fn uncompacted_before(&self, append: u64) -> Vec<RangeId> {
        let is_older = |stored: &RangeState| stored.tail.first().is_some_and(|first| append_of(first.segment) < append);
        self.ranges
            .iter()
            .filter(|(_, stored)| stored.damage.is_none() && is_older(stored))
            .map(|(range, _)| range)
            .collect()
    }

    /// Switches a range to its newly written base (sorted run), and releases the first `pieces` log entries that were merged into
    /// it.
    pub fn finish_compaction(&mut self, range: RangeId, base: Base, pieces: usize) {
        let stored = self.ranges.entry(range);
        stored.compacted_through = stored.last_append_of(pieces);
        // The runs of the compaction lie between the two bases.
        if stored.base.first < base.first {
            self.waste.push_back(Waste::Bases(stored.base.first..=base.first - 1));
        }
        let gone: Vec<Location> = stored.tail.drain(..pieces).collect();
        stored.tail_bytes -= gone.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
        stored.base = base;
        // The append that reset the range, if any, was the oldest uncompacted one, so `base.bytes` now counts its bytes.
        stored.reset_bytes = 0;
        release(&gone, &mut self.appends, &mut self.waste);
    }
}

impl RangeState {
    /// The state of a range seen for the first time. Its first update must be a reset; until one arrives, the range counts as
    /// damaged.
    fn uninitialized(range: RangeId) -> Self {
        let first = *bases(range).start();
        let damage = Some("its first write is missing".into());
        Self { base: Base::before(first), damage, ..Self::default() }
    }

    /// The size of the range when it was last compacted or reset.
    pub fn bytes(&self) -> u64 {
        self.base.bytes + self.reset_bytes
    }

    /// The range's oldest uncompacted changes, about `most` bytes of them. An append is never split, because replay skips or
    /// applies it as a whole.
    pub fn tail_prefix(&self, most: u64) -> &[Location] {
        let mut bytes = 0;
        let appends = self.tail.chunk_by(|one, next| append_of(one.segment) == append_of(next.segment));
        let pieces = appends.take_while(|pieces| {
            let fits = bytes <= most;
            bytes += pieces.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
            fits
        });
        &self.tail[..pieces.map(<[Location]>::len).sum()]
    }

    /// Whether the range has no copy, not even a damaged one.
    pub fn is_absent(&self) -> bool {
        self.copy.is_none() && self.damage.is_none()
    }

    fn reset(&mut self, appends: &mut BTreeMap<u64, Append>, waste: &mut VecDeque<Waste>) {
        release(&self.tail, appends, waste);
        if self.base.first < self.base.end {
            waste.push_back(Waste::Bases(self.base.first..=self.base.end - 1));
        }
        self.tail.clear();
        (self.tail_bytes, self.reset_bytes) = (0, 0);
        self.base = Base::before(self.base.end);
        self.damage = None;
    }

    /// The value that `compacted_through` takes once the first `pieces` entries of `tail` are compacted.
    fn last_append_of(&self, pieces: usize) -> u64 {
        self.tail[..pieces].last().map_or(self.compacted_through, |last| append_of(last.segment))
    }

    /// Encodes the range's row for the `entries` table, given a `base` that includes the first `pieces` entries of `self.tail`.
    pub fn write(&self, encoded: &mut Vec<u8>, base: Base, pieces: usize) {
        put_number(encoded, self.fence.0);
        put_copy(encoded, self.copy);
        for number in [base.first, base.end, base.bytes, self.last_append_of(pieces), u64::from(base.is_legacy)] {
            put_number(encoded, number);
        }
    }

    /// Decodes a row of the `entries` table. `None` if it is malformed.
    pub fn read(encoded: Bytes) -> Option<Self> {
        let mut reader = Reader::new(encoded);
        let (fence, copy) = (Epoch(reader.number()?), copy(&mut reader)?);
        let (first, end, bytes) = (reader.number()?, reader.number()?, reader.number()?);
        let compacted_through = reader.number()?;
        // Rows of the legacy format end here.
        let is_legacy = reader.is_at_end() || reader.number()? == 1;
        let base = Base { first, end, bytes, is_legacy };
        reader.is_at_end().then_some(Self { fence, copy, base, compacted_through, ..Self::default() })
    }
}

fn release(pieces: &[Location], appends: &mut BTreeMap<u64, Append>, waste: &mut VecDeque<Waste>) {
    for piece in pieces {
        let number = append_of(piece.segment);
        let Some(append) = appends.get_mut(&number) else { continue };
        append.needed -= 1;
        if append.needed == 0 {
            appends.remove(&number);
            waste.push_back(Waste::Log(segments(number)));
        }
    }
}

impl RangeUpdate {
    /// Encodes this update at the end of an append's header.
    pub fn write(&self, encoded: &mut Vec<u8>, append: u64) {
        put_number(encoded, u64::from(self.range.0) << 1 | u64::from(self.reset));
        put_number(encoded, self.fence.0);
        put_copy(encoded, self.copy);
        put_number(encoded, self.pieces.len() as u64);
        for Location { segment, from, length } in &self.pieces {
            put_number(encoded, segment - first_segment(append));
            put_number(encoded, u64::from(*from));
            put_number(encoded, u64::from(*length));
        }
    }

    /// Decodes an append's header. `None` if it is malformed.
    pub fn read_all(encoded: Bytes, append: u64) -> Option<Vec<Self>> {
        let (mut reader, mut all) = (Reader::new(encoded), Vec::new());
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
            let segment = first_segment(append).checked_add(reader.number()?)?;
            let (from, length) = (reader.number()?, reader.number()?);
            Some(Location { segment, from: u32::try_from(from).ok()?, length: u32::try_from(length).ok()? })
        });
        let pieces = pieces.collect::<Option<_>>()?;
        Some(Self { range, reset: first & 1 == 1, fence, copy, pieces })
    }
}

/// Encodes a copy's metadata.
pub fn put_copy(encoded: &mut Vec<u8>, copy: Option<ArchivedCopy>) {
    let Some(ArchivedCopy { epoch, generation, applied, whole }) = copy else { return put_number(encoded, 0) };
    put_number(encoded, if whole { 2 } else { 1 });
    for number in [epoch.0, generation.0, applied.epoch.0, applied.sequence.0] {
        put_number(encoded, number);
    }
}

/// Decodes what [`put_copy`] wrote. The outer `None` means that it is malformed.
pub fn copy(reader: &mut Reader) -> Option<Option<ArchivedCopy>> {
    let kind = reader.number()?;
    if kind == 0 {
        return Some(None);
    }
    let (epoch, generation) = (Epoch(reader.number()?), Generation(reader.number()?));
    let applied = Stamp { epoch: Epoch(reader.number()?), sequence: Sequence(reader.number()?) };
    (kind <= 2).then_some(Some(ArchivedCopy { epoch, generation, applied, whole: kind == 2 }))
}
