//! Prefetches memory into the CPU cache.
//!
//! A cache miss stalls the instructions after it, but a prefetch does not, so many can be in flight at once. A prefetch never changes a
//! program's behaviour, whatever address it is given.

use std::collections::VecDeque;

/// The size of a cache line, in bytes.
const CACHE_LINE: usize = 64;

/// Prefetches a whole value.
#[inline(always)]
pub fn value<T: ?Sized>(value: &T) {
    prefix(value, size_of_val(value));
}

/// Prefetches the first `bytes` bytes of a value.
#[inline(always)]
pub fn prefix<T: ?Sized>(value: &T, bytes: usize) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    for line in 0..bytes.div_ceil(CACHE_LINE) {
        hint(start.wrapping_add(line * CACHE_LINE));
    }
    hint(start.wrapping_add(bytes.saturating_sub(1)));
}

/// Resets an empty queue to the start of its buffer, so that it reuses the same cache lines instead of cycling through all of them.
#[inline]
pub fn rewind<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() {
        queue.clear();
    }
}

#[inline(always)]
fn hint(address: *const u8) {
    branches::prefetch_read_data::<u8, 0>(address);
}
