//! `keyval ctl import`: writes the keys of a JSON Lines or CBOR file into a mesh, and hands an RDB file to `rdb`.
//!
//! An import is not atomic. When it stops, every line before the one that it reports has been imported.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;

use bytes::Bytes;
use keyval_os::output::{complain, say_to};
use keyval_rdb_file::{HEADER_BYTES, has_magic};
use serde::Serialize;

use super::assembly::Assembler;
use super::connection::Connection;
use super::rdb::{RdbOptions, import_rdb};
use super::value::Part;
use super::writing::Writer;
use super::{Failure, items, lines};

/// 1971-01-01. An earlier expiry time is in the wrong unit, and its key would be skipped as expired.
pub(super) const EARLIEST_EXPIRY_MS: u64 = 365 * 86_400_000;

/// The number of a line or CBOR item, counted from 1, and its contents or what is wrong with it.
pub(super) type Record = (u64, Result<Entry, String>);

/// What a line or CBOR item holds.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    Key(Part),
    /// The source of a function library.
    Library(Bytes),
}

/// The file to import.
pub struct ImportFile<'a> {
    /// The file's path, or `-` for standard input.
    pub path: &'a Path,
    /// Whether the file is a CBOR sequence.
    pub cbor: bool,
    /// The limit for one line or item, in bytes.
    pub max_line: usize,
    /// The options that apply only if the file is an RDB file.
    pub rdb: &'a RdbOptions,
}

/// An open file.
pub struct Opened {
    pub file: File,
    /// The first bytes of the file, which were already read to detect its format.
    pub start: Vec<u8>,
    /// Whether the input can be read a second time: it is a regular file, not a pipe or standard input.
    pub is_rereadable: bool,
}

impl Opened {
    /// Reads the file from its first byte.
    pub fn into_reader(self) -> impl BufRead {
        BufReader::with_capacity(64 << 10, io::Cursor::new(self.start).chain(self.file))
    }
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
    let unreadable = |error| Failure::Input(format!("{}: {error}", file.name()));
    let (opened, mut connection) = (file.open().map_err(unreadable)?, Connection::new(at, password));
    if file.is_rdb(&opened.start) {
        return import_rdb(&mut connection, opened, &file.name(), file.rdb, json, output);
    }
    if opened.start.is_empty() {
        // The export of an empty mesh is empty too, so this is not an error.
        complain(format_args!("warning: {} is empty; check the command that produced it", file.name()));
    }
    if *file.rdb != RdbOptions::default() {
        return Err(Failure::Input(format!("{}: --db and --skip-unsupported apply only to RDB files", file.name())));
    }
    let records = file.records(opened).map_err(unreadable)?;
    let mut writer = Writer::new(&mut connection);
    let unit = if file.cbor { "item" } else { "line" };
    let outcome = write_all(records, &mut writer, unit);
    let (keys, expired) = (writer.written, writer.expired);
    if let Err((line, why)) = outcome {
        let why = format!("{}: {why}", file.name());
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

    /// Opens the file, and reads enough of its start to detect the format.
    fn open(&self) -> io::Result<Opened> {
        let file = match self.is_stdin() {
            true => File::from(io::stdin().as_fd().try_clone_to_owned()?),
            false => File::open(self.path)?,
        };
        let mut start = Vec::new();
        (&file).take(HEADER_BYTES as u64).read_to_end(&mut start)?;
        let is_rereadable = !self.is_stdin() && file.metadata()?.is_file();
        Ok(Opened { file, start, is_rereadable })
    }

    /// Whether this is an RDB file, by its magic bytes or, in case those are damaged, by its `.rdb` extension.
    fn is_rdb(&self, start: &[u8]) -> bool {
        let is_named_so = self.path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("rdb"));
        has_magic(start) || is_named_so && !self.cbor && !start.starts_with(b"{")
    }

    fn records(&self, opened: Opened) -> io::Result<Box<dyn Iterator<Item = Record>>> {
        let input = opened.into_reader();
        Ok(match self.cbor {
            true => Box::new((1..).zip(items::Items::new(input, self.max_line))),
            false => Box::new(lines::Lines::new(keyval_os::text::to_utf8(input)?, self.max_line)),
        })
    }
}

/// Writes all records to the mesh. On failure, returns the number of the first that may not have been written, and the message.
fn write_all(records: impl Iterator<Item = Record>, writer: &mut Writer<'_>, unit: &str) -> Result<(), (u64, String)> {
    let unwritten =
        |first: u64| move |failure: Failure| (first, format!("{unit} {first} or a later {unit}: {failure}"));
    let mut assembler = Assembler::default();
    let (mut batch_start, mut key_start, mut last) = (1, None, 0);
    let mut checked = Ok(());
    for (number, record) in records {
        last = number;
        let record = match record {
            Ok(Entry::Library(source)) => {
                let first = if writer.is_flushed() { key_start.unwrap_or(number) } else { batch_start };
                writer.put_library(source).map_err(unwritten(first))?;
                continue;
            }
            Ok(Entry::Key(part)) => Ok(part),
            Err(why) => Err(why),
        };
        let start = *key_start.get_or_insert(number);
        if writer.is_flushed() {
            batch_start = start;
        }
        let database = record.as_ref().map(|part| part.database).unwrap_or_default();
        match record.and_then(|part| assembler.add(part)) {
            Ok(None) => {}
            Ok(Some(key)) => {
                key_start = None;
                writer.select(database).and_then(|()| writer.put(key)).map_err(unwritten(batch_start))?;
            }
            Err(why) => {
                checked = Err(why);
                break;
            }
        }
    }
    writer.flush().map_err(unwritten(batch_start))?;
    checked.and_then(|()| assembler.finish()).map_err(|why| match key_start.filter(|start| *start < last) {
        Some(start) => (start, format!("{unit} {last}: {why}; the key that starts in {unit} {start} was not imported")),
        None => (last, format!("{unit} {last}: {why}")),
    })
}
