//! Which bits stand for an item. Redis and Valkey both derive them from two hashes, but with different functions.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::header::{Header, Layer};
use crate::values::hyperloglog::murmur_hash_64a;

const WIDE_SEED: u64 = 0xc6a4_a793_5bd1_e995;
const NARROW_SEED: u32 = 0x9747_b28c;

const LARGEST_PRIME: u64 = u64::MAX - 58;

/// The two hashes of an item, which all layers of a filter share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hashes {
    first: u64,
    second: u64,
    is_valkey: bool,
}

impl Hashes {
    pub fn of(item: &[u8], header: &Header) -> Self {
        let (first, second) = match &header.valkey {
            Some(valkey) => {
                let (keys, _) = valkey.seed.as_chunks::<16>();
                (sip_hash(item, &keys[0]), sip_hash(item, &keys[1]))
            }
            None if header.has_wide_hashes() => {
                let first = murmur_hash_64a(item, WIDE_SEED);
                (first, murmur_hash_64a(item, first))
            }
            None => {
                let first = murmur_hash_2(item, NARROW_SEED);
                (u64::from(first), u64::from(murmur_hash_2(item, first)))
            }
        };
        Self { first, second, is_valkey: header.valkey.is_some() }
    }

    /// The item's bits in a layer whose bytes begin at `start`. A filter has at most 2^32 bits.
    pub fn bits(self, layer: Layer, start: usize) -> impl Iterator<Item = u32> {
        let modulus = layer.modulus();
        (0..u64::from(layer.hashes)).map(move |index| (8 * start as u64 + self.nth(index) % modulus) as u32)
    }

    fn nth(self, index: u64) -> u64 {
        let combined = self.first.wrapping_add(index.wrapping_mul(self.second));
        match (self.is_valkey, index) {
            (true, 1) => self.second,
            (true, 2..) => combined % LARGEST_PRIME,
            _ => combined,
        }
    }
}

/// Valkey hashes an item as a Rust slice on a 64-bit machine, which begins with its length.
fn sip_hash(item: &[u8], key: &[u8; 16]) -> u64 {
    let mut hasher = SipHasher13::new_with_key(key);
    hasher.write(&(item.len() as u64).to_le_bytes());
    hasher.write(item);
    hasher.finish()
}

/// Austin Appleby's MurmurHash2.
fn murmur_hash_2(bytes: &[u8], seed: u32) -> u32 {
    let multiply = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let shift = |value: u32, bits: u32| value ^ (value >> bits);

    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = seed ^ bytes.len() as u32;
    for word in words {
        hash = multiply(hash) ^ multiply(shift(multiply(u32::from_le_bytes(*word)), 24));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rev().fold(0, |word: u32, byte| (word << 8) | u32::from(*byte)));
    }
    shift(multiply(shift(hash, 13)), 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check of the SMHasher suite: the hash of the hashes of 256 keys of rising length.
    #[test]
    fn the_narrow_hash_has_its_published_check_value() {
        let key: Vec<u8> = (0..=255).collect();
        let hashes: Vec<u8> =
            (0..256usize).flat_map(|length| murmur_hash_2(&key[..length], 256 - length as u32).to_le_bytes()).collect();
        assert_eq!(murmur_hash_2(&hashes, 0), 0x2786_4c1e);
    }
}
