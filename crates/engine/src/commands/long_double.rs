//! The arithmetic of `INCRBYFLOAT`, `HINCRBYFLOAT` and `INCREX`.
//!
//! Valkey computes them in C's `long double`, which on x86-64 has a 64-bit significand. That is why `0.1 + 0.2` gives `0.3`
//! there. The format is emulated in software, so that every node gets the same result on any processor.

pub(super) use rustc_apfloat::ieee::X87DoubleExtended as LongDouble;
use rustc_apfloat::{Float, Round};

/// Longer text is not a number.
const MAX_TEXT_BYTES: usize = 5 * 1024 - 1;

/// A result is rounded to this many decimal places.
const DECIMALS: usize = 17;

/// The base of the limbs of a large whole number.
const LIMB: u128 = 10u128.pow(18);

/// Why an increment failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LongDoubleError {
    /// The stored value is not a number.
    BadOld,
    /// The increment is not a number.
    BadIncrement,
    /// The sum is infinite or NaN.
    NotFinite,
}

/// Adds two numbers given as text. The sum has no exponent and no trailing zeros.
///
/// # Errors
/// When an operand is not a number (`old` is checked first), or the sum is not finite.
pub fn add(old: &[u8], increment: &[u8]) -> Result<Vec<u8>, LongDoubleError> {
    let old = parse(old).ok_or(LongDoubleError::BadOld)?;
    let increment = parse(increment).ok_or(LongDoubleError::BadIncrement)?;
    let sum = (old + increment).value;
    if sum.is_finite() { Ok(format(sum).into_bytes()) } else { Err(LongDoubleError::NotFinite) }
}

/// A thousand times a number given as text, rounded up. It saturates outside the range of the result.
pub(super) fn thousandths(text: &[u8]) -> Option<i128> {
    let product = (parse(text)? * LongDouble::from_u128(1000).value).value;
    Some(product.to_i128_r(128, Round::TowardPositive, &mut true).value)
}

/// Parses a decimal or hexadecimal number, or an infinity. None if it overflows or underflows to zero.
pub(super) fn parse(text: &[u8]) -> Option<LongDouble> {
    let text = str::from_utf8(text).ok().filter(|text| text.len() <= MAX_TEXT_BYTES)?.to_ascii_lowercase();
    let magnitude = match text.strip_prefix(['+', '-']).unwrap_or(&text) {
        "inf" | "infinity" => LongDouble::INFINITY,
        unsigned => parse_finite(unsigned)?,
    };
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// Checks the syntax first, because the library accepts other forms than C does.
fn parse_finite(text: &str) -> Option<LongDouble> {
    let (prefix, radix, marker) = if text.starts_with("0x") { ("0x", 16, 'p') } else { ("", 10, 'e') };
    let text = &text[prefix.len()..];
    let (mantissa, exponent) = text.split_once(marker).unwrap_or((text, "0"));
    let digits = mantissa.replacen('.', "", 1);
    if !is_digits(&digits, radix) || !is_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent), 10) {
        return None;
    }
    if digits.bytes().all(|digit| digit == b'0') {
        return Some(LongDouble::ZERO);
    }
    let exponent: i16 = exponent.parse().ok()?;
    let text = format!("{prefix}{mantissa}{marker}{exponent}");
    let number = LongDouble::from_str_r(&text, Round::NearestTiesToEven).ok()?.value;
    number.is_finite_non_zero().then_some(number)
}

fn is_digits(text: &str, radix: u32) -> bool {
    !text.is_empty() && text.chars().all(|digit| digit.is_digit(radix))
}

/// Formats a finite number without an exponent or trailing zeros.
pub(super) fn format(number: LongDouble) -> String {
    // The magnitude is `significand * 2^exponent`.
    let bits = number.to_bits();
    let (significand, exponent) = (bits as u64, ((bits >> 64) as i32 & 0x7fff).max(1) - 16_383 - 63);
    let shift = exponent.unsigned_abs();
    let magnitude = if exponent < 0 { format_fraction(significand, shift) } else { format_whole(significand, shift) };
    if number.is_negative() && magnitude != "0" { format!("-{magnitude}") } else { magnitude }
}

/// Formats `significand / 2^shift`, rounding ties to even.
fn format_fraction(significand: u64, shift: u32) -> String {
    let unit = 10u128.pow(DECIMALS as u32);
    let (scaled, shift) = (u128::from(significand) * unit, shift.min(127));
    let rounded = (scaled + (1 << (shift - 1)) - 1 + (scaled >> shift & 1)) >> shift;
    let text = format!("{}.{:0DECIMALS$}", rounded / unit, rounded % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats `significand * 2^shift`, which may have thousands of digits.
fn format_whole(significand: u64, mut shift: u32) -> String {
    let mut limbs = vec![u128::from(significand) % LIMB, u128::from(significand) / LIMB];
    while shift > 0 {
        let (step, mut carry) = (shift.min(59), 0);
        for limb in &mut limbs {
            let product = (*limb << step) + carry;
            (*limb, carry) = (product % LIMB, product / LIMB);
        }
        limbs.extend((carry > 0).then_some(carry));
        shift -= step;
    }
    let text: String = limbs.iter().rev().map(|limb| format!("{limb:018}")).collect();
    text.trim_start_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_valkey() {
        for (old, increment, sum) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "-10.5", "0"),
            ("0", "-1e-30", "0"),
            ("5.0e3", "2.0E2", "5200"),
            ("0", "-12345.67890123456", "-12345.67890123455999962"),
            ("0", "12345678901234567890123456", "12345678901234567890337792"),
            ("0x10", "0x1.8p1", "19"),
            (".5", "+5.", "5.5"),
            ("0e99999999999", "1e-400", "0"),
        ] {
            assert_eq!(add(old.as_bytes(), increment.as_bytes()), Ok(sum.into()), "{old} + {increment}");
        }
        assert!(add(b"0", b"1e400").is_ok_and(|sum| sum.len() == 401 && sum.starts_with(b"1000000000000000000028188")));
    }

    #[test]
    fn bad_operands_and_infinite_sums_are_refused() {
        for text in ["", " 1", "1 ", "nan", ".", "1e", "1.2.3", "0x", "+-1", "1e5000", "1e-5000", "1e99999999999"] {
            assert_eq!(add(text.as_bytes(), b"x"), Err(LongDoubleError::BadOld), "{text}");
            assert_eq!(add(b"1", text.as_bytes()), Err(LongDoubleError::BadIncrement), "{text}");
        }
        assert_eq!(add(b"1", b"-inf"), Err(LongDoubleError::NotFinite));
        assert_eq!(add(b"1e4932", b"1e4932"), Err(LongDoubleError::NotFinite));
    }
}
