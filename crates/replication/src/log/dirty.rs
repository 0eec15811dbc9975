//! The keys whose last write may not be on all replicas yet. Every replica tracks them, because any
//! may become the head.

use std::collections::VecDeque;

use keyval_messages::chain::ChangeRef;
use keyval_types::Sequence;
use twox_hash::XxHash3_64;

/// The memory is freed when no key is dirty, if there is room for more keys than this.
const MAX_IDLE_CAPACITY: usize = 4_096;

/// Up to this many dirty keys are searched linearly. Beyond that an index is built.
const MAX_LINEAR_SEARCH: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Dirty {
    /// In the order of the writes.
    written: VecDeque<Written>,
    index: Option<Box<Index>>,
    /// Every key counts as dirty until this write is on all replicas. Set by `FLUSHDB`, and by a
    /// full copy, whose commit point is unknown.
    all: Sequence,
}

#[derive(Clone, Copy, Debug)]
struct Written {
    sequence: Sequence,
    /// The hash of the key. A collision only makes a read of another key wait for a moment.
    hash: u64,
    /// The number of an earlier entry in the same bucket of the index, or zero.
    previous: u64,
}

/// A hash table whose chains run from new entries to old ones. Entries are numbered from 1. A chain
/// ends at the first entry that has become clean, so nothing is ever unlinked.
#[derive(Clone, Debug)]
struct Index {
    /// The number of the newest entry in each bucket. The length is a power of two.
    buckets: Vec<u64>,
    /// The number of the first entry in `written`.
    first: u64,
}

impl Index {
    fn bucket(&self, hash: u64) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    fn entry(&self, written: &VecDeque<Written>, number: u64) -> Option<Written> {
        written.get(number.checked_sub(self.first)? as usize).copied()
    }

    /// Makes the entry at this position the newest of its bucket.
    fn link(&mut self, written: &mut VecDeque<Written>, position: usize) {
        let hash = written[position].hash;
        let bucket = self.bucket(hash);
        let newest = std::mem::replace(&mut self.buckets[bucket], self.first + position as u64);
        // A hot key replaces its own entry, so that it does not lengthen the chain.
        let same = self.entry(written, newest).filter(|entry| entry.hash == hash);
        written[position].previous = same.map_or(newest, |entry| entry.previous);
    }
}

impl Dirty {
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Marks all keys as dirty, until the write `sequence` is on all replicas.
    #[inline]
    pub fn note_all(&mut self, sequence: Sequence) {
        self.all = self.all.max(sequence);
    }

    /// Marks the key that a change of the write `sequence` affects.
    #[inline(always)]
    pub fn note(&mut self, sequence: Sequence, change: ChangeRef<'_>) {
        match change.key() {
            None => self.all = sequence,
            // A write to a collection's elements also changes the collection's key.
            Some(_) if change.is_element() => {}
            Some(key) => self.note_key(sequence, key),
        }
    }

    fn note_key(&mut self, sequence: Sequence, key: &[u8]) {
        self.written.push_back(Written { sequence, hash: XxHash3_64::oneshot(key), previous: 0 });
        let count = self.written.len();
        match &mut self.index {
            Some(index) if count <= index.buckets.len() => index.link(&mut self.written, count - 1),
            None if count <= MAX_LINEAR_SEARCH => {}
            _ => self.build_index(),
        }
    }

    #[cold]
    fn build_index(&mut self) {
        let mut index = Index { buckets: vec![0; 2 * self.written.len().next_power_of_two()], first: 1 };
        (0..self.written.len()).for_each(|position| index.link(&mut self.written, position));
        self.index = Some(Box::new(index));
    }

    /// Forgets the writes up to the new commit point.
    #[inline]
    pub fn settle(&mut self, clean: Sequence) {
        let mut count = 0;
        while self.written.pop_front_if(|entry| entry.sequence <= clean).is_some() {
            count += 1;
        }
        self.index.iter_mut().for_each(|index| index.first += count);
        if self.written.is_empty() && self.written.capacity() > MAX_IDLE_CAPACITY {
            self.written = VecDeque::new();
            self.index = None;
        }
    }

    /// Whether a key was written after the commit point.
    #[inline]
    pub fn has(&self, key: &[u8], clean: Sequence) -> bool {
        if self.all > clean || self.written.is_empty() {
            return self.all > clean;
        }
        let hash = XxHash3_64::oneshot(key);
        let is_match = |entry: &Written| entry.hash == hash && entry.sequence > clean;
        let Some(index) = &self.index else { return self.written.iter().any(is_match) };
        let newest = index.entry(&self.written, index.buckets[index.bucket(hash)]);
        std::iter::successors(newest, |entry| index.entry(&self.written, entry.previous)).any(|entry| is_match(&entry))
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn a_key_is_dirty_until_its_last_write_is_clean() {
        let mut dirty = Dirty::default();
        (1..=2).for_each(|n| dirty.note(Sequence(n), ChangeRef::Delete(b"k")));
        dirty.settle(Sequence(1));
        assert!(dirty.has(b"k", Sequence(1)) && !dirty.has(b"other", Sequence(1)));
        dirty.settle(Sequence(2));
        assert!(!dirty.has(b"k", Sequence(2)) && dirty.written.is_empty());
        dirty.note(Sequence(3), ChangeRef::Clear);
        assert!(dirty.has(b"other", Sequence(2)) && !dirty.has(b"other", Sequence(3)));
    }

    #[test]
    fn the_index_agrees_with_the_last_write_of_each_key() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut dirty = Dirty::default();
        let mut last_writes = [0; 256];
        let mut clean = 0;
        for sequence in 1..20_000 {
            let key: u8 = if random.gen_ratio(1, 3) { 7 } else { random.r#gen() };
            dirty.note(Sequence(sequence), ChangeRef::Delete(&[key]));
            last_writes[usize::from(key)] = sequence;
            if random.gen_ratio(1, 60) {
                clean = random.gen_range(clean..=sequence + 20).min(sequence);
                dirty.settle(Sequence(clean));
            }
            let asked: u8 = random.r#gen();
            assert_eq!(dirty.has(&[asked], Sequence(clean)), last_writes[usize::from(asked)] > clean);
        }
        assert!(dirty.index.is_some());
    }
}
