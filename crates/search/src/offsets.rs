//! Sets of documents within one block of an index.

use std::ops::{BitAnd, Sub};

/// The ids of a block differ in their lowest byte, which is the *offset*.
pub(crate) const BLOCK_IDS: u32 = 256;

/// A set of offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Offsets([u64; 4]);

impl Offsets {
    /// The offsets from `first` on.
    pub fn starting_at(first: u32) -> Self {
        let skipped = |word: usize| first.saturating_sub(64 * word as u32);
        Self(std::array::from_fn(|word| u64::MAX.checked_shl(skipped(word)).unwrap_or(0)))
    }

    pub fn insert(&mut self, offset: u8) {
        self.0[usize::from(offset / 64)] |= 1 << (offset % 64);
    }

    pub fn remove(&mut self, offset: u8) {
        self.0[usize::from(offset / 64)] &= !(1 << (offset % 64));
    }

    #[inline(always)]
    pub fn contains(&self, offset: u8) -> bool {
        self.0[usize::from(offset / 64)] >> (offset % 64) & 1 == 1
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn iter(mut self) -> impl Iterator<Item = u8> {
        let mut word = 0;
        std::iter::from_fn(move || {
            while *self.0.get(word)? == 0 {
                word += 1;
            }
            let bit = self.0[word].trailing_zeros();
            self.0[word] &= self.0[word] - 1;
            Some(64 * word as u8 + bit as u8)
        })
    }

    pub fn filter(self, mut keep: impl FnMut(u8) -> bool) -> Self {
        self.iter().filter(|offset| keep(*offset)).collect()
    }
}

impl FromIterator<u8> for Offsets {
    fn from_iter<I: IntoIterator<Item = u8>>(offsets: I) -> Self {
        let mut set = Self::default();
        offsets.into_iter().for_each(|offset| set.insert(offset));
        set
    }
}

impl BitAnd for Offsets {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & other.0[word]))
    }
}

impl Sub for Offsets {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & !other.0[word]))
    }
}
