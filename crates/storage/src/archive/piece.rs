//! Packs many changes into large, checksummed redb values.
//!
//! redb stores a few large values much more cheaply than many small ones. So changes are written into *segments*, each one redb
//! value sized to fill a page. A *piece* is a run of one range's changes within a segment. Each piece has its own checksum, so
//! corruption in one range does not affect its neighbours. The checksum also covers the range and the segment number, which detects a
//! misplaced piece. `keyval_messages::changes` defines the encoding of a change.

use keyval_messages::chain::Change;
use keyval_messages::changes;
use keyval_types::RangeId;
use smallvec::SmallVec;
use twox_hash::XxHash3_64;

/// The size in bytes of the checksum at the start of each piece.
pub const CHECKSUM: usize = 8;

/// Where a piece (a checksummed run of one range's changes) is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The number of the segment that contains the piece.
    pub segment: u64,
    /// The byte offset within the segment.
    pub from: u32,
    /// The length in bytes. 0 for a record that only updates a copy's metadata and changes no key.
    pub length: u32,
}

/// Where one record's runs of changes (pieces) are stored. Usually there is just one.
pub type Locations = SmallVec<[Location; 1]>;

/// Packs changes into consecutively numbered segments, each of which is stored as one value.
#[derive(Debug)]
pub struct SegmentWriter {
    /// The maximum segment size in bytes. A single larger change gets a segment of its own.
    limit: usize,
    /// A piece (a run of changes under one checksum) is closed once it has reached this many bytes.
    longest: usize,
    /// The number of the open segment.
    next: u64,
    /// Finished segments with their numbers, until the caller takes them.
    full: Vec<(u64, Vec<u8>)>,
    /// The segment being written.
    open: Vec<u8>,
    /// The range whose changes are being written.
    range: RangeId,
    /// The offset of the current piece in the open segment.
    piece: usize,
    /// The finished pieces of the current range.
    pieces: Locations,
}

impl SegmentWriter {
    /// Starts at segment number `first`.
    pub fn new(first: u64, limit: usize) -> Self {
        Self { limit, ..Self::one(first, usize::MAX, Vec::new()) }
    }

    /// Writes one segment of unlimited size into the empty buffer `open`, in pieces of about `longest` bytes.
    pub fn one(number: u64, longest: usize, open: Vec<u8>) -> Self {
        let (limit, range) = (usize::MAX, RangeId(0));
        Self { limit, longest, next: number, full: Vec::new(), open, range, piece: 0, pieces: Locations::new() }
    }

    /// Directs subsequent changes to `range`. Returns the pieces written for the previous range.
    pub fn switch_range(&mut self, range: RangeId) -> Locations {
        self.close_piece();
        self.range = range;
        std::mem::take(&mut self.pieces)
    }

    /// Appends a change.
    pub fn push(&mut self, change: &Change) {
        self.make_room(changes::max_encoded_len(change.into()));
        changes::put_change(&mut self.open, change.into());
    }

    /// Appends changes that are already encoded.
    pub fn push_encoded(&mut self, mut some: &[u8]) {
        while !some.is_empty() {
            let room = self.limit.saturating_sub(self.open.len() + CHECKSUM);
            let (fit, rest) = some.split_at(changes::prefix_within(some, room));
            self.make_room(fit.len());
            self.open.extend_from_slice(fit);
            some = rest;
        }
    }

    /// Takes the finished segments with their numbers, leaving the open one.
    pub fn take_full(&mut self) -> Vec<(u64, Vec<u8>)> {
        std::mem::take(&mut self.full)
    }

    /// Finishes the open segment, and returns the number of the next one.
    pub fn close(&mut self) -> u64 {
        self.close_piece();
        if !self.open.is_empty() {
            self.full.push((self.next, std::mem::take(&mut self.open)));
            self.next += 1;
        }
        self.piece = 0;
        self.next
    }

    /// Makes room for `bytes` more bytes, plus a checksum if they start a new piece.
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
            self.pieces.push(Location { segment: self.next, from: self.piece as u32, length });
        }
        self.piece = self.open.len();
    }
}

/// Starts a piece, with room for the checksum that [`seal`] writes.
pub fn begin() -> Vec<u8> {
    vec![0; CHECKSUM]
}

/// Writes the checksum of a piece, binding it to its range and segment.
pub fn seal(piece: &mut [u8], range: RangeId, segment: u64) {
    let (sum, encoded) = piece.split_at_mut(CHECKSUM);
    sum.copy_from_slice(&checksum(encoded, range, segment));
}

/// Verifies a piece's checksum for this range and segment, and returns its payload.
///
/// # Errors
/// A phrase for an error message, if the piece is truncated or corrupt.
pub fn unseal(piece: &[u8], range: RangeId, segment: u64) -> Result<&[u8], String> {
    match piece.split_first_chunk() {
        Some((sum, encoded)) if checksum(encoded, range, segment) == *sum => Ok(encoded),
        Some(_) => Err("does not match its checksum".into()),
        None => Err("is truncated".into()),
    }
}

fn checksum(encoded: &[u8], range: RangeId, segment: u64) -> [u8; CHECKSUM] {
    // Multiplying by any odd factor gives each range its own seed. This factor spreads the range id over all bits.
    let place = (u64::from(range.0) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ segment;
    XxHash3_64::oneshot_with_seed(place, encoded).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use keyval_messages::chain::Value;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::archive::tests::any_change;

    const RANGE: RangeId = RangeId(7);

    fn read_back(piece: &[u8], range: RangeId, segment: u64) -> Result<Vec<Change>, String> {
        unseal(piece, range, segment).and_then(|encoded| changes::read_all(encoded.to_vec().into()))
    }

    fn written(changes: &[Change], limit: usize) -> (Vec<(u64, Vec<u8>)>, Locations) {
        let mut segments = SegmentWriter::new(5, limit);
        segments.switch_range(RANGE);
        changes.iter().for_each(|change| segments.push(change));
        let pieces = segments.switch_range(RangeId(8));
        segments.push(&Change::Clear);
        segments.close();
        (segments.take_full(), pieces)
    }

    fn piece(segments: &[(u64, Vec<u8>)], place: Location) -> &[u8] {
        let (number, segment) = &segments[(place.segment - 5) as usize];
        assert_eq!(*number, place.segment);
        &segment[place.from as usize..][..place.length as usize]
    }

    proptest! {
        #[test]
        fn changes_round_trip_through_segments(changes in vec(any_change(), 0..50), limit in 20..300_usize) {
            let (segments, pieces) = written(&changes, limit);
            let read = pieces.iter().flat_map(|place| {
                read_back(piece(&segments, *place), RANGE, place.segment).expect("whole")
            });
            prop_assert_eq!(read.collect::<Vec<Change>>(), changes);
        }

        #[test]
        fn a_corrupt_or_misplaced_piece_is_refused(
            changes in vec(any_change(), 1..20), at: prop::sample::Index, bit in 0..8_u8
        ) {
            let (segments, pieces) = written(&changes, 1 << 16);
            let piece = piece(&segments, pieces[0]);
            prop_assert!(read_back(piece, RANGE, 6).is_err());
            prop_assert!(read_back(piece, RangeId(8), 5).is_err());
            prop_assert!(read_back(&piece[..at.index(piece.len())], RANGE, 5).is_err());
            let mut flipped = piece.to_vec();
            flipped[at.index(piece.len())] ^= 1 << bit;
            prop_assert!(read_back(&flipped, RANGE, 5).is_err());
        }

        /// A valid checksum does not prove that the writer was correct, so decoding must never panic.
        #[test]
        fn any_bytes_are_read_or_refused(encoded: Vec<u8>) {
            let mut piece = [begin(), encoded].concat();
            seal(&mut piece, RANGE, 5);
            let _ = read_back(&piece, RANGE, 5);
        }
    }

    #[test]
    fn segments_are_filled_and_an_oversized_change_gets_its_own() {
        let put =
            |length| Change::Put(Bytes::from_static(b"key"), Value { data: vec![1; length].into(), expires_ms: None });
        let changes: Vec<Change> = (0..500).map(|_| put(90)).chain([put(1 << 20), put(1)]).collect();
        let lengths: Vec<usize> = written(&changes, 16_000).0.iter().map(|(_, segment)| segment.len()).collect();
        assert!(lengths[..3].iter().all(|length| (15_800..=16_000).contains(length)), "{lengths:?}");
        assert_eq!(lengths.iter().filter(|length| **length > 1 << 20).count(), 1, "{lengths:?}");
    }
}
