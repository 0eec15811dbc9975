//! The order of keys in a keyspace. They are sorted by hash, so that a scan cursor is a short number.
//!
//! The hash is the same on every node and across restarts, so a `SCAN` that began at one head can continue at the next.

use std::hint::select_unpredictable;
use std::ops::Range;

use twox_hash::XxHash3_64;

pub(super) type Hash = fn(&[u8]) -> u64;

/// The first index for which `is_before` is false. A branchless binary search, which avoids mispredictions.
#[inline]
pub(super) fn partition_point(indexes: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut first, mut length) = (indexes.start, indexes.len());
    while length > 0 {
        let half = length.div_ceil(2);
        first += select_unpredictable(is_before(first + half - 1), half, 0);
        length -= half;
    }
    first
}

/// The scan cursor of a key with this hash.
pub(super) fn cursor(hash: u64) -> u64 {
    hash >> super::CURSOR_SHIFT
}

/// The hash of a key: XXH3 (Collet). Every bit depends on every byte, so the upper bits make a uniform cursor.
#[inline]
pub(super) fn hash(key: &[u8]) -> u64 {
    XxHash3_64::oneshot(key)
}
