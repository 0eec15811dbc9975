//! Applies the files of an append-only file to a dataset, as a server does when it starts.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{BufRead, Read};

use bytes::Bytes;
use keyval_os::output::complain;
use keyval_rdb_file::{ReadError, Reader, Record, Unsupported, has_magic};

use super::commands::{CommandError, CommandReader};
use super::dataset::{Dataset, Refusal};
use super::report::AmbiguityReport;
use crate::backup::input::Input;
use crate::backup::rdb::load::{LoadError, describe};
use crate::backup::scalars::Blob;
use crate::backup::{Failure, ProgressLine};

pub const REWRITE_ADVICE: &str = "run BGREWRITEAOF or BGSAVE on the server, and import the result";

pub struct Replay {
    pub dataset: Dataset,
    /// The number of commands that were applied.
    pub commands: u64,
    /// The keys of RDB preambles that were skipped for their types.
    pub skipped_keys: u64,
    pub ambiguities: AmbiguityReport,
    skipped_commands: BTreeSet<Vec<u8>>,
    /// The databases and names of the keys that were skipped for their size.
    oversized: BTreeSet<(u64, Bytes)>,
    skip_unsupported: bool,
}

/// What is wrong, and at which offset of the file.
struct Fault(u64, String);

impl Fault {
    fn new(offset: u64, why: impl Display) -> Self {
        Self(offset, why.to_string())
    }
}

impl From<ReadError> for Fault {
    fn from(error: ReadError) -> Self {
        Self::new(error.offset, LoadError::Read(error))
    }
}

impl Replay {
    pub fn new(skip_unsupported: bool) -> Self {
        Self {
            dataset: Dataset::default(),
            commands: 0,
            skipped_keys: 0,
            ambiguities: AmbiguityReport::default(),
            skipped_commands: BTreeSet::new(),
            oversized: BTreeSet::new(),
            skip_unsupported,
        }
    }

    /// Applies one file. Only the last may be truncated, because a gap would falsify the commands after it.
    pub fn file(&mut self, input: &mut Input, name: &str, is_last: bool) -> Result<(), Failure> {
        let fail = |Fault(offset, why)| Failure::Input(format!("{name}: offset {offset}: {why}; no key was written"));
        let line = ProgressLine::with_template(0, "replaying", "{prefix} {bytes}  {elapsed}");
        let has_preamble = has_magic(&input.start);
        let mut bytes = input.reader();
        let offset = if has_preamble { self.preamble(&mut bytes, &line).map_err(fail)? } else { 0 };
        let mut reader = CommandReader::new(bytes, offset);
        let end = self.apply_all(&mut reader, &line).map_err(fail)?;
        drop(line);
        match reader.offset - end {
            0 => {}
            ignored if is_last => complain(format_args!(
                "warning: {name} is truncated; ignored the incomplete command or transaction in its last {ignored} bytes, from \
                 offset {end}"
            )),
            _ => return Err(fail(Fault::new(end, "the file is truncated, and is not the last in the manifest"))),
        }
        Ok(())
    }

    /// Loads an RDB file, and returns its length.
    fn preamble(&mut self, input: impl Read, line: &ProgressLine) -> Result<u64, Fault> {
        let mut reader = Reader::new(input)?;
        while let Some(record) = reader.next_record()? {
            line.0.set_position(reader.offset());
            match record {
                Record::Aux(..) => {}
                Record::Library(source) => self.dataset.put_library(source),
                Record::Key(key, mut value) => {
                    while let Some(part) = reader.next_part()? {
                        assert!(value.append(part), "all parts have the same type");
                    }
                    self.dataset.put(key.database, &key.name, &value, key.expires_ms);
                }
                Record::Unsupported(key, why) if self.skip_unsupported => {
                    if matches!(why, Unsupported::Oversized(_)) {
                        self.oversized.insert((key.database, key.name.clone()));
                    }
                    complain(format_args!("skipped: {}", describe(key, &why)));
                    self.skipped_keys += 1;
                }
                Record::Unsupported(key, why) => {
                    return Err(Fault::new(reader.offset(), LoadError::Unsupported(describe(key, &why))));
                }
                Record::ModuleData(name) => {
                    complain(format_args!("ignored the data that the module type {name} keeps outside of keys"));
                }
                Record::Command(database, arguments) => {
                    self.apply_inline(database, &arguments).map_err(|why| Fault(reader.offset(), why))?;
                }
                Record::SlotImport(_) => {
                    return Err(Fault::new(
                        reader.offset(),
                        format!("the server was importing slots; {REWRITE_ADVICE}"),
                    ));
                }
            }
        }
        Ok(reader.offset())
    }

    /// Applies a command from within RDB data. That data is read whole or not at all, so its transactions need no queue.
    fn apply_inline(&mut self, mut database: u64, arguments: &[Bytes]) -> Result<(), String> {
        match &arguments[0].to_ascii_lowercase()[..] {
            b"multi" | b"exec" => Ok(()),
            b"select" => Err(format!("a command within the RDB data selects a database; {REWRITE_ADVICE}")),
            _ => self.apply(&mut database, arguments),
        }
    }

    /// Applies the commands, and returns the offset after the last complete command or transaction.
    fn apply_all(&mut self, reader: &mut CommandReader<impl BufRead>, line: &ProgressLine) -> Result<u64, Fault> {
        let (mut database, mut end, mut is_in_transaction) = (0, reader.offset, false);
        let mut queued = Vec::new();
        loop {
            let offset = reader.offset;
            let arguments = match reader.next_command() {
                Ok(Some(arguments)) => arguments,
                Ok(None) if !is_in_transaction => return Ok(reader.offset),
                Ok(None) | Err(CommandError::Truncated) => return Ok(end),
                Err(error) => return Err(Fault::new(offset, error)),
            };
            match &arguments[0].to_ascii_lowercase()[..] {
                b"multi" => is_in_transaction = true,
                b"exec" => is_in_transaction = false,
                _ => queued.push((offset, arguments)),
            }
            if !is_in_transaction {
                for (offset, arguments) in queued.drain(..) {
                    self.apply(&mut database, &arguments).map_err(|why| Fault(offset, why))?;
                }
                end = reader.offset;
                line.0.set_position(end);
            }
        }
    }

    /// Whether a command changes a value that was skipped for its size. It would create a value that has only this change.
    fn changes_oversized(&mut self, database: u64, arguments: &[Bytes]) -> bool {
        let (name, oversized) = (arguments[0].to_ascii_lowercase(), &mut self.oversized);
        match (&name[..], &arguments[1..]) {
            (b"flushall", _) => oversized.clear(),
            (b"flushdb", _) => oversized.retain(|(number, _)| *number != database),
            (b"del" | b"unlink", keys) => oversized.retain(|(number, key)| *number != database || !keys.contains(key)),
            (b"rename" | b"renamenx", [from, to]) => {
                let is_oversized = oversized.remove(&(database, from.clone()));
                oversized.remove(&(database, to.clone()));
                oversized.extend(is_oversized.then(|| (database, to.clone())));
            }
            (_, [key, ..]) if name.contains(&b'.') => return oversized.contains(&(database, key.clone())),
            _ => {}
        }
        false
    }

    fn apply(&mut self, database: &mut u64, arguments: &[Bytes]) -> Result<(), String> {
        self.commands += 1;
        if !self.oversized.is_empty() && self.changes_oversized(*database, arguments) {
            return Ok(());
        }
        let ambiguity = AmbiguityReport::before(&mut self.dataset, *database, arguments);
        let Err(refusal) = self.dataset.apply(database, arguments) else {
            if let Some(ambiguity) = ambiguity {
                self.ambiguities.after(&mut self.dataset, *database, arguments, ambiguity);
            }
            return Ok(());
        };
        let name = Blob(arguments[0].clone());
        let has_skipped = self.skipped_keys > 0 || !self.skipped_commands.is_empty();
        match refusal {
            Refusal::UnsupportedType if self.skip_unsupported => {
                if self.skipped_commands.insert(name.to_ascii_lowercase()) {
                    complain(format_args!("skipped: every {name} command, and the keys that it creates"));
                }
                Ok(())
            }
            Refusal::UnsupportedType => {
                Err(LoadError::Unsupported(format!("the command {name} is for a module type, an array or a path hash"))
                    .to_string())
            }
            // The command renames a key that was skipped.
            Refusal::Failed(why) if has_skipped && why == "ERR no such key" => Ok(()),
            Refusal::Failed(why) => {
                let key = arguments.get(1).map(|key| format!(" {}", Blob(key.clone()))).unwrap_or_default();
                Err(format!("cannot replay {name}{key} in database {database} ({why}); {REWRITE_ADVICE}"))
            }
        }
    }
}
