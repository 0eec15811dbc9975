//! The values that clients write: unique numbers, some of them padded to make a long value.
//!
//! The length of the padding follows from the number, so a truncated value can be detected.

use std::fmt::Write;

use bytes::Bytes;

/// The minimum and maximum number of bytes that are appended to make a value long.
const PADDING: (usize, usize) = (200, 2_000);

/// Stands for a corrupt value. No client writes this number.
const INVALID: u64 = u64::MAX;

/// Encodes a number as a value in decimal, followed by padding if `long`.
pub(super) fn text(number: u64, long: bool) -> Bytes {
    let mut text = number.to_string();
    if long {
        write!(text, ":{:.<1$}", "", padding(number)).expect("writing to a String cannot fail");
    }
    Bytes::from(text)
}

/// Decodes a value to its number. Returns `INVALID` if the value is truncated or otherwise corrupt.
pub(super) fn number(bytes: &Bytes) -> u64 {
    let digits = bytes.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let number = std::str::from_utf8(&bytes[..digits]).ok().and_then(|text| text.parse().ok()).unwrap_or(INVALID);
    if *bytes == text(number, digits < bytes.len()) { number } else { INVALID }
}

fn padding(number: u64) -> usize {
    let mixed = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    PADDING.0 + mixed as usize % (PADDING.1 - PADDING.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_decodes_to_its_number_and_a_truncated_one_is_invalid() {
        for value in [7, 1 << 32 | 9] {
            let (short, long) = (text(value, false), text(value, true));
            assert_eq!((number(&short), number(&long)), (value, value));
            assert!(short.len() < PADDING.0 && long.len() > PADDING.0);
            assert_eq!(number(&long.slice(..long.len() - 1)), INVALID);
        }
        assert_eq!(number(&Bytes::from_static(b"+1")), INVALID);
        assert_eq!(number(&Bytes::new()), INVALID);
    }
}
