//! Hash slots, as cluster clients see them, and the ranges of slots that the mesh manages.

use std::fmt;

use crc::{CRC_16_XMODEM, Crc, Table};
use serde::{Deserialize, Serialize};

/// The number of hash slots, as in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// Uses the faster table that handles sixteen bytes at a time, because every key is hashed.
static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// CRC16 of a key, or of the tag in it, modulo [`SLOTS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Slot(pub u16);

/// Identifies a range of adjacent slots: the unit of ownership, placement, replication and movement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RangeId(pub u16);

impl Slot {
    /// The slot of a key. If the key has a non-empty `{tag}`, only the tag is hashed, so that related keys can be kept together
    /// (Redis Cluster specification, "Hash tags").
    #[inline]
    pub fn of_key(key: &[u8]) -> Self {
        Self(CRC16.checksum(if has_opening_brace(key) { tag(key) } else { key }) % SLOTS)
    }

    /// The range that contains this slot, in a mesh of `ranges` ranges (a power of two).
    #[inline]
    pub fn range(self, ranges: usize) -> RangeId {
        RangeId((self.0 as usize * ranges / SLOTS as usize) as u16)
    }
}

impl RangeId {
    /// The range of a key.
    #[inline]
    pub fn of_key(key: &[u8], ranges: usize) -> Self {
        Slot::of_key(key).range(ranges)
    }

    /// The index of the worker that owns this range on a node. `workers` must not be zero.
    #[inline]
    pub fn worker(self, workers: usize) -> usize {
        usize::from(self.0) % workers
    }

    /// The first and the last slot of this range, both included. A pinned range has keys of all slots.
    pub fn slots(self, ranges: usize) -> (Slot, Slot) {
        if usize::from(self.0) >= ranges {
            return (Slot(0), Slot(SLOTS - 1));
        }
        let width = SLOTS as usize / ranges;
        let first = self.0 as usize * width;
        (Slot(first as u16), Slot((first + width - 1) as u16))
    }
}

/// Searches for `{` eight bytes at a time. Most keys are too short to repay a call of `memchr`.
#[inline]
fn has_opening_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let has_brace = |word: &[u8; 8]| {
        // A brace becomes a zero byte, and the lowest zero byte is the first to gain a top bit in the subtraction.
        let word = u64::from_ne_bytes(*word) ^ u64::from_ne_bytes([b'{'; 8]);
        word.wrapping_sub(ONES) & !word & (ONES << 7) != 0
    };
    match key.last_chunk::<8>() {
        Some(last) => has_brace(last) || key.as_chunks::<8>().0.iter().any(has_brace),
        None => key.contains(&b'{'),
    }
}

fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match key[open + 1..].iter().position(|byte| *byte == b'}') {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => key,
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for RangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // The specification's own check value, and slots as redis-cli prints them.
        assert_eq!(CRC16.checksum(b"123456789"), 0x31C3);
        assert_eq!(Slot::of_key(b"a"), Slot(15495));
        assert_eq!(Slot::of_key(b"foo"), Slot(12182));
        assert_eq!(Slot::of_key(b"{user1000}.following"), Slot::of_key(b"user1000"));
        assert_eq!(Slot::of_key(b"foo{}{bar}"), Slot(CRC16.checksum(b"foo{}{bar}") % SLOTS));
        assert_eq!(Slot::of_key(b"foo{{bar}}zap"), Slot(CRC16.checksum(b"{bar") % SLOTS));
    }

    #[test]
    fn ranges_cover_all_slots_once() {
        for ranges in [1usize, 16, 1024, 16_384] {
            for slot in 0..SLOTS {
                let (first, last) = Slot(slot).range(ranges).slots(ranges);
                assert!(first.0 <= slot && slot <= last.0);
            }
        }
    }

    #[test]
    fn a_brace_is_found_at_every_position_and_no_other_byte_is() {
        for length in 1..26 {
            for (position, byte) in (0..length).flat_map(|position| (0..=u8::MAX).map(move |byte| (position, byte))) {
                let mut key = vec![b'z'; length];
                key[position] = byte;
                assert_eq!(has_opening_brace(&key), byte == b'{', "{key:?}");
            }
        }
    }
}
