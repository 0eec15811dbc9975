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

/// Prefetches the memory just after a slice, where a small append will go.
#[inline(always)]
pub fn after_end(bytes: &[u8]) {
    prefix(&bytes[bytes.len()..], CACHE_LINE + CACHE_LINE / 2);
}

/// Prefetches the front of a queue. For an empty queue that was [rewound](rewind), that is where the next element will go.
#[inline(always)]
pub fn queue_front<T>(queue: &VecDeque<T>) {
    prefix(queue.as_slices().0, size_of::<T>());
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
