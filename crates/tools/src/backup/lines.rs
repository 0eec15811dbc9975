//! Keys as JSON Lines: `{"key":"color","value":"blue","expires_ms":1893456000000}`.
//!
//! A collection has a `type`, and its `value` is an array of elements. Release 0.1.0 refuses such a line for its unknown field. The same
//! holds for `db`, which is left out for database 0, and for a function library: `{"library":"#!lua name=..."}`.
//! A search index is `{"index":{"db":0,"arguments":[...],"aliases":[...]}}`.

use std::borrow::Cow;
use std::io::{self, BufRead};

use bytes::Bytes;
use keyval_os::output::escape_controls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::import::{Entry, Record};
use super::scalars::{Blob, database, message, parse_bytes, parse_expiry};
use super::value::{EncodedValue, Key, KeyPart, Value};
use crate::transfer::indexes::IndexDefinition;

#[derive(Serialize)]
struct OutputLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<usize>,
    key: Blob,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    type_name: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    part: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parts: Option<u64>,
    value: &'a Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// A line of an import file. Its fields stay unparsed at first, so that a number keeps its digits and an error can name its field.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields key and value")]
struct InputLine<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: &'a RawValue,
    #[serde(borrow, default)]
    expires_ms: Option<&'a RawValue>,
    #[serde(rename = "type", default)]
    type_name: Option<String>,
    #[serde(default)]
    part: Option<u64>,
    #[serde(default)]
    parts: Option<u64>,
    #[serde(default)]
    db: Option<i64>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LibraryLine {
    library: Blob,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IndexLine {
    index: IndexDefinition,
}

/// The unparsed `value` of a line.
struct LineValue<'a>(&'a RawValue);

impl EncodedValue for LineValue<'_> {
    fn decode<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_str(self.0.get()).map_err(|error| format!("field `value`: {}", message(&error)))
    }
}

/// Formats a key, or one part of a large collection, as a JSON line without the line break. It is safe to print on a terminal.
pub fn line(KeyPart { key, number, count, database }: &KeyPart) -> String {
    let line = OutputLine {
        db: Some(database.number()).filter(|number| *number > 0),
        key: Blob(key.name.clone()),
        type_name: key.value.as_string().is_none().then(|| key.value.type_name()),
        part: (*count > 1).then_some(*number),
        parts: (*count > 1).then_some(*count),
        value: &key.value,
        expires_ms: key.expires_ms,
    };
    printable_json(&line)
}

/// Formats the source of a function library as a line.
pub fn library_line(source: &Bytes) -> String {
    printable_json(&LibraryLine { library: Blob(source.clone()) })
}

/// Formats the definition of a search index as a line.
pub fn index_line(index: &IndexDefinition) -> String {
    printable_json(&IndexLine { index: index.clone() })
}

fn printable_json(line: &impl Serialize) -> String {
    let json = serde_json::to_string(line).expect("plain data always has an encoding");
    match escape_controls(&json) {
        Cow::Borrowed(_) => json,
        Cow::Owned(escaped) => escaped,
    }
}

/// Parses one line that is not blank.
fn parse_entry(line: &str) -> Result<Entry, String> {
    parse_line(line).map(Entry::Key).or_else(|why| {
        let library = serde_json::from_str(line).map(|LibraryLine { library }| Entry::Library(library.0));
        let other = library.or_else(|_| serde_json::from_str(line).map(|IndexLine { index }| Entry::Index(index)));
        other.ok().filter(|_| line.trim_start().starts_with('{')).ok_or(why)
    })
}

fn parse_line(line: &str) -> Result<KeyPart, String> {
    let InputLine { key, value, expires_ms, type_name, part, parts, db } =
        serde_json::from_str(line).map_err(|error| format!("{} (column {})", message(&error), error.column()))?;
    let expires_ms = expires_ms.map(parse_expiry).transpose()?.flatten();
    let name = parse_bytes(key).map_err(|why| format!("field `key`: {why}"))?;
    if type_name.is_none() && value.get().starts_with('[') {
        return Err("field `value`: an array needs a `type`, such as list; to store JSON, put it in a string".into());
    }
    let value = Value::decode(type_name.as_deref().unwrap_or("string"), &LineValue(value))?;
    let key = Key { name, value, expires_ms };
    let database = database(db.unwrap_or(0))?;
    match (part, parts) {
        (None, None) => Ok(KeyPart { database, ..KeyPart::whole(key) }),
        (Some(number), Some(count)) => Ok(KeyPart { key, number, count, database }),
        _ => Err("the fields `part` and `parts` must be given together".into()),
    }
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

    fn next_entry(&mut self) -> Result<Option<Entry>, String> {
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
                return parse_entry(line).map(Some);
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
            if piece.contains(&0) {
                return Err(io::Error::other(keyval_os::text::NOT_TEXT));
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
        let entry = self.next_entry().transpose()?;
        Some((self.number, entry))
    }
}

/// Rejects a file of another format by the start of a line, before a possibly endless line is buffered.
fn check_start(start: &[u8]) -> Result<(), &'static str> {
    match start.trim_ascii_start() {
        [b'[', rest @ ..] if rest.trim_ascii_start().starts_with(b"{") || matches!(rest, b"\n" | b"\r\n") => {
            Err("this looks like a JSON array; expected one object per line, as `jq -c '.[]'` writes")
        }
        [] | [b'{' | b'[' | 0xef | 0, ..] => Ok(()),
        [0x81..=0x87, ..] => Err("this looks like CBOR; use --cbor"),
        _ => Err(r#"expected one JSON object per line, like {"key":"color","value":"blue"}"#),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::*;

    fn string(name: &[u8], data: &[u8], expires_ms: Option<u64>) -> KeyPart {
        KeyPart::whole(Key {
            name: Bytes::copy_from_slice(name),
            value: Value::String(Blob::copy_of(data)),
            expires_ms,
        })
    }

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
            let part = string(key, data, expires_ms);
            let text = line(&part);
            assert!(!text.contains(char::is_control), "{text:?}");
            assert_eq!(parse_line(&text), Ok(part), "{text}");
        }
        assert_eq!(line(&string(b"a", b"1", None)), r#"{"key":"a","value":"1"}"#);
    }

    #[test]
    fn numbers_and_booleans_are_stored_as_written() {
        for text in ["42", "-0", "1.50", "1e3", "123456789012345678901234567890", "true"] {
            let part = parse_line(&format!(r#"{{"key": {text} ,"value": {text} }}"#));
            assert_eq!(part, Ok(string(text.as_bytes(), text.as_bytes(), None)));
        }
    }

    #[test]
    fn expiry_times_are_read_as_other_programs_write_them() {
        let time = Some(1_893_456_000_000);
        for (text, expected) in [("-1", None), ("null", None), ("1893456000000.0", time), ("\"1893456000000\"", time)] {
            let part = parse_line(&format!(r#"{{"key":"a","value":"b","expires_ms":{text}}}"#)).unwrap();
            assert_eq!(part.key.expires_ms, expected, "{text}");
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
        assert!(first_error(io::repeat(b'x')).1.contains("one JSON object"));
        assert!(
            first_error(io::repeat(0)).1.contains("plain UTF-8")
                && first_error(&b"{\0\"\0"[..]).1.contains("plain UTF-8")
        );
    }
}
