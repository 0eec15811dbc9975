//! Applies the files of an append-only file to a dataset, as a server does when it starts.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{BufRead, Read};

use bytes::Bytes;
use keyval_os::output::complain;
use keyval_rdb_file::{Key, Problem, ReadError, Reader, Record, Unsupported, has_magic};

use super::commands::{CommandError, CommandReader};
use super::dataset::{Dataset, Refusal};
use super::report::AmbiguityReport;
use super::skipped::{SkippedKeys, Verdict, unsupported_write};
use crate::backup::input::Input;
use crate::backup::rdb::load::{LoadError, describe};
use crate::backup::scalars::Blob;
use crate::backup::{Failure, ProgressLine};

pub const REWRITE_ADVICE: &str = "run BGREWRITEAOF or BGSAVE on the server, and import the result";

pub struct Replay {
    pub dataset: Dataset,
    /// The number of commands that were applied.
    pub commands: u64,
    /// The number of keys that were named as skipped.
    pub skipped_keys: u64,
    pub ambiguities: AmbiguityReport,
    skipped_commands: BTreeSet<Vec<u8>>,
    skipped: SkippedKeys,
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
            skipped: SkippedKeys::default(),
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
                Record::Key(key, mut value) => loop {
                    match reader.next_part() {
                        Ok(Some(part)) => assert!(value.append(part), "all parts have the same type"),
                        Ok(None) => break self.dataset.put(key.database, &key.name, &value, key.expires_ms),
                        // The next record names the key as unsupported.
                        Err(ReadError { problem: Problem::Unsupported(_), .. }) => break,
                        Err(error) => return Err(error.into()),
                    }
                },
                Record::Unsupported(key, why) => self.skip(key, &why).map_err(|why| Fault(reader.offset(), why))?,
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

    /// Leaves a key out of the import, if that is allowed.
    fn skip(&mut self, key: Key, why: &Unsupported) -> Result<(), String> {
        if !self.skip_unsupported {
            return Err(LoadError::Unsupported(describe(key, why)).to_string());
        }
        self.dataset.remove(key.database, &key.name);
        self.skipped.insert((key.database, key.name.clone()));
        self.skipped_keys += 1;
        complain(format_args!("skipped: {}", describe(key, why)));
        Ok(())
    }

    /// Runs a command, and notes whether the server that wrote the file may have had another result.
    fn run(&mut self, database: &mut u64, arguments: &[Bytes]) -> Result<(), Refusal> {
        let ambiguity = AmbiguityReport::before(&mut self.dataset, *database, arguments);
        self.dataset.apply(database, arguments)?;
        if let Some(ambiguity) = ambiguity {
            self.ambiguities.after(&mut self.dataset, *database, arguments, ambiguity);
        }
        Ok(())
    }

    fn apply(&mut self, database: &mut u64, arguments: &[Bytes]) -> Result<(), String> {
        self.commands += 1;
        let applied = match self.skipped.judge(*database, arguments) {
            Verdict::Apply => self.run(database, arguments),
            Verdict::Ignore => Ok(()),
            Verdict::Spreads((database, name)) => {
                let key = Key { database, name, expires_ms: None };
                return self.skip(key, &Unsupported::Content("gets the value of a skipped key"));
            }
            Verdict::Refuse => Err(Refusal::Failed("one of its keys was skipped".into())),
        };
        let Err(refusal) = applied else { return Ok(()) };
        if let Some((name, why)) = unsupported_write(arguments) {
            let key = Key { database: *database, name: name.clone(), expires_ms: None };
            return self.skip(key, &Unsupported::Content(why));
        }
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
