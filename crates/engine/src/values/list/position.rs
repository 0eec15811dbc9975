//! The position of a list element, and its stored form as a subkey.
//!
//! A position is a fixed-point number with a signed 64-bit whole part and a 64-bit fraction. Pushes count the whole part up or
//! down, which lasts 29,000 years at ten million pushes a second. Only insertions between two elements use the fraction.
//!
//! Subkeys sort like their positions. A subkey is the whole part, followed by the fraction in big-endian order without its
//! trailing zero bytes. The first byte gives the form of the whole part:
//!
//! | first byte | whole part |
//! |---|---|
//! | `0x00..=0x07` | below -120: its low 8 to 1 bytes follow, in big-endian two's complement |
//! | `0x08..=0xf7` | -120 to 119: the byte minus 128 |
//! | `0xf8..=0xff` | above 119: its low 1 to 8 bytes follow |

use std::ops::{Deref, RangeInclusive};

const FRACTION_BITS: u32 = 64;

/// The whole parts that take one byte.
const SHORT: RangeInclusive<i64> = -120..=119;

const MAX_SUBKEY_BYTES: usize = 17;

/// A position, in units of the fraction's last bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(pub i128);

/// An encoded [`Position`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Subkey {
    bytes: [u8; MAX_SUBKEY_BYTES],
    len: usize,
}

impl Position {
    /// The position of the element that creates a list.
    pub const ORIGIN: Self = Self(0);

    fn new(whole: i64, fraction: u64) -> Self {
        Self(i128::from(whole) << FRACTION_BITS | i128::from(fraction))
    }

    fn whole(self) -> i64 {
        (self.0 >> FRACTION_BITS) as i64
    }

    /// A whole position `steps` away from this one.
    pub fn step(self, steps: i64) -> Self {
        Self::new(self.whole().saturating_add(steps), 0)
    }

    /// A position with a short subkey near the middle between this one and a higher one. None if they are adjacent.
    pub fn between(self, higher: Self) -> Option<Self> {
        let half = (higher.0 - self.0) / 2;
        (half > 0).then(|| Self(self.0 + half).round_down(half))
    }

    /// Shortens the subkey by clearing low bits. The position falls by less than `tolerance`, which must be positive.
    pub fn round_down(self, tolerance: i128) -> Self {
        Self(self.0 & (-1 << tolerance.ilog2()))
    }

    pub fn encode(self) -> Subkey {
        let (whole, fraction) = (self.whole(), self.0 as u64);
        let mut bytes = [0; MAX_SUBKEY_BYTES];
        let magnitude = if whole < 0 { !whole } else { whole };
        let width = if SHORT.contains(&whole) { 0 } else { 8 - magnitude.leading_zeros() as usize / 8 };
        bytes[0] = match width {
            0 => (whole + 128) as u8,
            _ if whole < 0 => 0x08 - width as u8,
            _ => 0xf7 + width as u8,
        };
        bytes[1..=width].copy_from_slice(&whole.to_be_bytes()[8 - width..]);
        bytes[1 + width..9 + width].copy_from_slice(&fraction.to_be_bytes());
        Subkey { bytes, len: 9 + width - fraction.trailing_zeros() as usize / 8 }
    }

    pub fn decode(subkey: &[u8]) -> Self {
        let mut bytes = subkey.iter().copied();
        let (high, width) = match bytes.next().unwrap_or_default() {
            first @ ..0x08 => (-1, 0x08 - first),
            first @ 0xf8.. => (0, first - 0xf7),
            first => (i64::from(first) - 128, 0),
        };
        let mut append = |number: i64, _| number << 8 | i64::from(bytes.next().unwrap_or_default());
        let whole = (0..width).fold(high, &mut append);
        Self::new(whole, (0..8).fold(0, append) as u64)
    }
}

impl Deref for Subkey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_stored_format_is_stable() {
        let cases: [(i64, u64, &[u8]); 11] = [
            (i64::MIN, 0, &[0x00, 0x80, 0, 0, 0, 0, 0, 0, 0]),
            (-257, 0, &[0x06, 0xfe, 0xff]),
            (-256, 0, &[0x07, 0x00]),
            (-121, 0, &[0x07, 0x87]),
            (-120, 0, &[0x08]),
            (0, 0, &[0x80]),
            (0, 1 << 63, &[0x80, 0x80]),
            (119, 1, &[0xf7, 0, 0, 0, 0, 0, 0, 0, 1]),
            (120, 0, &[0xf8, 0x78]),
            (1_000_000, 0, &[0xfa, 0x0f, 0x42, 0x40]),
            (i64::MAX, 0, &[0xff, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]),
        ];
        for (whole, fraction, subkey) in cases {
            assert_eq!(&*Position::new(whole, fraction).encode(), subkey);
            assert_eq!(Position::decode(subkey), Position::new(whole, fraction));
        }
    }

    fn any_position() -> impl Strategy<Value = Position> {
        (any::<i64>(), 1..64, any::<u64>(), 0..=64u32).prop_map(|(whole, shift, fraction, zeros)| {
            Position::new(whole >> shift, fraction.checked_shl(zeros).unwrap_or(0))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 5_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn subkeys_sort_like_positions(one in any_position(), other in any_position()) {
            prop_assert_eq!(Position::decode(&one.encode()), one);
            prop_assert_eq!(one.encode().cmp(&other.encode()), one.cmp(&other));
        }

        #[test]
        fn every_gap_has_a_position_inside(low in any_position(), gap in prop_oneof![1..9i128, 1..1i128 << 70]) {
            let high = Position(low.0 + gap);
            prop_assert_eq!(low.between(high).map(|middle| low < middle && middle < high), (gap > 1).then_some(true));
        }
    }
}
