//! The keys of a list's chunk, as runs of consecutive numbers.
//!
//! A key of up to eight bytes is its length and its order. Pushes count such keys up or down, so one run usually describes all keys of
//! a chunk. A longer key is a run of its own, and the chunk stores its bytes.

use super::Position;
use super::chunk::MAX_RECORDS;
use super::deque::Deque;

/// A key's order, which is its first eight bytes padded with zeros, and its length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyHead {
    pub order: [u8; 8],
    /// Saturates, because the length of a very long key is stored with its bytes.
    pub len: u16,
}

impl KeyHead {
    #[inline]
    pub fn of(position: Position<'_>) -> Self {
        Self { order: position.order.to_be_bytes(), len: position.key.len().try_into().unwrap_or(u16::MAX) }
    }

    /// Whether the order holds all of the key.
    #[inline]
    pub fn is_whole(self) -> bool {
        self.len <= 8
    }

    #[inline]
    pub fn order(self) -> u64 {
        u64::from_be_bytes(self.order)
    }

    /// The number of bits in the order that follow the key. None if the key cannot be counted up.
    #[inline]
    fn padding(self) -> Option<u16> {
        matches!(self.len, 1..=8).then(|| 64 - 8 * self.len)
    }

    #[inline]
    fn plus(self, steps: usize) -> Self {
        let added = self.padding().map_or(0, |padding| (steps as u64) << padding);
        Self { order: (self.order() + added).to_be_bytes(), ..self }
    }

    #[inline]
    fn is_followed_by(self, next: Self) -> bool {
        let successor = self.padding().and_then(|padding| self.order().checked_add(1 << padding));
        self.len == next.len && successor == Some(next.order())
    }
}

/// Consecutive keys, from `slot` up to the slot of the next run.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    first: KeyHead,
    slot: u16,
}

impl Run {
    #[inline]
    fn key(self, slot: usize) -> KeyHead {
        self.first.plus(slot - usize::from(self.slot))
    }
}

/// The runs in order. No run continues the one before it.
#[derive(Clone, Debug, Default)]
pub(super) struct Runs(Deque<Run, MAX_RECORDS>);

impl Runs {
    #[inline]
    pub fn memory(&self) -> usize {
        self.0.memory()
    }

    #[inline]
    pub fn key(&self, slot: usize) -> KeyHead {
        self.0[self.index_of(slot)].key(slot)
    }

    /// The number of keys whose order is at most `order`, among `len` in all.
    #[inline]
    pub fn count_up_to(&self, order: u64, len: usize) -> usize {
        let next = self.0.partition_point(|run| run.first.order() <= order);
        let Some(run) = self.0[..next].last() else { return 0 };
        let steps = run.first.padding().map_or(0, |padding| (order - run.first.order()) >> padding);
        let last = self.slot_of(next, len) - 1;
        u64::from(run.slot).saturating_add(steps).min(last as u64) as usize + 1
    }

    /// Inserts a key among `len` others. Returns whether it continues the key before it.
    #[inline]
    pub fn insert(&mut self, slot: usize, key: KeyHead, len: usize) -> bool {
        let next = self.0.partition_point(|run| usize::from(run.slot) < slot);
        let previous = self.0[..next].last().copied();
        if let Some(divided) = previous.filter(|_| slot < self.slot_of(next, len)) {
            self.0.insert(next, Run { first: divided.key(slot), slot: slot as u16 });
        }
        self.0[next..].iter_mut().for_each(|run| run.slot += 1);
        let continues = previous.is_some_and(|run| run.key(slot - 1).is_followed_by(key));
        let is_continued = self.0.get(next).is_some_and(|run| key.is_followed_by(run.first));
        let run = Run { first: key, slot: slot as u16 };
        match (continues, is_continued) {
            (true, true) => self.0.remove(next),
            (true, false) => {}
            (false, true) => self.0[next] = run,
            (false, false) => self.0.insert(next, run),
        }
        continues
    }

    /// Removes one of `len` keys.
    #[inline]
    pub fn remove(&mut self, slot: usize, len: usize) {
        let index = self.index_of(slot);
        let (run, is_last) = (self.0[index], slot + 1 == self.slot_of(index + 1, len));
        self.0[index + 1..].iter_mut().for_each(|run| run.slot -= 1);
        let rest = || Run { first: run.key(slot + 1), slot: slot as u16 };
        match (slot == usize::from(run.slot), is_last) {
            (true, true) => {
                self.0.remove(index);
                self.join(index);
            }
            (true, false) => self.0[index] = rest(),
            (false, true) => {}
            (false, false) => self.0.insert(index + 1, rest()),
        }
    }

    /// Moves the keys from `slot` on to new runs. There must be keys on both sides.
    pub fn split_off(&mut self, slot: usize) -> Self {
        let first = Run { first: self.key(slot), slot: slot as u16 };
        let mut right = Deque::concat(&[&[first], &self.0[self.index_of(slot) + 1..]]);
        right.iter_mut().for_each(|run| run.slot -= slot as u16);
        self.0 = Deque::concat(&[&self.0[..=self.index_of(slot - 1)]]);
        Self(right)
    }

    /// Adds the keys of `right` after the `len` that are here.
    pub fn append(&mut self, right: &Self, len: usize) {
        let index = self.0.len();
        self.0 = Deque::concat(&[&self.0, &right.0]);
        self.0[index..].iter_mut().for_each(|run| run.slot += len as u16);
        self.join(index);
    }

    /// Removes the run at `index` if it continues the one before it.
    fn join(&mut self, index: usize) {
        if let Some((previous, run)) = self.0[..index].last().zip(self.0.get(index))
            && previous.key(usize::from(run.slot) - 1).is_followed_by(run.first)
        {
            self.0.remove(index);
        }
    }

    #[inline]
    fn index_of(&self, slot: usize) -> usize {
        self.0[1..].partition_point(|run| usize::from(run.slot) <= slot)
    }

    /// The first slot of the run at `index`, or `len` if there is no such run.
    #[inline]
    fn slot_of(&self, index: usize, len: usize) -> usize {
        self.0.get(index).map_or(len, |run| run.slot.into())
    }
}
