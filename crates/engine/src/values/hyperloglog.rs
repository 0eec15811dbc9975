//! HyperLogLogs, in the string format of Redis.
//!
//! A HyperLogLog estimates the number of distinct elements from 16,384 registers. The hash of an element selects a register and
//! gives a rank, and each register keeps the highest rank that it has seen. The string begins with a header:
//!
//! | Bytes | Content |
//! |---|---|
//! | 0 to 3 | `HYLL` |
//! | 4 | The encoding: 0 for dense, 1 for sparse |
//! | 5 to 7 | Unused |
//! | 8 to 15 | A cached estimate, little-endian. It is stale if its highest bit is set. |
//!
//! The dense encoding has six bits per register, least significant bit first. The sparse one has runs of equal registers.

use std::collections::BTreeMap;

use super::string::{Str, StrMut};

mod cache;
mod dense;
mod estimate;
mod sparse;
#[cfg(test)]
mod tests;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const MAX_RANK: usize = (u64::BITS - INDEX_BITS + 1) as usize;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const CACHE_AT: usize = 8;
const STALE_AT: usize = 15;
const STALE: u8 = 0x80;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;

/// Why a string cannot be used as a HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// The header is wrong, or the length does not fit it.
    Header,
    /// The runs of the sparse encoding do not add up to the number of registers.
    Runs,
}

/// A stored string with a valid header.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    string: Str<'a>,
    header: [u8; HEADER_BYTES],
}

impl<'a> Stored<'a> {
    /// Checks the header of a string.
    ///
    /// # Errors
    /// When the string is not a HyperLogLog.
    pub fn new(string: Str<'a>) -> Result<Self, Invalid> {
        let mut header = [0; HEADER_BYTES];
        string.copy_to(0, &mut header);
        let length_fits = match header[ENCODING_AT] {
            DENSE => string.len() == DENSE_BYTES,
            SPARSE => string.len() >= HEADER_BYTES,
            _ => false,
        };
        if header.starts_with(MAGIC) && length_fits { Ok(Self { string, header }) } else { Err(Invalid::Header) }
    }

    /// Whether it has the dense encoding.
    pub fn is_dense(self) -> bool {
        self.header[ENCODING_AT] == DENSE
    }

    /// Whether adding an element would change a register. Only for the dense encoding.
    pub fn is_raised_by(self, element: &[u8]) -> bool {
        let ((index, rank), mut group) = (index_and_rank(element), [0; GROUP_BYTES]);
        self.string.copy_to(group_offset(index), &mut group);
        raise_in_group(&mut group, index, rank)
    }

    /// The estimated number of distinct elements. It is the one in the header, unless that is stale.
    ///
    /// # Errors
    /// When the sparse encoding is corrupt.
    pub fn estimate(self) -> Result<u64, Invalid> {
        if self.header[STALE_AT] & STALE == 0 {
            return Ok(u64::from_le_bytes(self.header[CACHE_AT..].try_into().expect("the cache is eight bytes")));
        }
        let sketch = self.load()?;
        cache::estimate_of(sketch.as_bytes(), || sketch.estimate())
    }

    /// A copy in memory.
    ///
    /// # Errors
    /// When it is longer than any valid one.
    pub fn load(self) -> Result<HyperLogLog, Invalid> {
        let bytes = self.string.slice(0..self.string.len().min(sparse::MAX_VALID_BYTES));
        // The memory meter may have refused the copy, too.
        if bytes.len() < self.string.len() { Err(Invalid::Runs) } else { Ok(HyperLogLog(bytes.into_owned())) }
    }
}

/// The string of a HyperLogLog, in memory. Its header is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HyperLogLog(Vec<u8>);

impl Default for HyperLogLog {
    fn default() -> Self {
        let mut bytes = MAGIC.to_vec();
        bytes.resize(HEADER_BYTES, 0);
        (bytes[ENCODING_AT], bytes[STALE_AT]) = (SPARSE, STALE);
        bytes.extend(sparse::EMPTY);
        Self(bytes)
    }
}

impl HyperLogLog {
    /// The string.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Adds elements. Returns whether a register changed.
    ///
    /// # Errors
    /// When the sparse encoding is corrupt.
    pub fn add(&mut self, elements: &[&[u8]]) -> Result<bool, Invalid> {
        // Finding a sparse register takes a scan, which is not repeated for a rank that cannot raise it.
        let (mut changed, mut highest_ranks) = (false, BTreeMap::new());
        for (index, rank) in elements.iter().map(|element| index_and_rank(element)) {
            let highest = highest_ranks.entry(index).or_insert(0);
            if rank > *highest {
                *highest = rank;
                changed |= self.raise(index, rank)?;
            }
        }
        if changed {
            self.0[STALE_AT] |= STALE;
        }
        Ok(changed)
    }

    /// Adds the elements of a union. The result is dense if a part of the union was.
    ///
    /// # Errors
    /// When the sparse encoding is corrupt.
    pub fn merge(&mut self, union: &Union) -> Result<(), Invalid> {
        if union.has_dense_part {
            self.make_dense()?;
        }
        let mut own = Union::default();
        own.include(self)?;
        if self.is_dense() {
            dense::raise_all(&mut own.registers, &union.registers);
            dense::pack(&own.registers, &mut self.0[HEADER_BYTES..]);
        } else {
            // Raising a sparse register takes a scan, so the registers that stay are skipped.
            for (index, rank) in
                union.registers.iter().enumerate().filter(|(index, rank)| **rank > own.registers[*index])
            {
                self.raise(index, *rank)?;
            }
        }
        self.0[STALE_AT] |= STALE;
        Ok(())
    }

    fn is_dense(&self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    fn estimate(&self) -> Result<u64, Invalid> {
        if self.is_dense() {
            let mut union = Union::default();
            return union.include(self).map(|()| union.estimate());
        }
        let mut histogram = [0; 64];
        sparse::for_each_register(&self.0, |_, rank| histogram[usize::from(rank)] += 1)?;
        histogram[0] = REGISTERS as u32 - histogram[1..].iter().sum::<u32>();
        Ok(estimate::cardinality(&histogram))
    }

    /// Raises a register to at least `rank`. Returns whether it changed.
    fn raise(&mut self, index: usize, rank: u8) -> Result<bool, Invalid> {
        if !self.is_dense() {
            match sparse::raise(&mut self.0, index, rank)? {
                sparse::Raised::Unchanged => return Ok(false),
                sparse::Raised::Changed => return Ok(true),
                sparse::Raised::NeedsDense => self.make_dense()?,
            }
        }
        Ok(raise_in_group(&mut self.0[group_offset(index)..][..GROUP_BYTES], index, rank))
    }

    fn make_dense(&mut self) -> Result<(), Invalid> {
        if self.is_dense() {
            return Ok(());
        }
        let mut dense = self.0[..HEADER_BYTES].to_vec();
        dense[ENCODING_AT] = DENSE;
        dense.resize(DENSE_BYTES, 0);
        sparse::for_each_register(&self.0, |index, rank| {
            raise_in_group(&mut dense[group_offset(index)..][..GROUP_BYTES], index, rank);
        })?;
        self.0 = dense;
        Ok(())
    }
}

/// Adds elements to a stored dense HyperLogLog, touching only their registers and the header. Returns whether a register changed.
pub fn add_to_dense(string: &mut StrMut<'_>, elements: &[&[u8]]) -> bool {
    let (mut changed, mut group, mut flags) = (false, [0; GROUP_BYTES], [0]);
    for (index, rank) in elements.iter().map(|element| index_and_rank(element)) {
        string.copy_to(group_offset(index), &mut group);
        if raise_in_group(&mut group, index, rank) {
            string.write(group_offset(index), &group);
            changed = true;
        }
    }
    if changed {
        string.copy_to(STALE_AT, &mut flags);
        string.write(STALE_AT, &[flags[0] | STALE]);
    }
    changed
}

/// The union of any number of HyperLogLogs, with a byte per register.
#[derive(Clone, Debug)]
pub struct Union {
    registers: Vec<u8>,
    has_dense_part: bool,
}

impl Default for Union {
    fn default() -> Self {
        Self { registers: vec![0; REGISTERS], has_dense_part: false }
    }
}

impl Union {
    /// Adds the elements of a HyperLogLog.
    ///
    /// # Errors
    /// When its sparse encoding is corrupt.
    pub fn include(&mut self, part: &HyperLogLog) -> Result<(), Invalid> {
        let registers = &mut self.registers[..REGISTERS];
        if !part.is_dense() {
            return sparse::for_each_register(&part.0, |index, rank| registers[index] = rank.max(registers[index]));
        }
        self.has_dense_part = true;
        dense::unpack_into(registers, &part.0[HEADER_BYTES..]);
        Ok(())
    }

    /// The estimated number of distinct elements.
    pub fn estimate(&self) -> u64 {
        estimate::cardinality(&dense::histogram(&self.registers))
    }
}

/// In the dense encoding, a group of four registers fills three bytes.
const GROUP_REGISTERS: usize = 4;
const GROUP_BYTES: usize = 3;

fn group_offset(index: usize) -> usize {
    HEADER_BYTES + index / GROUP_REGISTERS * GROUP_BYTES
}

fn group_bits(group: &[u8]) -> u32 {
    u32::from_le_bytes([group[0], group[1], group[2], 0])
}

fn rank_in_group(bits: u32, index: usize) -> u8 {
    (bits >> (index % GROUP_REGISTERS * 6)) as u8 & 0x3f
}

fn raise_in_group(group: &mut [u8], index: usize, rank: u8) -> bool {
    let bits = group_bits(group);
    let increase = rank.saturating_sub(rank_in_group(bits, index));
    let raised = bits + (u32::from(increase) << (index % GROUP_REGISTERS * 6));
    group.copy_from_slice(&raised.to_le_bytes()[..GROUP_BYTES]);
    increase > 0
}

/// The low bits of the hash select the register. The rank is the position of the lowest set bit among the others, from 1.
fn index_and_rank(element: &[u8]) -> (usize, u8) {
    const SEED: u64 = 0xadc8_3b19;
    let hash = murmur_hash_64a(element, SEED);
    let rank = ((hash >> INDEX_BITS).trailing_zeros() as usize + 1).min(MAX_RANK);
    (hash as usize % REGISTERS, rank as u8)
}

/// Austin Appleby's MurmurHash64A.
pub(super) fn murmur_hash_64a(bytes: &[u8], seed: u64) -> u64 {
    const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
    let multiply = |value: u64| value.wrapping_mul(MULTIPLIER);
    let shift = |value: u64| value ^ (value >> 47);

    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = seed ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(shift(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte)));
    }
    shift(multiply(shift(hash)))
}
