//! Keys as JSON Lines: `{"key":"color","value":"blue","expires_ms":1893456000000}`.
//!
//! Bytes that are not UTF-8 are written as `{"hex":"00ff"}` in place of the string.

use std::borrow::Cow;
use std::io::{self, BufRead};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::import::{self, Record};
use crate::cli::output::{escape_controls, hexadecimal};
use crate::messages::chain::Value;

#[derive(Serialize)]
struct OutputLine<'a> {
    key: Data<'a>,
    value: Data<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Data<'a> {
    Text(&'a str),
    Binary(Hex),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Hex {
    hex: String,
}

/// The fields stay unparsed at first, so that a number keeps its digits and an error can name its field.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields key and value")]
struct InputLine<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: &'a RawValue,
    #[serde(borrow, default)]
    expires_ms: Option<&'a RawValue>,
}

impl<'a> Data<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        str::from_utf8(bytes).map_or_else(|_| Self::Binary(Hex { hex: hexadecimal(bytes) }), Self::Text)
    }
}

/// Formats a key as a line, without the line break. The line is safe to print on a terminal.
pub fn line(key: &[u8], value: &Value) -> String {
    let line = OutputLine { key: Data::of(key), value: Data::of(&value.data), expires_ms: value.expires_ms };
    let json = serde_json::to_string(&line).expect("plain data always has an encoding");
    match escape_controls(&json) {
        Cow::Borrowed(_) => json,
        Cow::Owned(escaped) => escaped,
    }
}

/// Parses one line that is not blank.
fn parse_line(line: &str) -> Result<(Bytes, Value), String> {
    let InputLine { key, value, expires_ms } =
        serde_json::from_str(line).map_err(|error| format!("{} (column {})", message(&error), error.column()))?;
    let expires_ms = expires_ms.map(parse_expiry).transpose()?.flatten();
    Ok((parse_bytes("key", key)?, Value { data: parse_bytes("value", value)?, expires_ms }))
}

/// A number or a boolean stands for its text, exactly as written.
fn parse_bytes(field: &str, json: &RawValue) -> Result<Bytes, String> {
    const EXPECTED: &str = r#"expected a string, a number or {"hex":"..."}; to store JSON, put it in a string"#;
    let json = json.get();
    let bytes = match json.as_bytes()[0] {
        b'"' => serde_json::from_str::<String>(json).map(Bytes::from).map_err(|error| message(&error)),
        b'{' => match serde_json::from_str::<Hex>(json) {
            Ok(Hex { hex }) => parse_hex(&hex).ok_or_else(|| "hex must be pairs of hexadecimal digits".into()),
            Err(error) => Err(format!("{}; {EXPECTED}", message(&error).trim_end_matches(", expected `hex`"))),
        },
        b'[' | b'n' => Err(EXPECTED.into()),
        _ => Ok(Bytes::copy_from_slice(json.as_bytes())),
    };
    bytes.map_err(|why| format!("field `{field}`: {why}"))
}

fn parse_hex(hex: &str) -> Option<Bytes> {
    let digit = |digit: u8| char::from(digit).to_digit(16).map(|digit| digit as u8);
    let byte = |pair: &[u8]| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    };
    hex.as_bytes().chunks(2).map(byte).collect()
}

/// Also accepts a quoted number and a float, which is how some JSON writers emit 64-bit integers.
fn parse_expiry(json: &RawValue) -> Result<Option<u64>, String> {
    let text = json.get().trim_matches('"');
    let float = || text.parse::<f64>().ok().filter(|time| time.abs() < i64::MAX as f64).map(|time| time as i64);
    let time = text.parse().ok().or_else(float);
    import::expiry(time.ok_or("field `expires_ms`: expected Unix time in milliseconds, null or -1")?)
}

/// The parser's message without its position, which counts lines from the start of the parsed text. It can quote input of any
/// length, so it is shortened.
fn message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(&*text, |(message, _)| message).chars().take(200).collect()
}

/// The keys of a file. Lines end with LF or CRLF, and blank lines are skipped. Do not read on after an error.
pub struct Lines<R> {
    input: R,
    max_line: usize,
    number: u64,
}

impl<R: BufRead> Lines<R> {
    /// `input` is UTF-8. A line of more than `max_line` bytes is an error.
    pub fn new(input: R, max_line: usize) -> Self {
        Self { input, max_line, number: 0 }
    }

    fn next_key(&mut self) -> Result<Option<(Bytes, Value)>, String> {
        loop {
            self.number += 1;
            let Some(line) = self.next_line().map_err(|error| error.to_string())? else { return Ok(None) };
            let line = str::from_utf8(&line).map_err(|error| {
                let column = error.valid_up_to() + 1;
                format!(r#"not valid UTF-8 (column {column}); save the file as UTF-8, and bytes as {{"hex":"..."}}"#)
            })?;
            // Concatenated files have a byte order mark on later lines too.
            let line = line.trim_start_matches('\u{feff}').trim_end();
            if !line.is_empty() {
                return parse_line(line).map(Some);
            }
        }
    }

    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        loop {
            let available = self.input.fill_buf()?;
            if available.is_empty() {
                return Ok((!line.is_empty()).then_some(line));
            }
            let end = available.iter().position(|byte| *byte == b'\n');
            let piece = &available[..end.unwrap_or(available.len())];
            let length = piece.len() + usize::from(end.is_some());
            if line.is_empty() {
                check_start(&available[..length]).map_err(io::Error::other)?;
            }
            if line.len() + piece.len() > self.max_line {
                return Err(io::Error::other(format!("longer than {} bytes (--max-line)", self.max_line)));
            }
            line.try_reserve(piece.len()).map_err(|_| io::Error::other("too long for this machine's memory"))?;
            line.extend_from_slice(piece);
            self.input.consume(length);
            if end.is_some() {
                return Ok(Some(line));
            }
        }
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        let key = self.next_key().transpose()?;
        Some((self.number, key))
    }
}

/// Recognizes other formats by the start of a line, before their possibly endless line is buffered.
fn check_start(start: &[u8]) -> Result<(), &'static str> {
    match start.trim_ascii_start() {
        [b'[', rest @ ..] if rest.trim_ascii_start().starts_with(b"{") || matches!(rest, b"\n" | b"\r\n") => {
            Err("this looks like a JSON array; expected one object per line, as `jq -c '.[]'` writes")
        }
        [] | [b'{' | b'[' | 0xef, ..] => Ok(()),
        [0x83..=0x84, ..] => Err("this looks like CBOR; use --cbor"),
        _ => Err(r#"expected one JSON object per line, like {"key":"color","value":"blue"}"#),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::*;

    fn first_error(input: impl Read) -> (u64, String) {
        Lines::new(BufReader::new(input), 100_000).find_map(|(number, key)| Some((number, key.err()?))).unwrap()
    }

    #[test]
    fn every_key_comes_back_as_it_was() {
        for (key, data, expires_ms) in [
            (&b"color"[..], &b"blue"[..], None),
            (b"", b"a \"quoted\"\nline", Some(1_893_456_000_000)),
            (b"\xff\x00", b"\x80", Some(1)),
            ("\u{1b}[2J\u{9b}2J".as_bytes(), b"\x7f", Some(i64::MAX as u64)),
        ] {
            let value = Value { data: Bytes::from_static(data), expires_ms };
            let text = line(key, &value);
            assert!(!text.contains(char::is_control), "{text:?}");
            assert_eq!(parse_line(&text), Ok((Bytes::from_static(key), value)), "{text}");
        }
        assert_eq!(line(b"a", &Value { data: "1".into(), expires_ms: None }), r#"{"key":"a","value":"1"}"#);
    }

    #[test]
    fn numbers_and_booleans_are_stored_as_written() {
        for text in ["42", "-0", "1.50", "1e3", "123456789012345678901234567890", "true"] {
            let (key, value) = parse_line(&format!(r#"{{"key": {text} ,"value": {text} }}"#)).unwrap();
            assert_eq!((key, value.data), (text.into(), text.into()));
        }
    }

    #[test]
    fn expiry_times_are_read_as_other_programs_write_them() {
        let time = Some(1_893_456_000_000);
        for (text, expected) in [("-1", None), ("null", None), ("1893456000000.0", time), ("\"1893456000000\"", time)] {
            let (_, value) = parse_line(&format!(r#"{{"key":"a","value":"b","expires_ms":{text}}}"#)).unwrap();
            assert_eq!(value.expires_ms, expected, "{text}");
        }
    }

    #[test]
    fn a_bad_line_is_refused_with_its_number_and_cause() {
        for (text, why) in [
            (&b"{}"[..], "missing field `key`"),
            (br#"{"key":"a"}"#, "missing field `value`"),
            (br#"{"key":"a","value":{"hex":"0"}}"#, "field `value`: hex must be"),
            (br#"{"key":"a","value":{"hex":"00","size":1}}"#, "field `value`: unknown field `size`"),
            (br#"{"key":null,"value":"b"}"#, "field `key`: expected a string"),
            (br#"{"key":"a","value":"b","ttl":5}"#, "unknown field `ttl`"),
            (br#"{"key":"a","value":"b","value":"c"}"#, "duplicate field `value`"),
            (br#"{"key":"a","value":"b","expires_ms":-2}"#, "negative"),
            (br#"{"key":"a","value":"b","expires_ms":1e30}"#, "field `expires_ms`"),
            (b"{\"key\":\"caf\xe9\",\"value\":\"b\"}", "not valid UTF-8 (column 12)"),
            (br#"[{"key":"a","value":"b"}]"#, "JSON array"),
            (b"key,value", "one JSON object per line"),
            (b"\x83\x41a\x41b\xf6", "--cbor"),
        ] {
            let (number, error) = first_error(b"{\"key\":\"a\",\"value\":\"b\"}\r\n \r\n".chain(text));
            assert!(number == 3 && error.contains(why) && !error.contains("line 1"), "{number}: {error}");
        }
    }

    #[test]
    fn an_endless_line_is_refused() {
        assert_eq!(first_error(b"{".chain(io::repeat(b' '))), (1, "longer than 100000 bytes (--max-line)".into()));
        assert!(first_error(io::repeat(0)).1.contains("one JSON object"));
    }
}
