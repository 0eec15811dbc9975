//! `keyval ctl import`: writes the keys of a JSON Lines or CBOR file into a mesh, and hands a server's files to `rdb` or `aof`.
//!
//! An import is not atomic. When it stops, every line before the one that it reports has been imported.

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use keyval_os::output::{complain, say_to};
use keyval_rdb_file::has_magic;
use serde::Serialize;

use super::aof::{self, AofImport};
use super::assembly::Assembler;
use super::connection::Connection;
use super::input::{Input, has_extension};
use super::rdb::{Imported, RdbOptions, import_rdb};
use super::value::KeyPart;
use super::writing::Writer;
use super::{Failure, items, lines};
use crate::transfer::indexes::IndexDefinition;
use crate::transfer::losses::{CacheFlag, Losses};

/// 1971-01-01. An earlier expiry time is in the wrong unit, and its key would be skipped as expired.
pub(super) const EARLIEST_EXPIRY_MS: u64 = 365 * 86_400_000;

/// The number of a line or CBOR item, counted from 1, and its contents or what is wrong with it.
pub(super) type Record = (u64, Result<Entry, String>);

/// What a line or CBOR item holds.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    Key(KeyPart),
    /// The source of a function library.
    Library(Bytes),
    Index(IndexDefinition),
}

/// The file to import.
pub struct ImportFile<'a> {
    /// The file's path, or `-` for standard input.
    pub path: &'a Path,
    /// Whether the file is a CBOR sequence.
    pub cbor: bool,
    /// The limit for one line or item, in bytes.
    pub max_line: usize,
    /// The options that apply only if the file is an RDB or append-only file.
    pub rdb: &'a RdbOptions,
    /// Whether the import may succeed although the mesh has lost keys.
    pub cache: CacheFlag,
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

/// An import that has written all of its file.
pub struct Summary {
    pub text: String,
    pub json: serde_json::Value,
    pub losses: Losses,
}

/// Imports the file and prints a summary.
pub fn import(
    at: &str,
    password: Option<&str>,
    file: &ImportFile<'_>,
    json: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let Summary { text, json: mut summary, losses } = write_file(&mut Connection::new(at, password), file)?;
    for (name, value) in serde_json::json!(losses).as_object().into_iter().flatten() {
        summary[name] = value.clone();
    }
    if !losses.are_accepted(file.cache) {
        return Err(Failure::Incomplete { why: losses.explain("import the file again"), summary });
    }
    match json {
        true => say_to(output, summary),
        false => complain(text),
    }
    Ok(())
}

fn write_file(connection: &mut Connection, file: &ImportFile<'_>) -> Result<Summary, Failure> {
    let unreadable = |error| Failure::Input(format!("{}: {error}", file.name()));
    let options = file.rdb;
    if !file.is_stdin() && (file.path.is_dir() || has_extension(file.path, "manifest")) {
        return AofImport { connection, options }.directory(file.path);
    }
    let mut input = Input::open(file.path).map_err(unreadable)?;
    if file.is_aof(&input.start) {
        return AofImport { connection, options }.single_file(input, &file.name());
    }
    if file.is_rdb(&input.start) {
        return match import_rdb(connection, &mut input, &file.name(), options)? {
            Imported::Done(summary) => Ok(summary),
            Imported::CommandsFollow => AofImport { connection, options }.single_file(input, &file.name()),
        };
    }
    if input.start.is_empty() {
        // The export of an empty mesh is empty too, so this is not an error.
        complain(format_args!("warning: {} is empty; check the command that produced it", file.name()));
    }
    if *file.rdb != RdbOptions::default() {
        return Err(Failure::Input(format!(
            "{}: --db, --skip-unsupported and --accept-differences apply only to RDB and append-only files",
            file.name()
        )));
    }
    let is_cbor = file.is_cbor(&input.start);
    let records = file.records(&mut input, is_cbor).map_err(unreadable)?;
    let watch = connection.watch();
    let mut writer = Writer::recording(connection);
    let unit = if is_cbor { "item" } else { "line" };
    let outcome = write_all(records, &mut writer, unit);
    let (keys, expired) = (writer.written, writer.expired);
    if let Err((line, why)) = outcome {
        watch.warn();
        let why = format!("{}: {why}", file.name());
        return Err(ImportStopped { why, line, keys, expired }.into());
    }
    Ok(Summary {
        text: format!("imported {keys} keys; {expired} more had already expired"),
        json: serde_json::json!({ "keys": keys, "expired": expired }),
        losses: writer.losses(&watch),
    })
}

impl ImportFile<'_> {
    fn is_stdin(&self) -> bool {
        self.path == Path::new("-")
    }

    fn name(&self) -> String {
        if self.is_stdin() { "standard input".into() } else { self.path.display().to_string() }
    }

    /// Whether this is an RDB file, by its magic bytes or, in case those are damaged, by its `.rdb` extension.
    fn is_rdb(&self, start: &[u8]) -> bool {
        has_magic(start) || has_extension(self.path, "rdb") && !self.cbor && !start.starts_with(b"{")
    }

    /// Whether this is an append-only file, as far as its start shows. A base file by itself is an ordinary RDB file.
    fn is_aof(&self, start: &[u8]) -> bool {
        !self.cbor && aof::starts_with_command(start)
            || aof::starts_with_preamble(start) && !has_extension(self.path, "rdb")
    }

    fn is_cbor(&self, start: &[u8]) -> bool {
        self.cbor || has_extension(self.path, "cbor") && !start.starts_with(b"{")
    }

    fn records<'i>(&self, input: &'i mut Input, is_cbor: bool) -> io::Result<Box<dyn Iterator<Item = Record> + 'i>> {
        let input = input.reader();
        Ok(match is_cbor {
            true => Box::new((1..).zip(items::Items::new(input, self.max_line))),
            false => Box::new(lines::Lines::new(keyval_os::text::to_utf8(input), self.max_line)),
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
            Ok(Entry::Index(index)) => {
                let first = if writer.is_flushed() { key_start.unwrap_or(number) } else { batch_start };
                writer.put_index(index).map_err(unwritten(first))?;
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
