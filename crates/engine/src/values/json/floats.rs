//! The floating-point types in which Redis can keep an array of numbers.

/// Five significant digits tell all 16-bit floats apart.
const MAX_DIGITS: i32 = 5;

/// Numbers are stored as doubles, so a narrower type only rounds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FloatType {
    Half,
    Brain,
    Single,
    Double,
}

impl FloatType {
    /// The type that the option `FPHA` names.
    pub fn named(name: &[u8]) -> Option<Self> {
        let all = [Self::Half, Self::Brain, Self::Single, Self::Double];
        all.into_iter().find(|float| name.eq_ignore_ascii_case(float.name().as_bytes()))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Half => "FP16",
            Self::Brain => "BF16",
            Self::Single => "FP32",
            Self::Double => "FP64",
        }
    }

    /// What Redis replies for `value` as an item of an array of this type. `value` is a value of
    /// the type. The reply is a short decimal that rounds to it, but a whole number of 16 bits is exact.
    pub(super) fn replied(self, value: f64) -> f64 {
        match self {
            Self::Single => ryu::Buffer::new().format(value as f32).parse().unwrap_or(value),
            Self::Half | Self::Brain if value.fract() != 0.0 => {
                // Formatting would round a tie to the even digit, where Redis rounds away from zero.
                let magnitude = value.abs().log10().floor() as i32;
                let scales = (0..MAX_DIGITS).map(|decimals| 10_f64.powi(decimals - magnitude));
                let mut decimals = scales.map(|scale| (value * scale).round() / scale);
                decimals.find(|decimal| self.round(*decimal) == Some(value)).unwrap_or(value)
            }
            _ => value,
        }
    }

    /// The nearest value of this type. None if `number` is out of its range.
    pub(super) fn round(self, number: f64) -> Option<f64> {
        // Redis converts only the upper half of a double to a bfloat16.
        let number = if self == Self::Brain { f64::from_bits(number.to_bits() >> 32 << 32) } else { number };
        let (fraction_bits, max_exponent) = match self {
            _ if !number.is_finite() => return None,
            Self::Half => (10, 15),
            Self::Brain => (7, 127),
            Self::Single => (23, 127),
            Self::Double => return Some(number),
        };
        let exponent = ((number.to_bits() >> 52) & 0x7ff) as i32 - 1023;
        let unit = power_of_two(exponent.max(1 - max_exponent) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        (rounded.abs() < power_of_two(max_exponent + 1)).then_some(rounded)
    }

    /// The value with this encoding.
    pub(super) fn decode(self, bits: u64) -> f64 {
        match self {
            Self::Half => {
                let fraction = (bits & 0x3ff) as f64;
                let magnitude = match ((bits >> 10) & 0x1f) as i32 {
                    0 => fraction * power_of_two(-24),
                    31 => f64::INFINITY,
                    exponent => (1024.0 + fraction) * power_of_two(exponent - 25),
                };
                if bits & 0x8000 == 0 { magnitude } else { -magnitude }
            }
            Self::Brain => f32::from_bits((bits as u32) << 16).into(),
            Self::Single => f32::from_bits(bits as u32).into(),
            Self::Double => f64::from_bits(bits),
        }
    }
}

fn power_of_two(exponent: i32) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}
