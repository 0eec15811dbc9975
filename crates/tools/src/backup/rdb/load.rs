//! Writes the records of an RDB input to a mesh.
//!
//! A string is one SET and a small collection one RESTORE, pipelined to the heads. A large collection goes through a [`Spool`].
//! A key is written only once its whole value has been read, and every write can be repeated after a failover.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::RangeInclusive;

use bytes::Bytes;
use keyval_engine::rdb::{self, Value};
use keyval_os::clock::wall_ms;
use keyval_rdb_file::{Key, Problem, ReadError, Reader, Record, Unsupported};
use keyval_types::{Database, Slot};
use serde::Serialize;

use super::databases::{DatabaseError, DatabaseMap};
use crate::backup::scalars::Blob;
use crate::backup::spool::Spool;
use crate::backup::writing::{Payload, Writer};
use crate::backup::{Failure, value};

/// The limits for a collection that is written with one `RESTORE`. A larger one takes several commands, so that it does not hold
/// up other clients.
pub const MAX_PAYLOAD_BYTES: usize = 2 << 20;
pub const MAX_PAYLOAD_ELEMENTS: usize = 16_384;

/// Progress is reported after this much input.
const PROGRESS_BYTES: u64 = 64 << 10;

/// The error of `Loader::check` names this many unsupported keys, and only counts the rest.
const MAX_LISTED_KEYS: u64 = 100;

/// Selects keys by name.
pub type KeyFilter<'a> = &'a dyn Fn(&[u8]) -> bool;

/// What to load, and where.
#[derive(Clone, Default)]
pub struct LoadOptions<'a> {
    pub databases: DatabaseMap,
    /// Without a filter, all keys are loaded.
    pub filter: Option<KeyFilter<'a>>,
    /// Whether to leave out keys of unsupported types, instead of stopping.
    pub skip_unsupported: bool,
}

/// Receives progress reports and notices during a load.
pub trait Observer {
    /// Reports the bytes read and the keys written so far.
    fn progress(&mut self, offset: u64, keys: u64);
    /// Something that the user should know, such as a key that is left out.
    fn notice(&mut self, message: &str);
    /// Receives an auxiliary (metadata) field of the RDB input, such as `redis-ver`.
    fn aux(&mut self, name: &[u8], value: &[u8]);
    /// Called for each key of the input, even a skipped one, with each part of its value that is read.
    fn key(&mut self, _key: &Key, _part: Option<&Value>) {}
}

/// What a load has done.
#[derive(Debug, Default, Serialize)]
pub struct Counts {
    /// Keys that were written.
    pub keys: u64,
    /// The written keys, counted by type name.
    pub types: BTreeMap<&'static str, u64>,
    pub libraries: u64,
    pub expired: u64,
    /// Keys of unsupported types.
    pub unsupported: u64,
    /// Keys that the mesh evicted meanwhile, whether or not they came from the file.
    pub evicted: u64,
}

/// Why a load stopped.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("{}", explain(.0))]
    Read(#[from] ReadError),
    /// The keys are correct only once the commands have run on them, as for an append-only file.
    #[error("the RDB data has commands between its keys")]
    InlineCommands,
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The input has keys of types that keyval lacks. The text describes them.
    #[error("{0}, which keyval does not support; use --skip-unsupported to import the other keys")]
    Unsupported(String),
    #[error(transparent)]
    Write(#[from] Failure),
}

/// An RDB record that the loader has to write or report.
enum Selected {
    Key(Database, Key, Value),
    Library(Bytes),
    /// A key of a type that keyval lacks, described for the user.
    Unsupported(String),
    Notice(String),
}

/// Reads one RDB input once, either to check it or to write it to the mesh.
pub struct Loader<'a> {
    options: LoadOptions<'a>,
    observer: &'a mut dyn Observer,
    counts: Counts,
    /// Slots that the file's server was still importing from another cluster node, so that its keys in them are incomplete.
    foreign_slots: Vec<RangeInclusive<u64>>,
    reported_offset: u64,
}

impl<'a> Loader<'a> {
    pub fn new(options: LoadOptions<'a>, observer: &'a mut dyn Observer) -> Self {
        Self { options, observer, counts: Counts::default(), foreign_slots: Vec::new(), reported_offset: 0 }
    }

    /// Reads the input to its end without writing, and fails on any input that `load` would refuse. Lists the unsupported keys.
    pub fn check(mut self, reader: &mut Reader<impl Read>) -> Result<(), LoadError> {
        let mut first = None;
        while let Some(selected) = self.select(reader)? {
            match selected {
                Selected::Unsupported(key) if !self.options.skip_unsupported => {
                    self.counts.unsupported += 1;
                    if self.counts.unsupported <= MAX_LISTED_KEYS {
                        self.observer.notice(&key);
                    }
                    first.get_or_insert(key);
                }
                _ => {}
            }
        }
        match (first, self.counts.unsupported) {
            (None, _) => Ok(()),
            (Some(key), 1) => Err(LoadError::Unsupported(key)),
            (Some(key), count) => Err(LoadError::Unsupported(format!("{count} keys cannot be imported: {key}"))),
        }
    }

    /// Writes the input to the mesh through `writer`, which must be unused. If the input is invalid, the keys before the error are
    /// still written.
    pub fn load(mut self, reader: &mut Reader<impl Read>, writer: &mut Writer<'_>) -> (Counts, Result<(), LoadError>) {
        let result = match self.write_all(reader, writer) {
            Err(LoadError::Write(failure)) => Err(failure.into()),
            read => {
                let flushed = writer.flush();
                read.and(flushed.map_err(LoadError::Write))
            }
        };
        let (keys, types, expired) =
            (writer.written, writer.written_by_type.clone(), self.counts.expired + writer.expired);
        (Counts { keys, types, expired, ..self.counts }, result)
    }

    fn write_all(&mut self, reader: &mut Reader<impl Read>, writer: &mut Writer<'_>) -> Result<(), LoadError> {
        while let Some(selected) = self.select(reader)? {
            match selected {
                Selected::Key(database, key, value) => {
                    writer.select(database)?;
                    self.write_key(key, value, reader, writer)?;
                    self.counts.keys = writer.written;
                }
                Selected::Library(source) => {
                    writer.put_library(source)?;
                    self.counts.libraries += 1;
                }
                Selected::Unsupported(key) if self.options.skip_unsupported => {
                    self.observer.notice(&format!("skipped: {key}"));
                    self.counts.unsupported += 1;
                }
                Selected::Unsupported(key) => return Err(LoadError::Unsupported(key)),
                Selected::Notice(message) => self.observer.notice(&message),
            }
        }
        Ok(())
    }

    fn select(&mut self, reader: &mut Reader<impl Read>) -> Result<Option<Selected>, LoadError> {
        while let Some(record) = reader.next_record()? {
            self.report_progress(reader.offset());
            match &record {
                Record::Key(key, value) => self.observer.key(key, Some(value)),
                Record::Unsupported(key, _) => self.observer.key(key, None),
                _ => {}
            }
            return Ok(Some(match record {
                Record::Aux(name, value) => {
                    self.observer.aux(&name, &value);
                    continue;
                }
                Record::Key(key, _) | Record::Unsupported(key, _) if !self.is_wanted(&key) => continue,
                Record::Key(key, _) | Record::Unsupported(key, _) if has_passed(key.expires_ms) => {
                    self.counts.expired += 1;
                    continue;
                }
                Record::Key(key, value) => Selected::Key(self.options.databases.target(key.database)?, key, value),
                Record::Unsupported(key, why) => Selected::Unsupported(describe(key, &why)),
                Record::Library(source) => Selected::Library(source),
                Record::Command(..) => return Err(LoadError::InlineCommands),
                Record::ModuleData(name) => {
                    Selected::Notice(format!("ignored the data that the module type {name} keeps outside of keys"))
                }
                Record::SlotImport(slots) => {
                    self.foreign_slots.extend(slots);
                    Selected::Notice("skipped the keys of slots that the server was importing from another".into())
                }
            }));
        }
        Ok(None)
    }

    fn is_wanted(&self, key: &Key) -> bool {
        let is_foreign = self.foreign_slots.iter().any(|slots| slots.contains(&Slot::of_key(&key.name).0.into()));
        !is_foreign && self.options.filter.is_none_or(|filter| filter(&key.name))
    }

    fn report_progress(&mut self, offset: u64) {
        if offset >= self.reported_offset + PROGRESS_BYTES {
            self.reported_offset = offset;
            self.observer.progress(offset, self.counts.keys);
        }
    }

    fn write_key(
        &mut self,
        key: Key,
        mut value: Value,
        reader: &mut Reader<impl Read>,
        writer: &mut Writer<'_>,
    ) -> Result<(), LoadError> {
        let (name, expires_ms) = (key.name.clone(), key.expires_ms);
        if value.as_string().is_some() {
            return Ok(writer.put(value::Key { name, value, expires_ms })?);
        }
        value.remove_expired(wall_ms());
        let (type_name, elements) = (value.type_name(), value.restore_cost());
        if !reader.has_more_parts() && !value.is_empty() && elements <= MAX_PAYLOAD_ELEMENTS {
            let dump = rdb::encode_payload(&value);
            if dump.len() <= MAX_PAYLOAD_BYTES {
                let ends_ms = value::ends_ms(&value, expires_ms);
                return Ok(writer.put_payload(Payload { name, type_name, elements, expires_ms, ends_ms, dump })?);
            }
        }
        if !reader.has_more_parts() && value.is_empty() {
            self.counts.expired += 1;
            return Ok(());
        }
        self.write_large(&key, value, reader, writer)
    }

    fn write_large(
        &mut self,
        key: &Key,
        first_part: Value,
        reader: &mut Reader<impl Read>,
        writer: &mut Writer<'_>,
    ) -> Result<(), LoadError> {
        let mut spool = Spool::new(key.name.clone(), first_part.kind(), key.expires_ms)?;
        spool.append(first_part)?;
        loop {
            let mut part = match reader.next_part() {
                Ok(Some(part)) => part,
                Ok(None) => break,
                // The next record names the key as unsupported.
                Err(ReadError { problem: Problem::Unsupported(_), .. }) => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            self.observer.key(key, Some(&part));
            part.remove_expired(wall_ms());
            spool.append(part)?;
            self.report_progress(reader.offset());
        }
        if spool.is_empty() {
            self.counts.expired += 1;
            return Ok(());
        }
        Ok(spool.write(writer)?)
    }
}

fn explain(ReadError { problem, key, .. }: &ReadError) -> String {
    match (problem, key.clone().map(Blob)) {
        (Problem::UnknownType { database, tag, version }, Some(key)) => format!(
            "the key {key} of database {database} has the type {tag} of RDB version {version}, which this release of keyval does \
             not know. It cannot be skipped because its length is unknown, so neither it nor any key after it was read. Delete or \
             convert the keys of this type on the server, or leave them out with `keyval migrate --scan --match`"
        ),
        (Problem::UnknownOpcode { .. }, _) => format!(
            "{problem}. It cannot be skipped because its length is unknown, so no key after it was read. `keyval migrate --scan` \
             copies the keys without it"
        ),
        (_, Some(key)) => format!("{problem}, in the key {key}"),
        (_, None) => problem.to_string(),
    }
}

pub fn describe(key: Key, why: &Unsupported) -> String {
    format!("the key {} of database {} {why}", Blob(key.name), key.database)
}

fn has_passed(expires_ms: Option<u64>) -> bool {
    expires_ms.is_some_and(|time| time <= wall_ms())
}
