//! `keyval ctl import` for an RDB file.
//!
//! The checksum is at the end of the file. So a regular file is read twice, and a bad one is refused before a key is written.
//! Other input is written as it arrives.

use std::io::Read;

use clap::Args;
use keyval_os::output::complain;
use keyval_rdb_file::{HEADER_BYTES, ReadError, Reader, has_magic};
use serde::Serialize;

use super::databases::{DatabaseMap, DatabaseMapping};
use super::load::{Counts, LoadError, LoadOptions, Loader, Observer};
use crate::backup::connection::Connection;
use crate::backup::import::Summary;
use crate::backup::input::Input;
use crate::backup::writing::Writer;
use crate::backup::{Failure, ProgressLine};
use crate::transfer::losses::Losses;

/// The options of `keyval ctl import` for RDB and append-only files.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub struct RdbOptions {
    /// Import database FROM of an RDB or append-only file into database TO. Repeat it for several; the others keep their numbers.
    #[arg(long = "db", value_name = "FROM:TO")]
    databases: Vec<DatabaseMapping>,
    /// Skip and list the keys of an RDB or append-only file whose types keyval lacks, such as those of modules, instead of refusing the file.
    #[arg(long)]
    pub(in crate::backup) skip_unsupported: bool,
    /// Import an append-only file even if some of its commands may have had another result on its server, and only list them.
    #[arg(long)]
    pub(in crate::backup) accept_differences: bool,
}

impl RdbOptions {
    pub(in crate::backup) fn database_map(&self) -> Result<DatabaseMap, Failure> {
        DatabaseMap::new(&self.databases).map_err(|error| Failure::Input(error.to_string()))
    }
}

/// An import that did not reach the end of its file.
#[derive(Debug, Serialize, thiserror::Error)]
#[error("{name}: offset {}: {}; stopped after writing {} keys", .fault.offset, .fault.why, .counts.keys)]
pub struct Stopped {
    #[serde(skip)]
    name: String,
    #[serde(flatten)]
    fault: Fault,
    #[serde(flatten)]
    counts: Counts,
}

#[derive(Debug, Serialize)]
struct Fault {
    /// How many bytes of the file had been read when the error occurred.
    offset: u64,
    #[serde(skip)]
    why: String,
}

impl From<ReadError> for Fault {
    fn from(error: ReadError) -> Self {
        Self { offset: error.offset, why: LoadError::Read(error).to_string() }
    }
}

/// How the import of an input that starts as an RDB file has ended.
pub enum Imported {
    Done(Summary),
    /// The input has commands, so it must be replayed as an append-only file. Nothing was written, and the input is rewound.
    CommandsFollow,
}

/// What follows the keys that were read.
#[derive(Clone, Copy, PartialEq)]
enum Tail {
    Nothing,
    /// Commands, from this offset on.
    Commands(u64),
    /// A command within the RDB data, which ends at this offset.
    InlineCommand(u64),
    Other,
}

/// Imports the file, unless it turns out to be an append-only file.
pub fn import_rdb(
    connection: &mut Connection,
    input: &mut Input,
    name: &str,
    options: &RdbOptions,
) -> Result<Imported, Failure> {
    let options =
        LoadOptions { databases: options.database_map()?, filter: None, skip_unsupported: options.skip_unsupported };
    let mut counts = Counts::default();
    let result = match check(input, options.clone()) {
        Ok(Tail::Commands(_) | Tail::InlineCommand(_)) => return Ok(Imported::CommandsFollow),
        Ok(_) => load(input, options, connection, &mut counts),
        Err(fault) => Err(fault),
    };
    match result {
        Ok(losses) => Ok(Imported::Done(counts.summarize(losses))),
        Err(fault) => Err(Failure::RdbImport(Box::new(Stopped { name: name.to_owned(), fault, counts }))),
    }
}

/// Validates the RDB data without writing, and rewinds the input. Input that cannot be reread is not checked.
fn check(input: &mut Input, options: LoadOptions<'_>) -> Result<Tail, Fault> {
    if !input.is_rereadable {
        return Ok(Tail::Nothing);
    }
    let mut progress = Progress::new("checking", input.size);
    let tail = read(input.reader(), |reader| Loader::new(options, &mut progress).check(reader))?;
    input.rewind().map_err(|error| Fault { offset: 0, why: error.to_string() })?;
    Ok(tail)
}

fn load(
    input: &mut Input,
    options: LoadOptions<'_>,
    connection: &mut Connection,
    counts: &mut Counts,
) -> Result<Losses, Fault> {
    let watch = connection.watch();
    let mut writer = Writer::recording(connection);
    let mut progress = Progress::new("importing", input.size);
    let result = read(input.reader(), |reader| {
        let result;
        (*counts, result) = Loader::new(options, &mut progress).load(reader, &mut writer);
        result
    });
    match result.and_then(|tail| check_tail(tail, progress)) {
        Ok(()) => Ok(writer.losses(&watch)),
        Err(fault) => {
            counts.evicted = watch.warn();
            Err(fault)
        }
    }
}

/// Fails if the keys that were written are not all that the input has.
fn check_tail(tail: Tail, mut progress: Progress) -> Result<(), Fault> {
    match tail {
        Tail::Nothing => {}
        Tail::Other => progress.notice("ignored the bytes after the end of the RDB data"),
        Tail::Commands(offset) => {
            let why = "commands follow the RDB data; name this append-only file instead of piping it".to_owned();
            return Err(Fault { offset, why });
        }
        Tail::InlineCommand(offset) => {
            let why = format!("{}; name the file instead of piping it", LoadError::InlineCommands);
            return Err(Fault { offset, why });
        }
    }
    if progress.is_aof_base {
        progress.notice(
            "this is the base of an append-only file; the later writes, in the .incr.aof files beside it, were not imported. Import the directory to get them",
        );
    }
    Ok(())
}

/// Runs `pass` over the RDB input. Returns what follows its final checksum, and fails if that is another RDB file.
fn read<R: Read>(mut input: R, pass: impl FnOnce(&mut Reader<&mut R>) -> Result<(), LoadError>) -> Result<Tail, Fault> {
    let mut reader = Reader::new(&mut input)?;
    let result = pass(&mut reader);
    let offset = reader.offset();
    let fault = |why: &dyn ToString| Fault { offset, why: why.to_string() };
    match result {
        Err(LoadError::InlineCommands) => return Ok(Tail::InlineCommand(offset)),
        result => result.map_err(|error| fault(&error))?,
    }
    let mut rest = Vec::new();
    input.take(HEADER_BYTES as u64).read_to_end(&mut rest).map_err(|error| fault(&error))?;
    match rest[..] {
        [] => Ok(Tail::Nothing),
        [b'*' | b'#', ..] => Ok(Tail::Commands(offset)),
        _ if has_magic(&rest) => Err(fault(&"a second RDB file follows; import each file by itself")),
        _ => Ok(Tail::Other),
    }
}

impl Counts {
    /// The summary of an import that has reached the end of its input.
    pub fn summarize(mut self, losses: Losses) -> Summary {
        self.evicted = losses.evicted;
        Summary { text: summary(&self), json: serde_json::json!(self), losses }
    }
}

fn summary(Counts { keys, types, libraries, expired, unsupported, .. }: &Counts) -> String {
    let types: Vec<_> = types.iter().map(|(name, count)| format!("{count} {name}")).collect();
    let types = if types.is_empty() { String::new() } else { format!(" ({})", types.join(", ")) };
    let skipped = if *unsupported > 0 { format!("; skipped {unsupported} unsupported keys") } else { String::new() };
    format!(
        "imported {keys} keys{types} and {libraries} function libraries; {expired} more keys had already expired{skipped}"
    )
}

/// The progress bar on standard error for one read through the file.
struct Progress {
    line: ProgressLine,
    is_aof_base: bool,
}

impl Progress {
    fn new(what: &str, size: Option<u64>) -> Self {
        let template = match size {
            Some(_) => "{prefix} {bar:40} {bytes}/{total_bytes}  {msg}  {elapsed}",
            None => "{prefix} {bytes}  {msg}  {elapsed}",
        };
        Self { line: ProgressLine::with_template(size.unwrap_or(0), what, template), is_aof_base: false }
    }
}

impl Observer for Progress {
    fn progress(&mut self, offset: u64, keys: u64) {
        self.line.0.set_position(offset);
        if keys > 0 {
            self.line.0.set_message(format!("{keys} keys"));
        }
    }

    fn notice(&mut self, message: &str) {
        self.line.0.suspend(|| complain(message));
    }

    fn aux(&mut self, name: &[u8], value: &[u8]) {
        self.is_aof_base |= name == b"aof-base" && value == b"1";
    }
}
