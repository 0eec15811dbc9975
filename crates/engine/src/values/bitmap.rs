//! Strings as arrays of bits. Bit 0 is the most significant bit of the first byte.
//!
//! The work of each operation grows with the bytes that are stored, not with the runs of zeros between them.

use std::ops::{ControlFlow, Range};

use fearless_simd::{Level, dispatch};

use super::string::{BLOCK_BYTES, Str, StrMut};

/// The number of set bits in a range of bits.
pub fn count_ones(string: Str<'_>, bits: Range<u64>) -> u64 {
    let level = Level::new();
    let mut total = 0;
    string.stream(bytes_of(&bits), |offset, piece| {
        let ones = dispatch!(level, _ => count_in_bytes(piece));
        let before = piece[0] & !mask_from(bits.start, offset);
        let after = piece[piece.len() - 1] & mask_from(bits.end, offset + piece.len() - 1);
        total += ones - u64::from(before.count_ones() + after.count_ones());
        ControlFlow::Continue(())
    });
    total
}

/// It is inlined so that it gets the processor's instructions for counting bits.
#[inline(always)]
fn count_in_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut ones = 0;
    for word in words {
        ones += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    ones + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// The position of the first bit with this value in a range of bits.
pub fn find(string: Str<'_>, bit: bool, bits: Range<u64>) -> Option<u64> {
    let skipped = if bit { 0 } else { u8::MAX };
    // No bit of the range before this one matches.
    let mut next = bits.start;
    let mut found = None;
    string.stream(bytes_of(&bits), |offset, piece| {
        if !bit && next < offset as u64 * 8 {
            return ControlFlow::Break(());
        }
        let passed = 8 * piece.as_chunks::<8>().0.iter().take_while(|word| **word == [skipped; 8]).count();
        let mut candidates = (offset + passed..).zip(&piece[passed..]).filter(|(_, byte)| **byte != skipped);
        found = candidates.find_map(|(index, byte)| {
            let matches = (byte ^ skipped) & mask_from(bits.start, index);
            (matches != 0).then(|| index as u64 * 8 + u64::from(matches.leading_zeros()))
        });
        next = (offset + piece.len()) as u64 * 8;
        if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    found.or((!bit).then_some(next)).filter(|position| *position < bits.end)
}

/// The bytes that hold a range of bits.
fn bytes_of(bits: &Range<u64>) -> Range<usize> {
    (bits.start / 8) as usize..bits.end.div_ceil(8) as usize
}

/// The bits of the byte at `index` whose positions are `first` or later.
fn mask_from(first: u64, index: usize) -> u8 {
    (0xff_u16 >> first.saturating_sub(index as u64 * 8).min(8)) as u8
}

/// A bitwise operation on whole strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The bits that are set in every source.
    And,
    /// The bits that are set in any source.
    Or,
    /// The bits that are set in an odd number of sources.
    Xor,
    /// The bits that are clear in the one source.
    Not,
    /// The bits that are set in the first source and in no other.
    Diff,
    /// The bits that are clear in the first source and set in another.
    Diff1,
    /// The bits that are set in the first source and in another.
    AndOr,
    /// The bits that are set in exactly one source.
    One,
}

impl Operation {
    /// Combines strings, each padded with zeros to `len` bytes. Yields the numbered blocks that may have set bits, and
    /// computes each on demand. None if that would read more than `max_bytes`.
    pub fn apply(
        self,
        sources: &[Option<Str<'_>>],
        len: usize,
        max_bytes: u64,
    ) -> Option<impl Iterator<Item = (usize, Vec<u8>)>> {
        let max_blocks = (max_bytes / (BLOCK_BYTES * sources.len()) as u64) as usize;
        let numbers = self.blocks_to_compute(sources, len, max_blocks)?;
        Some(numbers.into_iter().map(move |number| (number, self.compute_block(sources, number, len))))
    }

    /// The numbers of the blocks in which the result may have set bits. None if there are more than `max_blocks`.
    fn blocks_to_compute(self, sources: &[Option<Str<'_>>], len: usize, max_blocks: usize) -> Option<Vec<usize>> {
        let mut is_needed = vec![self == Self::Not; len.div_ceil(BLOCK_BYTES)];
        let mut needed = if self == Self::Not { is_needed.len() } else { 0 };
        let deciding = if matches!(self, Self::And | Self::Diff | Self::AndOr) { &sources[..1] } else { sources };
        for (offset, piece) in deciding.iter().flatten().flat_map(|source| source.pieces(0..len)) {
            for block in &mut is_needed[offset / BLOCK_BYTES..(offset + piece.len()).div_ceil(BLOCK_BYTES)] {
                needed += usize::from(!std::mem::replace(block, true));
            }
            if needed > max_blocks {
                return None;
            }
        }
        (needed <= max_blocks).then(|| (0..is_needed.len()).filter(|number| is_needed[*number]).collect())
    }

    fn compute_block(self, sources: &[Option<Str<'_>>], number: usize, len: usize) -> Vec<u8> {
        let size = BLOCK_BYTES.min(len - number * BLOCK_BYTES);
        let mut blocks = sources.iter().map(|source| source.map_or(&[][..], |source| source.block(number)));
        match self {
            Self::And => {
                let mut result = vec![u8::MAX; size];
                for block in blocks {
                    result.truncate(block.len());
                    merge(&mut result, block, |byte, other| byte & other);
                }
                result
            }
            Self::Or => merge_all(vec![0; size], blocks, |byte, other| byte | other),
            Self::Xor => merge_all(vec![0; size], blocks, |byte, other| byte ^ other),
            Self::Not => merge_all(vec![u8::MAX; size], blocks, |byte, other| byte ^ other),
            Self::Diff | Self::Diff1 | Self::AndOr => {
                let mut result = blocks.next().unwrap_or_default().to_vec();
                result.resize(size, 0);
                let others = merge_all(vec![0; size], blocks, |byte, other| byte | other);
                match self {
                    Self::Diff => merge(&mut result, &others, |first, other| first & !other),
                    Self::Diff1 => merge(&mut result, &others, |first, other| !first & other),
                    _ => merge(&mut result, &others, |first, other| first & other),
                }
                result
            }
            Self::One => {
                let (mut once, mut seen) = (vec![0_u8; size], vec![0_u8; size]);
                for block in blocks {
                    for ((once, seen), byte) in once.iter_mut().zip(&mut seen).zip(block) {
                        *once = (*once & !*byte) | (*byte & !*seen);
                        *seen |= *byte;
                    }
                }
                once
            }
        }
    }
}

/// Combines each byte of `result` with that of `block`, as far as both reach.
fn merge(result: &mut [u8], block: &[u8], combine: impl Fn(u8, u8) -> u8) {
    result.iter_mut().zip(block).for_each(|(byte, other)| *byte = combine(*byte, *other));
}

fn merge_all<'a>(
    mut result: Vec<u8>,
    blocks: impl Iterator<Item = &'a [u8]>,
    combine: impl Fn(u8, u8) -> u8,
) -> Vec<u8> {
    blocks.for_each(|block| merge(&mut result, block, &combine));
    result
}

/// What to do with a value that does not fit its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// Keep its low bits.
    Wrap,
    /// Use the nearest value that fits.
    Saturate,
    /// Leave the field as it is.
    Fail,
}

/// A big-endian integer at any bit of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    /// The position of its first bit.
    pub offset: u64,
    /// Its bits: 1 to 64 if it is signed, otherwise 1 to 63.
    pub width: u32,
    /// Whether it is in two's complement.
    pub is_signed: bool,
}

impl Field {
    /// The single bit at `offset`.
    pub fn bit(offset: u64) -> Self {
        Self { offset, width: 1, is_signed: false }
    }

    /// The bytes that hold the field: at most nine.
    pub fn bytes(self) -> Range<usize> {
        bytes_of(&(self.offset..self.offset + u64::from(self.width)))
    }

    /// The field's value in a string, or in a missing key.
    pub fn get(self, string: Option<Str<'_>>) -> i64 {
        string.map_or(0, |string| self.extract(self.window(|offset, buffer| string.copy_to(offset, buffer))))
    }

    /// Replaces the field's value with the result of `change`, unless that is None. Returns the old value and the new one.
    pub fn update(self, string: &mut StrMut<'_>, change: impl FnOnce(i64) -> Option<i64>) -> (i64, Option<i64>) {
        let window = self.window(|offset, buffer| string.copy_to(offset, buffer));
        let old = self.extract(window);
        let new = change(old);
        if let Some(new) = new {
            let flipped = ((old ^ new) as u128) << (128 - self.width) >> (self.offset % 8);
            string.write(self.bytes().start, &(window ^ flipped).to_be_bytes()[..self.bytes().len()]);
        }
        (old, new)
    }

    /// What to store when `value` is set. None if the field is to stay as it is.
    pub fn fit_set(self, value: i64, overflow: Overflow) -> Option<i64> {
        // As in Valkey, a negative value is too large if the field is unsigned, or if its distance to the maximum overflows.
        let wraps_around = !self.is_signed || self.width < 64 && self.max().checked_sub(value).is_none();
        self.fit(if wraps_around { (value as u64).into() } else { value.into() }, overflow)
    }

    /// What to store when `increment` is added to `old`. None if the field is to stay as it is.
    pub fn fit_sum(self, old: i64, increment: i64, overflow: Overflow) -> Option<i64> {
        self.fit(i128::from(old) + i128::from(increment), overflow)
    }

    fn fit(self, value: i128, overflow: Overflow) -> Option<i64> {
        let min = if self.is_signed { !self.max() } else { 0 };
        let nearest = value.clamp(min.into(), self.max().into());
        match overflow {
            Overflow::Wrap => Some(self.top_bits((value as u128) << (128 - self.width))),
            Overflow::Saturate => Some(nearest as i64),
            Overflow::Fail => (nearest == value).then_some(nearest as i64),
        }
    }

    fn max(self) -> i64 {
        ((1_u64 << (self.width - u32::from(self.is_signed))) - 1) as i64
    }

    /// The bytes that hold the field, as the most significant ones of a number.
    fn window(self, copy_to: impl FnOnce(usize, &mut [u8])) -> u128 {
        let mut window = [0; 16];
        copy_to(self.bytes().start, &mut window[..self.bytes().len()]);
        u128::from_be_bytes(window)
    }

    fn extract(self, window: u128) -> i64 {
        self.top_bits(window << (self.offset % 8))
    }

    fn top_bits(self, bits: u128) -> i64 {
        let shift = 128 - self.width;
        if self.is_signed { (bits as i128 >> shift) as i64 } else { (bits >> shift) as i64 }
    }
}
