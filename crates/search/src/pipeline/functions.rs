//! The functions of expressions. One that gets a value it cannot use returns a missing value.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::calendar::{DAY, Date};
use crate::arguments::keyword;
use crate::error::{Error, Result, check_limit, printable};
use crate::geo::Point;
use crate::limits::{MAX_STRING_BYTES, MAX_TERMS};
use crate::text;
use crate::value::Value;

type Body = fn(&[Value]) -> Option<Value>;

/// Each with its number of arguments.
const FUNCTIONS: &[(&str, RangeInclusive<usize>, Body)] = &[
    ("exists", 1..=1, |values| Some(Value::boolean(!values[0].is_null()))),
    ("case", 3..=3, |values| Some(values[if values[0].is_true() { 1 } else { 2 }].clone())),
    ("to_number", 1..=1, |values| values[0].to_number().map(Value::number)),
    ("to_str", 1..=1, |values| values[0].to_text().map(Value::Text)),
    ("abs", 1..=1, |values| math(values, f64::abs)),
    ("ceil", 1..=1, |values| math(values, f64::ceil)),
    ("floor", 1..=1, |values| math(values, f64::floor)),
    ("exp", 1..=1, |values| math(values, f64::exp)),
    ("log", 1..=1, |values| math(values, f64::ln)),
    ("log2", 1..=1, |values| math(values, f64::log2)),
    ("sqrt", 1..=1, |values| math(values, f64::sqrt)),
    ("lower", 1..=1, |values| Some(Value::Text(text::fold(&values[0].to_text()?).into()))),
    ("upper", 1..=1, |values| Some(Value::Text(String::from_utf8_lossy(&values[0].to_text()?).to_uppercase().into()))),
    ("strlen", 1..=1, |values| Some(Value::number(values[0].to_text()?.len() as f64))),
    ("startswith", 2..=2, |values| Some(Value::boolean(values[0].to_text()?.starts_with(&values[1].to_text()?)))),
    ("contains", 2..=2, contains),
    ("substr", 3..=3, substring),
    ("format", 1..=usize::MAX, format),
    ("split", 1..=3, split),
    ("geodistance", 2..=4, geo_distance),
    ("minute", 1..=1, |values| date(values, |date| date.timestamp() / 60 * 60)),
    ("hour", 1..=1, |values| date(values, |date| date.timestamp() / 3600 * 3600)),
    ("day", 1..=1, |values| date(values, |date| date.days * DAY)),
    ("month", 1..=1, |values| date(values, |date| (date.days - date.day + 1) * DAY)),
    ("dayofweek", 1..=1, |values| date(values, |date| date.weekday())),
    ("dayofmonth", 1..=1, |values| date(values, |date| date.day)),
    ("dayofyear", 1..=1, |values| date(values, |date| date.day_of_year)),
    ("monthofyear", 1..=1, |values| date(values, |date| date.month - 1)),
    ("year", 1..=1, |values| date(values, |date| date.year)),
    ("timefmt", 1..=2, format_time),
];

/// A position in the table of functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Function(usize);

impl Function {
    pub fn find(name: &[u8], arguments: usize) -> Result<Self> {
        let shown = printable(name);
        match FUNCTIONS.iter().position(|(known, ..)| name.eq_ignore_ascii_case(known.as_bytes())) {
            Some(position) if FUNCTIONS[position].1.contains(&arguments) => Ok(Self(position)),
            Some(_) => Err(Error::invalid(format!("Invalid arguments for function '{shown}'"))),
            None if ["PARSETIME", "MATCHED_TERMS"].contains(&keyword(name).as_str()) => {
                Err(Error::unsupported(format!("The function {shown}")))
            }
            None => Err(Error::invalid(format!("Unknown function name '{shown}'"))),
        }
    }

    pub fn call(self, arguments: &[Value]) -> Result<Value> {
        let (name, _, body) = &FUNCTIONS[self.0];
        let value = match body(arguments) {
            Some(value) => value,
            None if *name == "format" && !arguments[0].is_null() => {
                return Err(Error::invalid("Bad format string: each % must be %%, or %s with an argument"));
            }
            None => Value::Null,
        };
        match &value {
            Value::Text(text) => check_limit("The length of a computed string", text.len(), MAX_STRING_BYTES)?,
            other => check_limit("The length of a computed list", other.items().len(), MAX_TERMS)?,
        }
        Ok(value)
    }
}

fn math(values: &[Value], function: fn(f64) -> f64) -> Option<Value> {
    (!values[0].is_null()).then(|| Value::number(values[0].to_number().map_or(f64::NAN, function)))
}

/// A time before 1970 has no parts.
fn date(values: &[Value], part: fn(&Date) -> i64) -> Option<Value> {
    let timestamp = values[0].to_number().filter(|timestamp| *timestamp >= 0.0)?;
    Some(Value::number(part(&Date::from_timestamp(timestamp)?) as f64))
}

fn format_time(values: &[Value]) -> Option<Value> {
    let format = values.get(1).map_or(Some("%FT%TZ".into()), Value::to_text)?;
    let text = Date::from_timestamp(values[0].to_number()?)?.format(&format)?;
    (!text.is_empty()).then(|| Value::Text(text.into()))
}

/// The number of occurrences, which may overlap.
fn contains(values: &[Value]) -> Option<Value> {
    let whole = values[0].to_text()?;
    let part = values[1].to_text()?;
    let count = match memchr::memmem::find(&whole, &part) {
        Some(first) => text::occurrences(whole[first..].iter().copied(), &part),
        None => 0,
    };
    Some(Value::number(count as f64))
}

/// A negative offset counts from the end, and a negative length leaves out so many bytes at the
/// end. An offset outside the string gives an empty one.
fn substring(values: &[Value]) -> Option<Value> {
    let text = values[0].to_text()?;
    let size = text.len() as f64;
    let offset = values[1].to_number()?.trunc();
    let length = values[2].to_number()?.trunc();
    let start = if offset < 0.0 { size + offset } else { offset };
    let start = if (0.0..size).contains(&start) { start as usize } else { text.len() };
    let end = if length < 0.0 { size + length } else { start as f64 + length } as usize;
    // A slice would keep the whole string in memory, uncounted.
    Some(Value::copy_of(&text[start..end.clamp(start, text.len())]))
}

/// Stops once the result is too long, which [`Function::call`] then refuses.
fn format(values: &[Value]) -> Option<Value> {
    let template = values[0].to_text()?;
    let mut template = template.iter();
    let mut arguments = values[1..].iter();
    let mut text = Vec::new();
    while let Some(byte) = template.next().filter(|_| text.len() <= MAX_STRING_BYTES) {
        match (byte, (*byte == b'%').then(|| template.next()).flatten()) {
            (b'%', Some(b's')) => text.extend(arguments.next()?.to_text().unwrap_or(Bytes::from("(null)"))),
            (b'%', Some(b'%')) => text.push(b'%'),
            (b'%', _) => return None,
            _ => text.push(*byte),
        }
    }
    Some(Value::Text(text.into()))
}

/// Splits at any of the separators, and trims any of the other characters.
fn split(values: &[Value]) -> Option<Value> {
    let byte_set = |position: usize, default: &'static str| {
        let mut set = [false; 256];
        values
            .get(position)
            .map_or(Some(default.into()), Value::to_text)?
            .iter()
            .for_each(|byte| set[usize::from(*byte)] = true);
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let text = values[0].to_text()?;
    let is_trimmed = byte_set(2, " ")?;
    let parts = text.split(byte_set(1, ",")?).filter_map(|part| {
        let start = part.iter().position(|byte| !is_trimmed(byte))?;
        let end = part.iter().rposition(|byte| !is_trimmed(byte))?;
        Some(Value::copy_of(&part[start..=end]))
    });
    Some(Value::List(parts.take(MAX_TERMS + 1).collect()))
}

/// Each of the two points is one string, or two numbers. The result is in metres, to the
/// centimetre.
fn geo_distance(mut values: &[Value]) -> Option<Value> {
    let mut point = || {
        let first = values.split_off_first()?;
        match first.to_number() {
            Some(longitude) => Point::new(longitude, values.split_off_first()?.to_number()?),
            None => Point::parse(&first.to_text()?),
        }
    };
    Some(Value::number((point()?.distance(point()?) * 100.0).round() / 100.0))
}
