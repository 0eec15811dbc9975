//! The plain copies from which readers borrow compressed values, and the bounds on their memory.
//!
//! A reader has only a shared reference to its keyspace, so the copies are counted for each thread.
//! The store releases them between commands, and a long transaction between two keys. A single
//! command cannot release them, so it has a [`ReadLimit`].

use std::cell::Cell;
use std::fmt;

use elsa::sync::FrozenBTreeMap;

/// A transaction releases the copies as it goes, once its thread has made this many bytes of them.
const MAX_BYTES_IN_TRANSACTION: usize = 4 << 20;

thread_local! {
    static COPIED_BYTES: Cell<usize> = const { Cell::new(0) };
    static READ_LIMIT: Cell<ReadLimit> = const { Cell::new(ReadLimit { room: usize::MAX, is_exceeded: false }) };
}

/// Copies by the address of their frames. The owner must release them whenever it moves or frees a
/// frame. A clone is empty.
pub(in crate::keyspace) struct Copies<T>(FrozenBTreeMap<usize, Box<T>>);

impl<T> Copies<T> {
    pub fn get_or_make(&self, frame: &[u8], bytes: usize, make: impl FnOnce() -> T) -> &T {
        let address = frame.as_ptr().addr();
        if let Some(copy) = self.0.get(&address) {
            return copy;
        }
        COPIED_BYTES.set(COPIED_BYTES.get().saturating_add(bytes));
        let limit = READ_LIMIT.get();
        READ_LIMIT.set(ReadLimit { room: limit.room.saturating_sub(bytes), ..limit });
        self.0.insert(address, Box::new(make()))
    }

    pub fn release(&mut self) {
        *self = Self::default();
    }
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

#[inline(always)]
pub(crate) fn are_piling_up() -> bool {
    COPIED_BYTES.get() > MAX_BYTES_IN_TRANSACTION
}

/// How much the running command may still decompress. Beyond that its long iterations end early, so
/// its results are wrong, and it must be rolled back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimit {
    room: usize,
    is_exceeded: bool,
}

impl ReadLimit {
    /// Runs a command with a limit of its own. None if it has exceeded that.
    pub fn apply<T>(bytes: usize, command: impl FnOnce() -> T) -> Option<T> {
        let outer = READ_LIMIT.replace(Self { room: bytes, is_exceeded: false });
        let result = command();
        (!READ_LIMIT.replace(outer).is_exceeded).then_some(result)
    }

    /// Whether the caller must leave out what it was about to read, which makes the command fail.
    pub fn cuts_off() -> bool {
        let is_exceeded = READ_LIMIT.get().room == 0;
        if is_exceeded {
            READ_LIMIT.set(Self { room: 0, is_exceeded });
        }
        is_exceeded
    }
}
