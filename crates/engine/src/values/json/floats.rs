//! The floating-point types in which Redis can keep an array of numbers.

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

    /// The shortest decimal that rounds to the same value of this type as `number`. None if the type has no such value.
    pub(super) fn narrow(self, number: f64) -> Option<f64> {
        let rounded = self.round(number)?;
        match self {
            Self::Double => Some(rounded),
            Self::Single => ryu::Buffer::new().format(rounded as f32).parse().ok(),
            Self::Half | Self::Brain => {
                let mut decimals = (0..5_usize).filter_map(|digits| format!("{rounded:.digits$e}").parse::<f64>().ok());
                decimals.find(|decimal| self.round(*decimal) == Some(rounded)).or(Some(rounded))
            }
        }
    }

    fn round(self, number: f64) -> Option<f64> {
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
