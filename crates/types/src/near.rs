//! Memory that is needed in a moment is asked for now (prefetching).
//!
//! A read that waits for memory holds up all behind it; a hint does not, so many are on their way at the same time. No hint changes what
//! a program does, whatever it points at.

use std::collections::VecDeque;

/// So many bytes come at once.
const LINE: usize = 64;

/// Brings near all of this.
#[inline(always)]
pub fn all<T: ?Sized>(it: &T) {
    front(it, size_of_val(it));
}

/// Brings near its first bytes, so many.
#[inline(always)]
pub fn front<T: ?Sized>(it: &T, bytes: usize) {
    let start = std::ptr::from_ref(it).cast::<u8>();
    for line in 0..bytes.div_ceil(LINE) {
        hint(start.wrapping_add(line * LINE));
    }
    hint(start.wrapping_add(bytes.saturating_sub(1)));
}

/// Brings near where something small will lie that is appended to these bytes.
#[inline(always)]
pub fn behind(text: &[u8]) {
    front(&text[text.len()..], LINE + LINE / 2);
}

/// Brings near the first of a queue; of an empty one that was [rewound](rewind), where that will lie.
#[inline(always)]
pub fn first<T>(queue: &VecDeque<T>) {
    front(queue.as_slices().0, size_of::<T>());
}

/// A queue that is empty begins at the front of its memory again, rather than wander through all of it.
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
