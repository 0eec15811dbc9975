//! The plain copies from which readers borrow compressed values, and the budget for all plain bytes.
//!
//! A reader has only a shared reference to its keyspace, so the bytes are counted for each thread,
//! before they are allocated.
//!
//! - The store releases the copies between commands, and a long transaction between two keys or edits.
//! - Once they are piling up, a lookup copies only the records that it finds, and not their leaf.
//! - A write makes its leaf plain. The store says how much it has room for ([`allow_expansion`]).
//!   Beyond that, a collection compresses each written leaf again before it expands the next.

use std::cell::Cell;
use std::fmt;
use std::ops::Range;

use elsa::sync::FrozenBTreeMap;

/// Copies are piling up once their thread has made this many bytes of them.
const MAX_BYTES_IN_TRANSACTION: usize = 4 << 20;

/// What writes may expand on a thread without a store, such as that of a long script.
const DEFAULT_EXPANSION_BYTES: usize = 4 << 20;

thread_local! {
    static COPIED_BYTES: Cell<usize> = const { Cell::new(0) };
    static EXPANSION_ROOM: Cell<usize> = const { Cell::new(DEFAULT_EXPANSION_BYTES) };
}

/// The address of a frame, and the slots that were copied if those are not all.
type CopyId = (usize, Option<(usize, usize)>);

/// Copies by the address of their frames. The owner must release them whenever it moves or frees a
/// frame. A clone is empty.
pub(in crate::keyspace) struct Copies<T>(FrozenBTreeMap<CopyId, Box<T>>);

impl<T> Copies<T> {
    pub fn get(&self, frame: &[u8]) -> Option<&T> {
        self.0.get(&(frame.as_ptr().addr(), None))
    }

    pub fn get_or_make(&self, frame: &[u8], bytes: usize, make: impl FnOnce() -> T) -> &T {
        self.get(frame).unwrap_or_else(|| {
            count_copy(bytes);
            self.0.insert((frame.as_ptr().addr(), None), Box::new(make()))
        })
    }

    /// The copy of some records of a leaf. `make` also returns its size.
    pub fn part(&self, frame: &[u8], slots: Range<usize>, make: impl FnOnce() -> (T, usize)) -> &T {
        // All leaves share one empty part.
        let id = if slots.is_empty() { (0, None) } else { (frame.as_ptr().addr(), Some((slots.start, slots.end))) };
        self.0.get(&id).unwrap_or_else(|| {
            let (part, bytes) = make();
            count_copy(bytes + size_of::<(CopyId, T)>());
            self.0.insert(id, Box::new(part))
        })
    }

    pub fn release(&mut self) {
        *self = Self::default();
    }
}

pub(in crate::keyspace) fn count_copy(bytes: usize) {
    COPIED_BYTES.set(COPIED_BYTES.get().saturating_add(bytes));
}

/// Lets the writes on this thread grow the data by so many bytes through making leaves plain.
pub fn allow_expansion(bytes: usize) {
    EXPANSION_ROOM.set(bytes);
}

/// Takes from what [`allow_expansion`] has allowed. Returns whether that was enough.
pub(in crate::keyspace) fn take_expansion(bytes: usize) -> bool {
    let room = EXPANSION_ROOM.get();
    EXPANSION_ROOM.set(room.saturating_sub(bytes));
    room >= bytes
}

impl<T> Default for Copies<T> {
    fn default() -> Self {
        Self(FrozenBTreeMap::new())
    }
}

impl<T> Clone for Copies<T> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<T> fmt::Debug for Copies<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Copies")
    }
}

/// Resets and returns the size of the copies that this thread has made, if that is at least `min_bytes`.
#[inline(always)]
pub fn take_copied_bytes(min_bytes: usize) -> Option<usize> {
    (COPIED_BYTES.get() >= min_bytes).then(|| COPIED_BYTES.replace(0))
}

/// The size of the copies that this thread has made since they were last taken.
#[inline(always)]
pub fn copied_bytes() -> usize {
    COPIED_BYTES.get()
}

#[inline(always)]
pub(crate) fn are_piling_up() -> bool {
    COPIED_BYTES.get() > MAX_BYTES_IN_TRANSACTION
}
