//! Where a key stands in its keyspace: by a hash of it, so that a cursor of a few bits can say "from here on".
//!
//! The hash is the same on every node and in every life: a `SCAN` begun at one head goes on at the next.

use std::hint::select_unpredictable;
use std::ops::Range;

use twox_hash::XxHash3_64;

/// How keys are hashed.
pub(super) type Hash = fn(&[u8]) -> u64;

/// The first of a row, of which those before it are such and those from it on are not. Always the same number of steps for
/// rows of one length, and none that a processor would have to guess.
#[inline]
pub(super) fn partition_point(row: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut first, mut length) = (row.start, row.len());
    while length > 0 {
        let half = length.div_ceil(2);
        first += select_unpredictable(is_before(first + half - 1), half, 0);
        length -= half;
    }
    first
}

/// What a cursor says of a key with this hash.
pub(super) fn at(hash: u64) -> u64 {
    hash >> super::PLACE_SHIFT
}

/// The hash of a key: XXH3 (Collet). All its bits depend on every byte, those too that a cursor holds.
#[inline]
pub(super) fn hash(key: &[u8]) -> u64 {
    XxHash3_64::oneshot(key)
}
