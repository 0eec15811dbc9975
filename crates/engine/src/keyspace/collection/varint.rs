//! Lengths as LEB128: seven bits a byte, the lowest first.

use std::ops::Deref;

/// A length encoded as LEB128, in a buffer on the stack.
pub(super) struct Varint {
    bytes: [u8; 10],
    len: usize,
}

impl Deref for Varint {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[inline]
pub(super) fn encode(mut number: usize) -> Varint {
    let (mut bytes, mut len) = ([0; 10], 0);
    while number >= 0x80 {
        bytes[len] = number as u8 | 0x80;
        number >>= 7;
        len += 1;
    }
    bytes[len] = number as u8;
    Varint { bytes, len: len + 1 }
}

/// Decodes a LEB128 number of at most four bytes from the start of `bytes`, and returns it with the remaining bytes.
#[inline(always)]
pub(super) fn read(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    if *first < 0x80 {
        return Some((usize::from(*first), rest));
    }
    let (number, rest) = bytes.split_at(bytes.iter().take(4).position(|byte| *byte < 0x80)? + 1);
    Some((number.iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f)), rest))
}
