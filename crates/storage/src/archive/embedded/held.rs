//! What is known of the copies in the store: read once at the start, kept in memory from then on, and small.
//!
//! Each append has *news* beside its sheets: for every record what its copy is from then on, and where its changes are. What a
//! copy was when it was last folded stands in an entry of its own; the news since then, heard again in order, give what it is now.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, RangeInclusive};

use bytes::Bytes;

use super::super::piece::{Place, Places};
use super::Sizes;
use keyval_messages::archive::Archived;
use keyval_messages::changes::{Reader, put_number};
use keyval_types::{Epoch, Generation, RangeId, Sequence, Stamp};

/// How long the log becomes, in times of all copies.
const LOG_TO_COPIES: u64 = 4;

/// How many times as long tails become while clients are busy, and a log that is not worth folding: who folds reads once more what was just
/// written, most of it for nothing where the same keys are written again and again.
const WHILE_BUSY: u64 = 4;

/// How many bits of a sheet's number say which it is in its append.
pub const SHEET_BITS: u32 = 24;

/// The number of an append's first sheet.
pub fn first_sheet(append: u64) -> u64 {
    append << SHEET_BITS
}

/// The numbers that sheets of an append may have.
pub fn sheets(append: u64) -> RangeInclusive<u64> {
    first_sheet(append)..=first_sheet(append + 1) - 1
}

/// To which append a sheet belongs.
pub fn append_of(sheet: u64) -> u64 {
    sheet >> SHEET_BITS
}

/// All that the numbers of pieces of one range's bases differ in.
pub const BASE_NUMBERS: u64 = (1 << 48) - 1;

/// The numbers that the pieces of a range's bases may have.
pub fn bases(range: RangeId) -> RangeInclusive<u64> {
    let first = u64::from(range.0) << 48;
    first..=first | BASE_NUMBERS
}

/// What an append says of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    pub range: RangeId,
    /// Whether nothing of what was before counts any more.
    pub anew: bool,
    pub fence: Epoch,
    pub copy: Option<Archived>,
    /// Where the changes are.
    pub pieces: Places,
}

/// What is held of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Nothing is taken from an epoch below.
    pub fence: Epoch,
    pub copy: Option<Archived>,
    /// Everything up to some append, in the order of the keys.
    pub base: Base,
    /// The last append that base and entry contain.
    pub folded: u64,
    /// What was appended since.
    pub tail: Vec<Place>,
    pub tail_bytes: u64,
    /// How much of that was told when it began anew.
    pub begun_bytes: u64,
    /// What is wrong with it, if that is known.
    pub damage: Option<String>,
}

/// Pieces that have each key once, in the order of their hashes, with numbers without gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    pub first: u64,
    /// Behind the last.
    pub end: u64,
    pub bytes: u64,
    /// Whether it was written before they were in that order.
    pub is_old: bool,
}

impl Base {
    /// One without a piece, whose first will have this number.
    pub fn before(first: u64) -> Self {
        Self { first, end: first, bytes: 0, is_old: false }
    }
}

/// An append whose sheets are still there.
#[derive(Clone, Copy, Debug, Default)]
struct Append {
    /// How many pieces somebody may still ask for.
    needed: usize,
    /// How much was appended before it.
    before: u64,
}

/// Numbers of what can be deleted, if it is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waste {
    /// An append that is folded for all its ranges.
    Log(RangeInclusive<u64>),
    /// Pieces of bases.
    Bases(RangeInclusive<u64>),
}

/// What is held of each range that was ever heard of. By their numbers, for each record looks for its own.
#[derive(Debug, Default)]
pub struct Ranges(Vec<Option<Held>>);

impl Ranges {
    pub fn get(&self, range: RangeId) -> Option<&Held> {
        self.0.get(usize::from(range.0))?.as_ref()
    }

    /// The same, to be changed; it has been heard of then.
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

/// All copies.
#[derive(Debug, Default)]
pub struct Copies {
    pub ranges: Ranges,
    pub waste: VecDeque<Waste>,
    appends: BTreeMap<u64, Append>,
    appended: u64,
    /// Whether something was lost that may have been the first that was heard of a range.
    lacks: bool,
}

impl Copies {
    /// Hears what an append says, now or again.
    pub fn hear(&mut self, append: u64, bytes: u64, news: Vec<News>) {
        // Needed by us until all of it is heard.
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
            // What says no more than what the copy is must be kept as well, until the copy is folded.
            let word = Place { sheet: first_sheet(append), from: 0, length: 0 };
            let pieces = if pieces.is_empty() { [word].into() } else { pieces };
            self.appends.entry(append).or_default().needed += pieces.len();
            held.tail.extend(pieces);
        }
        let us = Place { sheet: first_sheet(append), from: 0, length: 0 };
        release(&[us], &mut self.appends, &mut self.waste);
    }

    /// What is lost of a range, if anything is: changes of it mean nothing until it begins anew.
    pub fn damage(&self, range: RangeId) -> Option<String> {
        match self.ranges.get(range) {
            Some(held) => held.damage.clone(),
            None => self.lacks.then(|| "its beginning may be lost".into()),
        }
    }

    /// What an append that cannot be read may have changed is as good as lost, until it begins anew.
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

    /// Which ranges to fold, one after the other: those whose tail has outgrown what they hold, so that what is read at the start is never
    /// much more than the copy is, after a crash under load some times as much; then those that hold up the oldest appends, as long as the
    /// log is some times as long as all copies. (Small copies are told anew before that, by those who have them: `machines::chain::keep`.)
    pub fn ripe(&self, sizes: &Sizes, busy: bool) -> Vec<RangeId> {
        let times = if busy { WHILE_BUSY } else { 1 };
        // This is asked after each append. No tail is longer than the log, so mostly no range has to be looked at.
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

    /// Takes for what it is a base that is on disk now, and contains as many pieces of the tail.
    pub fn settle(&mut self, range: RangeId, base: Base, pieces: usize) {
        let held = self.ranges.entry(range);
        held.folded = held.folded_with(pieces);
        if held.base.first < held.base.end {
            self.waste.push_back(Waste::Bases(held.base.first..=held.base.end - 1));
        }
        let gone: Vec<Place> = held.tail.drain(..pieces).collect();
        held.tail_bytes -= gone.iter().map(|piece| u64::from(piece.length)).sum::<u64>();
        held.base = base;
        // What it began with was the first piece of the tail, if there was any.
        held.begun_bytes = 0;
        release(&gone, &mut self.appends, &mut self.waste);
    }
}

impl Held {
    /// Of a range that is heard of for the first time: that it begins should be the next that is said of it.
    fn without_beginning(range: RangeId) -> Self {
        let first = *bases(range).start();
        let damage = Some("its beginning is missing".into());
        Self { base: Base::before(first), damage, ..Self::default() }
    }

    /// How much it held when it was last folded, or began anew.
    pub fn bytes(&self) -> u64 {
        self.base.bytes + self.begun_bytes
    }

    /// About so many bytes of the tail, from its beginning. All that an append said or nothing of it: it counts as folded, or is heard again.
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

    /// Whether there is no copy, not even one that cannot be read.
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

    /// The last append that is contained once as many pieces of the tail are.
    fn folded_with(&self, pieces: usize) -> u64 {
        self.tail[..pieces].last().map_or(self.folded, |last| append_of(last.sheet))
    }

    /// As it stands in the store once it has this base, with as many pieces of the tail in it.
    pub fn write(&self, text: &mut Vec<u8>, base: Base, pieces: usize) {
        put_number(text, self.fence.0);
        put_copy(text, self.copy);
        for number in [base.first, base.end, base.bytes, self.folded_with(pieces), u64::from(base.is_old)] {
            put_number(text, number);
        }
    }

    /// None when these are no such bytes.
    pub fn read(text: Bytes) -> Option<Self> {
        let mut reader = Reader::new(text);
        let (fence, copy) = (Epoch(reader.number()?), copy(&mut reader)?);
        let (first, end, bytes) = (reader.number()?, reader.number()?, reader.number()?);
        let folded = reader.number()?;
        // The form before this one ends here.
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
    /// Appends what is said of one range.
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

    /// All that an append says. None when these are no such bytes.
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

/// Appends what is known of a copy.
pub fn put_copy(text: &mut Vec<u8>, copy: Option<Archived>) {
    let Some(Archived { epoch, generation, applied, whole }) = copy else { return put_number(text, 0) };
    put_number(text, if whole { 2 } else { 1 });
    for number in [epoch.0, generation.0, applied.epoch.0, applied.sequence.0] {
        put_number(text, number);
    }
}

/// What was appended so. None when it is something else.
pub fn copy(reader: &mut Reader) -> Option<Option<Archived>> {
    let kind = reader.number()?;
    if kind == 0 {
        return Some(None);
    }
    let (epoch, generation) = (Epoch(reader.number()?), Generation(reader.number()?));
    let applied = Stamp { epoch: Epoch(reader.number()?), sequence: Sequence(reader.number()?) };
    (kind <= 2).then_some(Some(Archived { epoch, generation, applied, whole: kind == 2 }))
}
