//! Keys as lines of JSON, for people and other programs: `{"key":"color","value":"blue","expires_ms":1893456000000}`.
//!
//! What is no UTF-8 text stands as `{"hex":"00ff"}` in place of the text.

use std::io::BufRead;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cli::output::hexadecimal;
use crate::messages::chain::Value;

/// One key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Data,
    value: Data,
    /// Milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Data {
    Text(String),
    Bytes { hex: String },
}

impl Data {
    fn of(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Bytes { hex: hexadecimal(bytes) },
        }
    }

    fn read(self) -> Result<Bytes, String> {
        let hex = match self {
            Self::Text(text) => return Ok(text.into()),
            Self::Bytes { hex } => hex,
        };
        let digit = |digit: u8| (digit as char).to_digit(16).map(|digit| digit as u8);
        let byte = |pair: &[u8]| match pair {
            [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
            _ => None,
        };
        hex.as_bytes()
            .chunks(2)
            .map(byte)
            .collect::<Option<Vec<u8>>>()
            .map(Bytes::from)
            .ok_or(format!("{hex:?} is not valid hex"))
    }
}

/// A key as a line, without its end.
pub fn line(key: &[u8], value: &Value) -> String {
    let line = Line { key: Data::of(key), value: Data::of(&value.data), expires_ms: value.expires_ms };
    serde_json::to_string(&line).expect("plain data always has an encoding")
}

/// The key of a line, and what it holds.
///
/// # Errors
/// What is wrong with it.
fn read(line: &str) -> Result<(Bytes, Value), String> {
    let Line { key, value, expires_ms } = serde_json::from_str(line).map_err(|error| error.to_string())?;
    Ok((key.read()?, Value { data: value.read()?, expires_ms }))
}

/// The keys of all lines.
pub fn read_all(input: impl BufRead) -> impl Iterator<Item = Result<(Bytes, Value), String>> {
    (1..).zip(input.lines()).map(|(number, line)| {
        let key = line.map_err(|error| error.to_string()).and_then(|line| read(&line));
        key.map_err(|what| format!("line {number}: {what}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_comes_back_as_it_was() {
        for (key, data, expires_ms) in [
            (&b"color"[..], &b"blue"[..], None),
            (b"", b"a \"quoted\"\nline", Some(1_893_456_000_000)),
            (b"\xff\x00", b"\x80", Some(1)),
        ] {
            let value = Value { data: Bytes::from_static(data), expires_ms };
            let text = line(key, &value);
            assert!(!text.contains('\n'));
            assert_eq!(read(&text), Ok((Bytes::from_static(key), value)), "{text}");
        }
        assert_eq!(line(b"a", &Value { data: "1".into(), expires_ms: None }), r#"{"key":"a","value":"1"}"#);
    }

    #[test]
    fn what_is_no_such_line_is_refused() {
        for text in
            ["", "{}", r#"{"key":"a"}"#, r#"{"key":"a","value":{"hex":"0"}}"#, r#"{"key":"a","value":"b","ttl":5}"#]
        {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
