//! The log of a Bloom filter: records that name bits which are set, although the filter's blocks
//! may lack them. Each replica indexes those bits, so that a lookup reads no record of the log.
//!
//! A record's subkey is the byte `ff` and a big-endian `u64`, which counts up. Its value is the
//! numbers of the bits in ascending order, each as its distance from the one before in LEB128.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{Kind, varint};

/// The first byte of a log record's subkey. No block's subkey begins with it.
pub(crate) const PREFIX: [u8; 1] = [0xff];

/// The approximate memory of a region besides its bits.
const REGION_BYTES: usize = 48;

pub(crate) fn subkey(number: u64) -> Vec<u8> {
    [&PREFIX[..], &number.to_be_bytes()].concat()
}

/// The inverse of [`subkey`]. None for a record that is not part of the log.
#[inline]
pub(crate) fn number(subkey: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(subkey.strip_prefix(&PREFIX)?.try_into().ok()?))
}

/// Whether an element of a collection of this kind is a record of a log.
#[inline]
pub(super) fn is_record(kind: Kind, subkey: &[u8]) -> bool {
    kind == Kind::Bloom && number(subkey).is_some()
}

/// The value of a record with these bits, which ascend.
pub(crate) fn encode(bits: &[u32]) -> Vec<u8> {
    let mut value = Vec::new();
    let mut previous = 0;
    for &bit in bits {
        value.extend_from_slice(&varint::encode(bit.wrapping_sub(previous) as usize));
        previous = bit;
    }
    value
}

/// The bits in a record's value.
pub(crate) fn decode(value: &[u8]) -> impl Iterator<Item = u32> {
    value.split_inclusive(|byte| *byte < 0x80).scan(0, |bit: &mut u32, distance| {
        *bit = bit.wrapping_add(distance.iter().rev().fold(0, |sum, byte| sum << 7 | u32::from(byte & 0x7f)));
        Some(*bit)
    })
}

/// The bits in all records of a log. A bit that several records name is there as often.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoggedBits {
    /// The sorted lower halves of the bits' numbers, by their upper half. No region is empty.
    regions: BTreeMap<u16, Vec<u16>>,
    len: usize,
    /// The total capacity of the regions.
    capacity: usize,
}

impl LoggedBits {
    pub const NONE: &'static Self = &Self { regions: BTreeMap::new(), len: 0, capacity: 0 };

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn contains(&self, bit: u32) -> bool {
        let (upper, lower) = halves(bit);
        self.regions.get(&upper).is_some_and(|region| region.binary_search(&lower).is_ok())
    }

    /// The bits within a range, in ascending order.
    pub fn range(&self, bits: RangeInclusive<u32>) -> impl Iterator<Item = u32> {
        let (first, last) = bits.into_inner();
        let from_first = self.regions.range(halves(first).0..).flat_map(move |(upper, region)| {
            let whole = move |lower: &u16| u32::from(*upper) << 16 | u32::from(*lower);
            region[region.partition_point(|lower| whole(lower) < first)..].iter().map(whole)
        });
        from_first.take_while(move |bit| *bit <= last)
    }

    #[inline]
    pub(super) fn memory(&self) -> usize {
        self.regions.len() * REGION_BYTES + self.capacity * size_of::<u16>()
    }

    pub(super) fn add_record(&mut self, value: &[u8]) {
        for (upper, lower) in decode(value).map(halves) {
            let region = self.regions.entry(upper).or_default();
            self.capacity -= region.capacity();
            if region.len() == region.capacity() {
                region.reserve_exact(4 + region.len() / 8);
            }
            region.insert(region.partition_point(|other| *other < lower), lower);
            self.capacity += region.capacity();
            self.len += 1;
        }
    }

    /// Takes out the bits of a record that was added.
    pub(super) fn remove_record(&mut self, value: &[u8]) {
        for (upper, lower) in decode(value).map(halves) {
            let region = self.regions.get_mut(&upper).expect("the record was added");
            self.capacity -= region.capacity();
            region.remove(region.partition_point(|other| *other < lower));
            if region.len() <= region.capacity() / 2 {
                region.shrink_to_fit();
            }
            self.capacity += region.capacity();
            self.len -= 1;
            if region.is_empty() {
                self.regions.remove(&upper);
            }
        }
    }
}

#[inline]
fn halves(bit: u32) -> (u16, u16) {
    ((bit >> 16) as u16, bit as u16)
}
