//! `keyval ctl import` for an RDB file.
//!
//! The checksum is at the end of the file. So a regular file is read twice, and a bad one is refused before a key is written.
//! Other input is written as it arrives.

use std::fs::File;
use std::io::{BufReader, Read, Seek, Write};

use clap::Args;
use keyval_os::output::{complain, say_to};
use keyval_rdb_file::{HEADER_BYTES, ReadError, Reader, has_magic};
use serde::Serialize;

use super::databases::{DatabaseMap, DatabaseMapping};
use super::evictions::Evictions;
use super::load::{Counts, LoadError, LoadOptions, Loader, Observer};
use crate::backup::connection::Connection;
use crate::backup::import::Opened;
use crate::backup::writing::Writer;
use crate::backup::{Failure, ProgressLine};

/// The options of `keyval ctl import` for RDB files.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub struct RdbOptions {
    /// Import database FROM of an RDB file into database TO. Repeat it for several; the others keep their numbers.
    #[arg(long = "db", value_name = "FROM:TO")]
    databases: Vec<DatabaseMapping>,
    /// Skip and list the keys of an RDB file whose types keyval lacks, such as those of modules, instead of refusing the file.
    #[arg(long)]
    skip_unsupported: bool,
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

/// Imports the file and prints a summary.
pub fn import_rdb(
    connection: &mut Connection,
    mut input: Opened,
    name: &str,
    options: &RdbOptions,
    json: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let databases = DatabaseMap::new(&options.databases).map_err(|error| Failure::Input(error.to_string()))?;
    let options = LoadOptions { databases, filter: None, skip_unsupported: options.skip_unsupported };
    let mut counts = Counts::default();
    if let Err(fault) =
        check(&mut input, options.clone()).and_then(|size| load(input, size, options, connection, &mut counts))
    {
        return Err(Failure::RdbImport(Box::new(Stopped { name: name.to_owned(), fault, counts })));
    }
    match json {
        true => say_to(output, serde_json::json!(counts)),
        false => complain(summary(&counts)),
    }
    Ok(())
}

/// Validates the whole file without writing, rewinds it, and returns its size. Input that cannot be reread is not checked.
fn check(input: &mut Opened, options: LoadOptions<'_>) -> Result<Option<u64>, Fault> {
    if !input.is_rereadable {
        return Ok(None);
    }
    let rewind = |mut file: &File| file.rewind().map_err(|error| Fault { offset: 0, why: error.to_string() });
    let size = input.file.metadata().ok().map(|metadata| metadata.len());
    let mut progress = Progress::new("checking", size);
    rewind(&input.file)?;
    read(BufReader::new(&input.file), |reader| Loader::new(options, &mut progress).check(reader))?;
    input.start.clear();
    rewind(&input.file).map(|()| size)
}

fn load(
    input: Opened,
    size: Option<u64>,
    options: LoadOptions<'_>,
    connection: &mut Connection,
    counts: &mut Counts,
) -> Result<(), Fault> {
    let evictions = Evictions::watch(connection);
    let mut progress = Progress::new("importing", size);
    let result = read(input.into_reader(), |reader| {
        let result;
        (*counts, result) = Loader::new(options, &mut progress).load(reader, &mut Writer::new(connection));
        result
    });
    counts.evicted = progress.line.0.suspend(|| evictions.report());
    let has_trailing_bytes = result?;
    if has_trailing_bytes {
        progress.notice("ignored the bytes after the end of the RDB data");
    }
    if progress.is_aof_base {
        progress.notice(
            "this is the base of an append-only file; the later writes, in the .incr.aof files beside it, were not imported",
        );
    }
    Ok(())
}

/// Runs `pass` over the RDB input. Returns whether bytes follow its final checksum, and fails if those hold more data.
fn read<R: Read>(mut input: R, pass: impl FnOnce(&mut Reader<&mut R>) -> Result<(), LoadError>) -> Result<bool, Fault> {
    let mut reader = Reader::new(&mut input)?;
    let result = pass(&mut reader);
    let offset = reader.offset();
    let fault = |why: &dyn ToString| Fault { offset, why: why.to_string() };
    result.map_err(|error| fault(&error))?;
    let mut rest = Vec::new();
    input.take(HEADER_BYTES as u64).read_to_end(&mut rest).map_err(|error| fault(&error))?;
    match rest[..] {
        [b'*' | b'#', ..] => Err(fault(
            &"this is an append-only file, and the commands after its RDB preamble cannot be imported; load it into its server, \
              and import the file that BGSAVE writes",
        )),
        _ if has_magic(&rest) => Err(fault(&"a second RDB file follows; import each file by itself")),
        _ => Ok(!rest.is_empty()),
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
