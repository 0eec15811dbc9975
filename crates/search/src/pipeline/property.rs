//! How expressions, reducers and sorts read a column.

use std::borrow::Cow;

use serde::Deserialize;

use crate::arguments::parse_float;
use crate::value::Value;

/// What `Null` means in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// A document lacks the field. A comparison with it is missing too, and it sorts last.
    Unknown,
    /// A group has it as a value, which is less than all others.
    Least,
}

/// A column, with the way to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Property {
    pub column: usize,
    /// Whether the column has the JSON array of a path's matches, as in dialect 3. A reply shows
    /// the array, and a computation uses its first value.
    pub is_wrapped: bool,
    pub missing: Missing,
}

impl Property {
    pub fn of_document(column: usize) -> Self {
        Self { column, is_wrapped: false, missing: Missing::Unknown }
    }

    /// The value to compute with.
    pub fn read(self, columns: &[Value]) -> Cow<'_, Value> {
        match columns.get(self.column) {
            Some(Value::Text(json)) if self.is_wrapped => Cow::Owned(first_value(json)),
            Some(value) => Cow::Borrowed(value),
            None => Cow::Owned(Value::Null),
        }
    }
}

/// The first of the matches in a compact JSON array, or its first item if that is an array too. An
/// object stands for all the matches.
fn first_value(json: &[u8]) -> Value {
    let start = json.iter().take_while(|byte| **byte == b'[').count();
    match &json[start..] {
        string @ [b'"', ..] => {
            let text = String::deserialize(&mut serde_json::Deserializer::from_slice(string));
            text.map_or(Value::Null, |text| Value::Text(text.into()))
        }
        [b'{', ..] => Value::copy_of(json),
        [b't', ..] => Value::boolean(true),
        [b'f', ..] => Value::boolean(false),
        other => {
            let length = other.iter().take_while(|byte| !b",]".contains(byte)).count();
            parse_float(&other[..length]).map_or(Value::Null, Value::number)
        }
    }
}
