//! The value of a property in a result row.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::arguments::{parse, parse_float};
use crate::reply::Reply;

/// Values have a total order: numbers, then strings, then lists, then `Null`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Value {
    Number(f64),
    Text(Bytes),
    /// Never contains another list.
    List(Vec<Value>),
    #[default]
    Null,
}

impl Value {
    /// A number with one representation for zero and one for NaN, so that equal numbers group.
    pub fn number(number: f64) -> Self {
        Self::Number(if number.is_nan() { f64::NAN } else { number + 0.0 })
    }

    pub fn boolean(truth: bool) -> Self {
        Self::Number(f64::from(u8::from(truth)))
    }

    pub fn copy_of(text: &[u8]) -> Self {
        Self::Text(Bytes::copy_from_slice(text))
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub fn is_true(&self) -> bool {
        match self {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Null => false,
        }
    }

    pub fn to_number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => parse_float(text),
            Self::List(_) | Self::Null => None,
        }
    }

    pub fn to_text(&self) -> Option<Bytes> {
        match self {
            Self::Number(number) => Some(format_number(*number).into()),
            Self::Text(text) => Some(text.clone()),
            Self::List(_) | Self::Null => None,
        }
    }

    /// The items of a list, or else the value itself.
    pub fn items(&self) -> &[Value] {
        match self {
            Self::List(items) => items,
            other => std::slice::from_ref(other),
        }
    }

    /// Bytes of memory.
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => text.len(),
                Self::List(items) => items.iter().map(Self::size).sum(),
                Self::Number(_) | Self::Null => 0,
            }
    }

    pub fn to_reply(&self) -> Reply {
        match self {
            Self::List(items) => Reply::Array(items.iter().map(Self::to_reply).collect()),
            other => other.to_text().map_or(Reply::Null, Reply::Bulk),
        }
    }

    fn type_order(&self) -> u8 {
        match self {
            Self::Number(_) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            Self::Null => 3,
        }
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(left), Self::Number(right)) => left.total_cmp(right),
            (Self::Text(left), Self::Text(right)) => left.cmp(right),
            (Self::List(left), Self::List(right)) => left.cmp(right),
            _ => self.type_order().cmp(&other.type_order()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// Prints a number as Redis does: an integer in full, and any other like C's `%.12g`.
fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.11e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific.to_lowercase();
    };
    let exponent: i32 = parse(exponent.as_bytes()).unwrap_or(0);
    if (-4..12).contains(&exponent) {
        scientific.parse().unwrap_or(number).to_string()
    } else {
        format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::format_number;

    #[test]
    fn numbers_have_twelve_digits_unless_they_are_integers() {
        let cases = [
            (6_373_878_785_249_699_840.0, "6373878785249699840"),
            (13.0_f64.sqrt(), "3.60555127546"),
            (0.1 + 0.2, "0.3"),
            (-5.960_464_477_539_063e-8, "-5.96046447754e-08"),
            (1e30, "1e+30"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ];
        for (number, text) in cases {
            assert_eq!(format_number(number), text);
        }
    }
}
