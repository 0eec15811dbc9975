//! Changes on the disk: many in one value, and never believed when they come back.
//!
//! The store below takes few large values much more cheaply than many small ones. So changes are written into *sheets*, each one value
//! of the store and as large as fits a page of it. What one record says of its range is a *piece* of a sheet, or of several, and
//! has a checksum of its own: who reads one range need not believe its neighbours. The checksum covers range and sheet as well, so that a
//! piece that is found elsewhere is as bad as one that was changed. What a change is as bytes: `messages::changes`.

use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use keyval_messages::chain::Change;
use keyval_messages::changes;
use keyval_types::RangeId;

/// How many bytes a piece has beside its changes.
pub const CHECKSUM: usize = 8;

/// Where a piece is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// In which sheet.
    pub sheet: u64,
    /// Where in it.
    pub from: u32,
    /// How long. Nothing at all where a record said what a copy is, and changed no key.
    pub length: u32,
}

/// Where the pieces of one record are. Mostly there is one.
pub type Places = SmallVec<[Place; 1]>;

/// Writes changes into sheets that have numbers without gaps.
#[derive(Debug)]
pub struct Sheets {
    /// How long a sheet becomes, but for a single change that is longer.
    limit: usize,
    /// From this length on nothing is added to a piece.
    longest: usize,
    next: u64,
    full: Vec<(u64, Vec<u8>)>,
    open: Vec<u8>,
    range: RangeId,
    /// Where the piece that is being written began in the open sheet.
    piece: usize,
    pieces: Places,
}

impl Sheets {
    /// Begins with a sheet of this number.
    pub fn new(first: u64, limit: usize) -> Self {
        Self { limit, ..Self::one(first, usize::MAX, Vec::new()) }
    }

    /// A single sheet, however long it becomes, in this memory, which is empty. Its pieces are about as long as that.
    pub fn one(number: u64, longest: usize, open: Vec<u8>) -> Self {
        let (limit, range) = (usize::MAX, RangeId(0));
        Self { limit, longest, next: number, full: Vec::new(), open, range, piece: 0, pieces: Places::new() }
    }

    /// What comes now is of this range. Gives the pieces that were written of the one before.
    pub fn turn_to(&mut self, range: RangeId) -> Places {
        self.close_piece();
        self.range = range;
        std::mem::take(&mut self.pieces)
    }

    /// Adds a change behind those before.
    pub fn push(&mut self, change: &Change) {
        self.make_room(changes::most_bytes(change.into()));
        changes::put_change(&mut self.open, change.into());
    }

    /// The same with the bytes of some.
    pub fn push_written(&mut self, mut some: &[u8]) {
        while !some.is_empty() {
            let room = self.limit.saturating_sub(self.open.len() + CHECKSUM);
            let (fit, rest) = some.split_at(changes::whole_within(some, room));
            self.make_room(fit.len());
            self.open.extend_from_slice(fit);
            some = rest;
        }
    }

    /// The sheets that are full, with their numbers. The one that is being written stays.
    pub fn take_full(&mut self) -> Vec<(u64, Vec<u8>)> {
        std::mem::take(&mut self.full)
    }

    /// Ends the open sheet. Gives the number that the next one will have.
    pub fn close(&mut self) -> u64 {
        self.close_piece();
        if !self.open.is_empty() {
            self.full.push((self.next, std::mem::take(&mut self.open)));
            self.next += 1;
        }
        self.piece = 0;
        self.next
    }

    /// For so many bytes, with a checksum where a piece begins.
    fn make_room(&mut self, bytes: usize) {
        let most = CHECKSUM + bytes;
        if self.open.len() + most > self.limit {
            self.close();
            self.open.reserve_exact(most.max(self.limit));
        } else if self.open.len() - self.piece >= self.longest {
            self.close_piece();
        }
        if self.open.len() == self.piece {
            self.open.extend_from_slice(&[0; CHECKSUM]);
        }
    }

    fn close_piece(&mut self) {
        if self.open.len() > self.piece {
            seal(&mut self.open[self.piece..], self.range, self.next);
            let length = (self.open.len() - self.piece) as u32;
            self.pieces.push(Place { sheet: self.next, from: self.piece as u32, length });
        }
        self.piece = self.open.len();
    }
}

/// Room for what [`seal`] writes.
pub fn begin() -> Vec<u8> {
    vec![0; CHECKSUM]
}

/// Closes a piece for the range and the sheet that it belongs to.
pub fn seal(piece: &mut [u8], range: RangeId, sheet: u64) {
    let (sum, text) = piece.split_at_mut(CHECKSUM);
    sum.copy_from_slice(&checksum(text, range, sheet));
}

/// What was sealed for this range and sheet.
///
/// # Errors
/// What is wrong with it, in words.
pub fn unseal(piece: &[u8], range: RangeId, sheet: u64) -> Result<&[u8], String> {
    match piece.split_first_chunk() {
        Some((sum, text)) if checksum(text, range, sheet) == *sum => Ok(text),
        Some(_) => Err("does not match its checksum".into()),
        None => Err("is truncated".into()),
    }
}

fn checksum(text: &[u8], range: RangeId, sheet: u64) -> [u8; CHECKSUM] {
    // Any odd factor keeps ranges apart; this one spreads them over all bits.
    let place = (u64::from(range.0) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ sheet;
    XxHash3_64::oneshot_with_seed(place, text).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::archive::tests::any_change;
    use keyval_messages::chain::Value;

    const RANGE: RangeId = RangeId(7);

    fn read_back(piece: &[u8], range: RangeId, sheet: u64) -> Result<Vec<Change>, String> {
        unseal(piece, range, sheet).and_then(|text| changes::read_all(text.to_vec().into()))
    }

    fn written(changes: &[Change], limit: usize) -> (Vec<(u64, Vec<u8>)>, Places) {
        let mut sheets = Sheets::new(5, limit);
        sheets.turn_to(RANGE);
        changes.iter().for_each(|change| sheets.push(change));
        let pieces = sheets.turn_to(RangeId(8));
        sheets.push(&Change::Clear);
        sheets.close();
        (sheets.take_full(), pieces)
    }

    fn piece(sheets: &[(u64, Vec<u8>)], place: Place) -> &[u8] {
        let (number, sheet) = &sheets[(place.sheet - 5) as usize];
        assert_eq!(*number, place.sheet);
        &sheet[place.from as usize..][..place.length as usize]
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(changes in vec(any_change(), 0..50), limit in 20..300_usize) {
            let (sheets, pieces) = written(&changes, limit);
            let read = pieces.iter().flat_map(|place| {
                read_back(piece(&sheets, *place), RANGE, place.sheet).expect("whole")
            });
            prop_assert_eq!(read.collect::<Vec<Change>>(), changes);
        }

        #[test]
        fn what_was_changed_or_moved_is_refused(
            changes in vec(any_change(), 1..20), at: prop::sample::Index, bit in 0..8_u8
        ) {
            let (sheets, pieces) = written(&changes, 1 << 16);
            let piece = piece(&sheets, pieces[0]);
            prop_assert!(read_back(piece, RANGE, 6).is_err());
            prop_assert!(read_back(piece, RangeId(8), 5).is_err());
            prop_assert!(read_back(&piece[..at.index(piece.len())], RANGE, 5).is_err());
            let mut flipped = piece.to_vec();
            flipped[at.index(piece.len())] ^= 1 << bit;
            prop_assert!(read_back(&flipped, RANGE, 5).is_err());
        }

        /// A checksum says that bytes are those that were written, not that what wrote them was right.
        #[test]
        fn any_bytes_are_read_or_refused(text: Vec<u8>) {
            let mut piece = [begin(), text].concat();
            seal(&mut piece, RANGE, 5);
            let _ = read_back(&piece, RANGE, 5);
        }
    }

    #[test]
    fn sheets_are_filled_and_what_is_longer_has_its_own() {
        let put =
            |length| Change::Put(Bytes::from_static(b"key"), Value { data: vec![1; length].into(), expires_ms: None });
        let changes: Vec<Change> = (0..500).map(|_| put(90)).chain([put(1 << 20), put(1)]).collect();
        let lengths: Vec<usize> = written(&changes, 16_000).0.iter().map(|(_, sheet)| sheet.len()).collect();
        assert!(lengths[..3].iter().all(|length| (15_800..=16_000).contains(length)), "{lengths:?}");
        assert_eq!(lengths.iter().filter(|length| **length > 1 << 20).count(), 1, "{lengths:?}");
    }
}
