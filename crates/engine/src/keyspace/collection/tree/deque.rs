//! A short, contiguous sequence that grows and shrinks at both ends without moving its items.

use std::ops::{Deref, DerefMut, Range};

use crate::keyspace::Mover;
use crate::keyspace::page::capacity;

/// Unused room up to this size is never returned to the allocator.
const KEPT_BYTES: usize = 128;

/// A slice with spare room before and after it. The buffer has the size of an allocator class, and depends only on the edits so far.
/// Room for growth is reserved only up to `LIMIT` items, so that a full sequence wastes none.
#[derive(Clone, Debug, Default)]
pub(super) struct Deque<T, const LIMIT: usize> {
    buffer: Box<[T]>,
    start: u16,
    end: u16,
}

impl<T: Copy + Default, const LIMIT: usize> Deque<T, LIMIT> {
    /// A copy of `parts` in a row, in the smallest buffer that holds them.
    pub fn concat(parts: &[&[T]]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        let mut deque = Self { buffer: Self::allocate(len), start: 0, end: 0 };
        for part in parts {
            deque.buffer[deque.end.into()..][..part.len()].copy_from_slice(part);
            deque.end += part.len() as u16;
        }
        deque
    }

    #[inline]
    pub fn memory(&self) -> usize {
        size_of_val(&*self.buffer)
    }

    pub fn relocate(&mut self, mover: &mut Mover) {
        mover.slice(&mut self.buffer);
    }

    #[inline]
    pub fn insert(&mut self, index: usize, item: T) {
        self.splice(index..index, 1)[0] = item;
    }

    #[inline]
    pub fn remove(&mut self, index: usize) {
        self.splice(index..index + 1, 0);
    }

    /// Replaces the items in `removed` by `added` others, and returns those to be overwritten.
    #[inline(always)]
    pub fn splice(&mut self, removed: Range<usize>, added: usize) -> &mut [T] {
        let (start, end) = (usize::from(self.start), usize::from(self.end));
        let len = end - start + added - removed.len();
        let keeps_buffer = added >= removed.len() || !self.is_wasteful(2 * len);
        if keeps_buffer && start + removed.end == end && start + len <= self.buffer.len() {
            self.end = (start + len) as u16;
        } else if keeps_buffer && removed.start == 0 && len <= end {
            self.start = (end - len) as u16;
        } else {
            self.rearrange(removed.clone(), added, len);
        }
        &mut self.buffer[usize::from(self.start) + removed.start..][..added]
    }

    /// Moves the items before and after `removed`, so that `added` fit between them and there are `len` in all.
    #[inline(never)]
    fn rearrange(&mut self, removed: Range<usize>, added: usize, len: usize) {
        let (old_start, old_end) = (usize::from(self.start), usize::from(self.end));
        let (front, back) = (old_start..old_start + removed.start, old_start + removed.end..old_end);
        // An edit at an end is usually followed by more, which spare room saves from moving the items again.
        let is_at_end = front.is_empty() || back.is_empty();
        let with_room = |room: usize| if is_at_end { (len + room).min(LIMIT).max(len) } else { len };
        let resized = match added > removed.len() {
            true => self.buffer.len() < with_room(len / 8),
            false => self.is_wasteful(if is_at_end { 2 * len } else { len + len / 4 }),
        };
        let mut buffer = resized.then(|| Self::allocate(with_room(len / 4)));
        let room = buffer.as_ref().unwrap_or(&self.buffer).len() - len;
        let start = match (front.len(), back.len()) {
            (_, 0) => 0,
            (0, _) => room,
            (before, after) if !resized && before < after && len <= old_end => old_end - len,
            (before, after) if !resized && before >= after && old_start <= room => old_start,
            _ => room / 2,
        };
        let mut moves = [(front.clone(), start), (back.clone(), start + front.len() + added)];
        // Neither part may overwrite the other before that has moved.
        if moves[1].1 > back.start {
            moves.reverse();
        }
        for (from, to) in moves {
            match &mut buffer {
                Some(buffer) => buffer[to..][..from.len()].copy_from_slice(&self.buffer[from]),
                None if from.start != to => self.buffer.copy_within(from, to),
                None => {}
            }
        }
        if let Some(buffer) = buffer {
            self.buffer = buffer;
        }
        (self.start, self.end) = (start as u16, (start + len) as u16);
    }

    #[inline]
    fn is_wasteful(&self, allowed_items: usize) -> bool {
        self.buffer.len() > allowed_items + KEPT_BYTES / size_of::<T>()
    }

    fn allocate(items: usize) -> Box<[T]> {
        vec![T::default(); capacity(items * size_of::<T>()) / size_of::<T>()].into()
    }
}

impl<T, const LIMIT: usize> Deref for Deque<T, LIMIT> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.buffer[self.start.into()..self.end.into()]
    }
}

impl<T, const LIMIT: usize> DerefMut for Deque<T, LIMIT> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.buffer[self.start.into()..self.end.into()]
    }
}
