//! Doubles as text, in the forms that Valkey accepts and prints for scores.

use std::fmt::{self, Write};
use std::ops::Deref;

use super::format_integer;

/// Whole numbers up to this magnitude are printed with all their digits.
const MAX_EXACT_INTEGER: f64 = (1u64 << 62) as f64;

/// Parses a decimal number or an infinity. None for NaN, hexadecimal, surrounding spaces, and numbers that overflow or
/// underflow to zero.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    let mut mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_out_of_range = (number == 0.0 || number.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!number.is_nan() && !is_out_of_range).then_some(number)
}

/// The text of a double, on the stack.
#[derive(Clone, Copy, Debug, Default)]
pub struct DoubleText {
    bytes: [u8; 32],
    length: usize,
}

impl DoubleText {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.length..self.length + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    fn push_zeros(&mut self, count: i32) {
        (0..count).for_each(|_| self.push(b"0"));
    }

    /// Appends `digits * 10^scale`, in plain notation unless that needs many zeros or decimals.
    fn push_decimal(&mut self, digits: &[u8], scale: i32) {
        let whole_digits = digits.len() as i32 + scale;
        let exponent = whole_digits - 1;
        if (0..8).contains(&scale) {
            self.push(digits);
            self.push_zeros(scale);
        } else if scale > 0 || scale <= -7 && exponent.abs() >= 4 {
            self.push(&digits[..1]);
            if digits.len() > 1 {
                self.push(b".");
                self.push(&digits[1..]);
            }
            self.push(if exponent < 0 { b"e" } else { b"e+" });
            self.push(format_integer(exponent.into(), &mut [0; 20]));
        } else if whole_digits > 0 {
            let (whole, fraction) = digits.split_at(whole_digits as usize);
            self.push(whole);
            self.push(b".");
            self.push(fraction);
        } else {
            self.push(b"0.");
            self.push_zeros(-whole_digits);
            self.push(digits);
        }
    }

    /// The text as bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Write for DoubleText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}

impl Deref for DoubleText {
    type Target = str;

    fn deref(&self) -> &str {
        str::from_utf8(self.as_bytes()).expect("a number is ASCII")
    }
}

/// Formats a double so that it parses back to the same value, without allocating.
pub fn format_double(number: f64) -> DoubleText {
    let mut text = DoubleText::default();
    if number.is_nan() {
        text.push(b"nan");
        return text;
    }
    if number.is_sign_negative() {
        text.push(b"-");
    }
    let magnitude = number.abs();
    if magnitude.is_infinite() {
        text.push(b"inf");
    } else if magnitude <= MAX_EXACT_INTEGER && magnitude as i64 as f64 == magnitude {
        text.push(format_integer(magnitude as i64, &mut [0; 20]));
    } else {
        let (digits, scale) = shortest(magnitude);
        text.push_decimal(format_integer(digits, &mut [0; 20]), scale);
    }
    text
}

/// The shortest `digits * 10^scale` that identifies a positive, finite number.
fn shortest(number: f64) -> (i64, i32) {
    let mut text = DoubleText::default();
    write!(text, "{number:e}").expect("the buffer has room");
    let (mantissa, exponent) = text.split_once('e').expect("scientific notation has an exponent");
    let digits = mantissa.bytes().filter(u8::is_ascii_digit);
    let scale = exponent.parse::<i32>().expect("an exponent is a number") + 1 - digits.clone().count() as i32;
    (digits.fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0')), scale)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn doubles_are_printed_as_valkey_prints_them() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (0.1, "0.1"),
            (-2.5, "-2.5"),
            (1e17, "100000000000000000"),
            (4_611_686_018_427_387_904.0, "4611686018427387904"),
            (5e18, "5e+18"),
            (1e21, "1e+21"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.234_567_8e-3, "0.0012345678"),
            (1.234_567_8e-4, "1.2345678e-4"),
            (1_234.567_890_123_4, "1234.5678901234"),
            (12_345.678_901_234_56, "1.234567890123456e+4"),
            (5e-324, "5e-324"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(&*format_double(number), text);
        }
    }

    #[test]
    fn only_decimal_numbers_in_range_and_infinities_are_doubles() {
        for (text, number) in [("+1", 1.0), (".5", 0.5), ("5.", 5.0), ("0e999", 0.0), ("-Infinity", f64::NEG_INFINITY)]
        {
            assert_eq!(parse_double(text.as_bytes()), Some(number), "{text}");
        }
        for text in ["", " 1", "1 ", "0x10", "nan", "infin", "1e", "1e400", "1e-400", "+-1", "1_0"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_double_parses_back_to_the_same_bits(bits: u64) {
            let number = f64::from_bits(bits);
            let parsed = parse_double(format_double(number).as_bytes());
            prop_assert_eq!(parsed.map(f64::to_bits), (!number.is_nan()).then_some(bits));
        }
    }
}
