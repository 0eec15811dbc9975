//! `keyval ctl import` for an append-only file: a single one with or without an RDB preamble, or a directory with a manifest.
//!
//! The commands are not sent to the mesh. There, a key whose first expiry has passed would vanish before the command that extends
//! it, a `FLUSHALL` would delete keys of other programs, and a failover would leave an `INCR` in doubt. So they run on a `dataset` in
//! this process, and only the resulting keys are written. A bad file is therefore refused before any write.

pub mod ambiguity;
mod commands;
mod dataset;
pub mod dialect;
mod manifest;
mod replay;
mod report;
mod skipped;

use std::path::Path;

use keyval_os::output::complain;
use keyval_rdb_file::{Reader, Record};

use self::dataset::Dataset;
use self::replay::Replay;
use super::connection::Connection;
use super::import::Summary;
use super::input::Input;
use super::rdb::RdbOptions;
use super::rdb::databases::DatabaseMap;
use super::rdb::load::Counts;
use super::writing::Writer;
use super::{Failure, ProgressLine, extract};

/// Whether input that starts with these bytes is a command or a timestamp annotation.
pub fn starts_with_command(start: &[u8]) -> bool {
    matches!(start, [b'*', b'0'..=b'9', ..]) || start.starts_with(b"#TS:")
}

/// Whether these bytes start an RDB file that its server wrote as the first part of an append-only file.
pub fn starts_with_preamble(start: &[u8]) -> bool {
    let Ok(mut reader) = Reader::new(start) else { return false };
    while let Ok(Some(Record::Aux(name, value))) = reader.next_record() {
        if matches!(&name[..], b"aof-base" | b"aof-preamble") {
            return value == "1";
        }
    }
    false
}

/// The import of one append-only file.
pub struct AofImport<'a> {
    pub connection: &'a mut Connection,
    pub options: &'a RdbOptions,
}

impl AofImport<'_> {
    pub fn single_file(self, mut input: Input, name: &str) -> Result<Summary, Failure> {
        let (databases, mut replay) = (self.options.database_map()?, Replay::new(self.options.skip_unsupported));
        replay.file(&mut input, name, true)?;
        let is_lone_base = replay.commands == 0 && starts_with_preamble(&input.start);
        if is_lone_base || name.contains(".base.") || name.contains(".incr.") {
            complain(format_args!(
                "warning: {name} may be only one part of an append-only file; if it has a manifest, import the directory"
            ));
        }
        self.write(replay, databases)
    }

    /// Imports the files that a manifest lists. `path` is the manifest or its directory.
    pub fn directory(self, path: &Path) -> Result<Summary, Failure> {
        let (databases, mut replay) = (self.options.database_map()?, Replay::new(self.options.skip_unsupported));
        let paths = manifest::files(path).map_err(|why| Failure::Input(format!("{}: {why}", path.display())))?;
        // All files are opened first, because a running server deletes them when it has rewritten them.
        let open = |path: &Path| Input::open(path).map_err(|why| Failure::Input(format!("{}: {why}", path.display())));
        let mut inputs = paths.iter().map(|path| open(path)).collect::<Result<Vec<_>, _>>()?;
        let last = inputs.iter().rposition(|input| !input.start.is_empty());
        for (index, (input, path)) in inputs.iter_mut().zip(&paths).enumerate() {
            replay.file(input, &path.display().to_string(), Some(index) == last)?;
        }
        self.write(replay, databases)
    }

    fn write(self, replay: Replay, databases: DatabaseMap) -> Result<Summary, Failure> {
        replay.ambiguities.conclude(self.options.accept_differences)?;
        let watch = self.connection.watch();
        let mut writer = Writer::recording(self.connection);
        if let Err(failure) = write_dataset(&replay.dataset, databases, &mut writer) {
            watch.warn();
            return Err(Failure::Input(format!("{failure}; stopped after writing {} keys", writer.written)));
        }
        let counts = Counts {
            keys: writer.written,
            types: writer.written_by_type.clone(),
            libraries: replay.dataset.libraries().count() as u64,
            expired: writer.expired,
            unsupported: replay.skipped_keys,
            evicted: 0,
        };
        Ok(counts.summarize(writer.losses(&watch)))
    }
}

fn write_dataset(dataset: &Dataset, mut databases: DatabaseMap, writer: &mut Writer<'_>) -> Result<(), Failure> {
    let targets: Result<Vec<_>, _> = dataset.databases().map(|(number, _)| databases.target(number)).collect();
    let targets = targets.map_err(|error| Failure::Input(error.to_string()))?;
    let total: usize = dataset.databases().map(|(_, keyspace)| keyspace.len()).sum();
    let line = ProgressLine::with_template(total as u64, "importing", "{prefix} {bar:40} {pos}/{len} keys  {elapsed}");
    dataset.libraries().try_for_each(|source| writer.put_library(source.clone()))?;
    for ((_, keyspace), target) in dataset.databases().zip(targets) {
        writer.select(target)?;
        for key in extract::keys(keyspace) {
            writer.put(key)?;
            line.0.inc(1);
        }
    }
    writer.flush()
}
