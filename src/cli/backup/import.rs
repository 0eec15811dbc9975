//! `keyval ctl import`: writes the keys of a JSON Lines or CBOR file into a mesh.
//!
//! An import is not atomic. When it stops, every line before the one that it reports has been imported.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use bytes::Bytes;
use serde::Serialize;

use super::door::Door;
use super::writing::Writer;
use super::{Failure, items, lines};
use crate::cli::output::{complain, say_to};
use crate::messages::chain::Value;
use crate::resp::Limits;

/// 1971-01-01. An earlier expiry time is in the wrong unit, and its key would be skipped as expired.
pub(super) const EARLIEST_EXPIRY_MS: u64 = 365 * 86_400_000;

/// The longest key or value that a node accepts.
const MAX_VALUE_BYTES: usize = Limits::CLIENT.word;

/// The number of a line or CBOR item, counted from 1, and its key or what is wrong with it.
pub(super) type Record = (u64, Result<(Bytes, Value), String>);

/// The file to import.
pub struct ImportFile<'a> {
    /// `-` is standard input.
    pub path: &'a Path,
    /// Whether it is a CBOR sequence.
    pub cbor: bool,
    /// The limit for one line or item, in bytes.
    pub max_line: usize,
}

/// An import that did not reach the end of its file.
#[derive(Debug, Serialize, thiserror::Error)]
#[error("{why}; stopped after writing {keys} keys")]
pub struct ImportStopped {
    #[serde(skip)]
    why: String,
    /// The first line or item that may not have been imported.
    line: u64,
    keys: u64,
    expired: u64,
}

/// Imports the file and prints a summary.
pub fn import(
    at: &str,
    password: Option<&str>,
    file: &ImportFile<'_>,
    json: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let records = file.open().map_err(|error| Failure::Input(format!("{}: {error}", file.name())))?;
    let mut door = Door::new(at, password);
    let mut writer = Writer::new(&mut door);
    let unit = if file.cbor { "item" } else { "line" };
    let outcome = write_all(records, &mut writer, unit);
    let (keys, expired) = (writer.written, writer.over);
    if let Err((line, why)) = outcome {
        let why = format!("{}: {unit} {line}{why}", file.name());
        return Err(ImportStopped { why, line, keys, expired }.into());
    }
    match json {
        true => say_to(output, serde_json::json!({ "keys": keys, "expired": expired })),
        false => complain(format_args!("imported {keys} keys; {expired} more had already expired")),
    }
    Ok(())
}

impl ImportFile<'_> {
    fn is_stdin(&self) -> bool {
        self.path == Path::new("-")
    }

    fn name(&self) -> String {
        if self.is_stdin() { "standard input".into() } else { self.path.display().to_string() }
    }

    fn open(&self) -> io::Result<Box<dyn Iterator<Item = Record>>> {
        let input: Box<dyn BufRead> = match self.is_stdin() {
            true => Box::new(io::stdin().lock()),
            false => Box::new(BufReader::new(File::open(self.path)?)),
        };
        Ok(match self.cbor {
            true => Box::new((1..).zip(items::Items::new(input, self.max_line))),
            false => Box::new(lines::Lines::new(keyval_os::text::to_utf8(input)?, self.max_line)),
        })
    }
}

/// On failure, returns the first record that may not have been written, and the text that follows its number in the message.
fn write_all(records: impl Iterator<Item = Record>, writer: &mut Writer<'_>, unit: &str) -> Result<(), (u64, String)> {
    let unwritten = |first: u64| move |failure: Failure| (first, format!(" or a later {unit}: {failure}"));
    let mut batch_start = 1;
    for (number, record) in records {
        if writer.is_flushed() {
            batch_start = number;
        }
        match record.and_then(|(key, value)| check(&key, &value).map(|()| (key, value))) {
            Ok((key, value)) => writer.put(key, value).map_err(unwritten(batch_start))?,
            Err(why) => {
                writer.flush().map_err(unwritten(batch_start))?;
                return Err((number, format!(": {why}")));
            }
        }
    }
    writer.flush().map_err(unwritten(batch_start))
}

/// Refuses what the mesh would refuse without naming the line, and expiry times that cannot be meant.
fn check(key: &[u8], value: &Value) -> Result<(), String> {
    if key.len().max(value.data.len()) > MAX_VALUE_BYTES {
        return Err(format!("a key or value must be at most {}MiB", MAX_VALUE_BYTES >> 20));
    }
    match value.expires_ms {
        Some(0) => Err("expires_ms 0 is a time in 1970; for no expiry, use null or -1".into()),
        Some(time @ ..EARLIEST_EXPIRY_MS) => {
            let looks_like = if time < 1_000_000_000 { "a TTL" } else { "seconds" };
            Err(format!(
                "expires_ms {time} is a time in 1970, and looks like {looks_like}; expected Unix time in milliseconds"
            ))
        }
        _ => Ok(()),
    }
}

/// The expiry that a number in a file stands for. As in the reply of PTTL, -1 is none.
pub(super) fn expiry(number: i64) -> Result<Option<u64>, String> {
    match number {
        -1 => Ok(None),
        ..-1 => Err(format!("expires_ms {number} is negative; for no expiry, use null or -1")),
        _ => Ok(Some(number.unsigned_abs())),
    }
}
