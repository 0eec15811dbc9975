//! `keyval ctl backup`, `keyval restore`, `keyval ctl export` and `keyval ctl import`. All four are clients of the mesh.
//!
//! A backup reads the ranges with `MESH FOLLOW` and `MESH STAMPS` (`copying`) and stores their records as they are (`folder`,
//! `objects`). Everything else works with plain values (`value`), which `extract` takes out of a keyspace. An export (`reading`)
//! writes them (`export_writer`) as JSON (`lines`) or CBOR (`items`). A restore or import writes them to a mesh with ordinary commands
//! (`writing`). `rdb` does both for the files of Redis and Valkey, and `aof` imports their append-only files.
//!
//! A backup also has users, settings and key groups (`state`, `restore_state`). `catalog` finds the backups under a target, for `inspect`,
//! for `restore --before` and for the retention of those that nodes take (`scheduled`). `restore` also reads the
//! `log` of a continuous backup, and the `flushed` keys that nodes keep.

pub(super) mod aof;
mod assembly;
mod aws;
mod cancellation;
mod catalog;
pub(super) mod connection;
mod copying;
mod database;
mod digest;
pub(super) mod doubts;
mod export_writer;
mod extract;
pub(super) mod flushed;
mod folder;
mod format;
pub(super) mod heads;
mod import;
mod indexes;
mod input;
mod inspect;
mod items;
pub(super) mod libraries;
mod lines;
pub mod log;
mod moment;
mod objects;
mod permissions;
pub(crate) mod ranges;
pub(super) mod rdb;
mod reading;
mod restore;
mod restore_point;
mod restore_state;
pub(super) mod scalars;
pub mod scheduled;
mod source;
mod spool;
pub(super) mod staging;
mod state;
#[cfg(test)]
mod tests;
pub(super) mod value;
pub(super) mod writing;
mod written;

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use clap::builder::{PathBufValueParser, TypedValueParser};
use indicatif::{ProgressBar, ProgressStyle};
use keyval_client::ClientError;
use keyval_messages::client::Reply;
use keyval_messages::status::{Map, Status};
use keyval_os::clock::wall_ms;
use keyval_os::output::{complain, say_to};
use keyval_types::{MeshId, RangeId, time_text};
use serde::Serialize;

use self::connection::Connection;
use self::copying::{Copier, CopyObserver};
pub use self::export_writer::ExportWriter;
use self::folder::{Data, FolderError, Manifest, Sum};
pub use self::format::{ExportFormat, ExportOptions};
use self::import::ImportStopped;
pub use self::import::{ImportFile, import};
pub use self::inspect::Inspection;
use self::libraries::Libraries;
pub use self::objects::Target;
pub(super) use self::objects::temporary_folder;
use self::objects::{Objects, Place};
use self::ranges::Ranges;
pub use self::ranges::database_of;
pub use self::rdb::{RdbOptions, Server, export_rdb};
use self::reading::MeshReader;
pub use self::restore::{Arguments, run};
use self::state::MeshState;
pub use crate::transfer::losses::CacheFlag;
use crate::transfer::losses::Losses;

/// The maximum age of a staged backup that an earlier run failed to upload. A later run takes a new backup instead.
const MAX_STAGED_AGE: Duration = Duration::from_secs(3600);

/// Why a backup, restore, export or import failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The mesh is unreachable or refused a command.
    #[error(transparent)]
    Mesh(#[from] ClientError),
    /// The backup directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// A node sent a reply that cannot be decoded.
    #[error("a node sent a reply that this version of keyval does not understand: {0}")]
    BadReply(String),
    /// Every attempt at a consistent snapshot failed.
    #[error(
        "could not take a consistent snapshot of all ranges; check `keyval ctl status`. Run the command again to resume"
    )]
    NoCut,
    /// A range did not reply in time, although the mesh is reachable.
    #[error(
        "range {0} has not replied for a minute; check `keyval ctl explain range:{0}`. Run the command again to resume"
    )]
    RangeTimeout(RangeId),
    /// A cross-range transaction in this range was neither committed nor aborted in time.
    #[error("range {0} has waited a minute for the decision on a cross-range transaction; check `keyval ctl status`")]
    Undecided(RangeId),
    /// Clients write faster than the ranges can be copied.
    #[error("copying restarted too often: writes overflow the ranges' backlogs faster than they can be copied")]
    TooBusy,
    /// Every attempt to build a collection under a temporary key and rename it into place failed.
    #[error("could not write the key {key} in several attempts: {why}")]
    Staging {
        /// The key's name, quoted.
        key: String,
        /// What ended the last attempt.
        why: String,
    },
    /// The caller stopped the work.
    #[error("the backup was cancelled")]
    Cancelled,
    /// An argument, file or line is invalid.
    #[error("{0}")]
    Input(String),
    /// An import stopped part of the way through its file.
    #[error(transparent)]
    Import(#[from] ImportStopped),
    /// An import stopped part of the way through an RDB file.
    #[error(transparent)]
    RdbImport(Box<rdb::Stopped>),
    /// A restore or an import wrote all its keys, but the mesh has not kept them.
    #[error("{why}")]
    Incomplete {
        /// What was lost, and what to do.
        why: String,
        /// The counts, as `--json` prints them.
        summary: serde_json::Value,
    },
}

impl Failure {
    /// The error as `--json` prints it.
    pub fn to_json(&self) -> serde_json::Value {
        let mut json = match self {
            Self::Import(stopped) => serde_json::json!(stopped),
            Self::RdbImport(stopped) => serde_json::json!(stopped),
            Self::Incomplete { summary, .. } => summary.clone(),
            _ => serde_json::json!({}),
        };
        json["error"] = self.to_string().into();
        json
    }
}

/// The command-line parser for a backup's location.
pub fn target() -> impl TypedValueParser<Value = Target> {
    PathBufValueParser::new().try_map(Target::of)
}

/// The summary of a finished command.
#[derive(Debug, Serialize)]
struct Done {
    /// The point in time that the data reflects, in Unix milliseconds.
    cut_ms: u64,
    #[serde(flatten)]
    sum: Sum,
    /// For how long clients' writes were paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    paused_ms: Option<u64>,
    /// How many keys were skipped because they had expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    over: Option<u64>,
    /// How many keys were left as they are in the mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    existing: Option<u64>,
    /// Which of users, settings and groups were backed up or restored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    includes: Vec<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(flatten)]
    losses: Losses,
}

impl Done {
    fn print(&self, json: bool, output: &mut dyn Write) {
        self.warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}")));
        if json {
            return say_to(output, serde_json::to_string(self).expect("plain data always has an encoding"));
        }
        say_to(output, self);
    }
}

impl std::fmt::Display for Done {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, as of {}", self.sum, time(self.cut_ms))?;
        if !self.includes.is_empty() {
            write!(f, "; with {}", self.includes.join(", "))?;
        }
        self.paused_ms.map_or(Ok(()), |ms| write!(f, "; client writes were paused for {ms} ms"))
    }
}

fn time(wall_ms: u64) -> impl std::fmt::Display {
    time_text::format_time(UNIX_EPOCH + Duration::from_millis(wall_ms))
}

/// A progress line on standard error, shown only on a terminal.
struct ProgressLine(ProgressBar);

impl ProgressLine {
    fn new(ranges: usize, what: &str) -> Self {
        Self::with_template(ranges as u64, what, "{prefix} {bar:40} {pos}/{len} ranges  {msg}  {elapsed}")
    }

    fn with_template(length: u64, what: &str, template: &str) -> Self {
        let bar = if io::stderr().is_terminal() { ProgressBar::new(length) } else { ProgressBar::hidden() };
        bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
        bar.set_prefix(what.to_owned());
        Self(bar)
    }

    /// Shows a progress bar that counts bytes. The returned function takes the bytes done and the total.
    fn of_bytes(what: &'static str) -> impl Fn(u64, u64) {
        let bar = Self::with_template(0, what, "{prefix} {bar:40} {bytes}/{total_bytes}  {bytes_per_sec}  {elapsed}");
        move |at, length| {
            bar.0.set_length(length);
            bar.0.set_position(at);
        }
    }
}

impl CopyObserver for ProgressLine {
    fn copied(&self, ranges: usize, bytes: u64) {
        // The ranges of key groups are found only during the copy.
        self.0.set_length(self.0.length().unwrap_or(0).max(ranges as u64));
        self.0.set_position(ranges as u64);
        self.0.set_message(indicatif::HumanBytes(bytes).to_string());
    }

    fn notice(&self, what: &str) {
        self.0.suspend(|| complain(what));
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// `keyval ctl backup`.
pub(super) fn back_up(
    at: &str,
    password: Option<&str>,
    target: &Target,
    json: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let mut connection = Connection::new(at, password);
    let known = describe_mesh(&mut connection)?;
    let (manifest, paused) = match target {
        Target::Folder(folder) => copy(&mut connection, known, folder)?,
        Target::Objects(place) => send(&mut connection, known, place)?,
    };
    let paused_ms = paused.map(|paused| paused.as_millis() as u64);
    let state = MeshState::decode(manifest.state.as_ref())?;
    let (includes, warnings) = (state.parts(), state.warnings);
    let losses = Losses::default();
    Done {
        cut_ms: manifest.cut_ms,
        sum: manifest.sum,
        paused_ms,
        over: None,
        existing: None,
        includes,
        warnings,
        losses,
    }
    .print(json, output);
    Ok(())
}

/// A backup's manifest, and how long client writes were paused for it, if they were.
type Backup = (Manifest, Option<Duration>);

/// Copies all keys of a mesh into a folder.
fn copy(connection: &mut Connection, (mesh, ranges): (MeshId, Ranges), folder: &Path) -> Result<Backup, Failure> {
    let mut data = Data::begin(folder, mesh, ranges.sharded)?;
    let (manifest, paused) =
        capture(connection, &mut data, ranges, folder, ProgressLine::new(ranges.total, "copying"))?;
    Ok((manifest, Some(paused)))
}

/// Completes the backup that `data` has begun in `folder`. Returns its manifest, and how long client writes were paused.
fn capture(
    connection: &mut Connection,
    data: &mut Data,
    ranges: Ranges,
    folder: &Path,
    progress: impl CopyObserver,
) -> Result<(Manifest, Duration), Failure> {
    data.include(ranges.total);
    let cut = Copier::new(connection, data, progress).run()?;
    let libraries = Libraries(libraries::fetch(connection)?);
    let state = MeshState::fetch(connection)?.encode();
    Ok((data.finish(folder, cut.wall_ms, libraries, Some(state))?, cut.paused))
}

/// Like [`copy`], but stages the backup in a local directory and uploads it to an object store.
fn send(connection: &mut Connection, known: (MeshId, Ranges), place: &Place) -> Result<Backup, Failure> {
    let objects = Objects::new(place)?;
    let mode = objects.check_writable()?;
    let folder = place.folder(known.0)?;
    let made = match copy(connection, known, &folder) {
        // An earlier run completed the local copy, but not the upload.
        Err(Failure::Folder(FolderError::Exists(_))) => match Data::open(&folder) {
            Ok((_, manifest)) if wall_ms().saturating_sub(manifest.cut_ms) < MAX_STAGED_AGE.as_millis() as u64 => {
                complain(format_args!("uploading the backup taken at {}", time(manifest.cut_ms)));
                (manifest, None)
            }
            _ => {
                remove(&folder)?;
                copy(connection, known, &place.folder(known.0)?)?
            }
        },
        made => made?,
    };
    let sent = objects.send(&folder, &made.0, mode, ProgressLine::of_bytes("sending"));
    // After other failures, the staged copy is kept for the next attempt.
    if matches!(sent, Ok(()) | Err(Failure::Folder(FolderError::Exists(_)))) {
        remove(&folder)?;
    }
    sent.map(|()| made)
}

fn remove(folder: &Path) -> Result<(), FolderError> {
    std::fs::remove_dir_all(folder).map_err(|error| FolderError::Io { path: folder.to_owned(), error })
}

/// `keyval ctl export`.
pub(super) fn export(
    at: &str,
    password: Option<&str>,
    file: &Path,
    cbor: bool,
    json: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    if cbor && is_stdout(file) && io::stdout().is_terminal() {
        return Err(Failure::Input("CBOR is binary; redirect the output or name a file".into()));
    }
    let mut connection = Connection::new(at, password);
    let reader = MeshReader::open(&mut connection)?;
    let (mut outlet, line) = (ExportWriter::open(file, cbor, output)?, ProgressLine::new(reader.ranges(), "exporting"));
    for range in (0..reader.ranges() as u16).map(RangeId) {
        let (database, keyspace) = reader.read(&mut connection, range)?;
        outlet.put(database, &keyspace)?;
        line.copied(usize::from(range.0) + 1, outlet.sum.bytes);
    }
    reader.finish(&mut connection)?;
    outlet.put_libraries(&libraries::fetch(&mut connection)?)?;
    outlet.put_indexes(&indexes::fetch_for_export(&mut connection)?)?;
    let sum = outlet.finish()?;
    drop(line);
    report_export(&sum, file, json, output);
    Ok(())
}

fn is_stdout(file: &Path) -> bool {
    file == Path::new("-") || file == Path::new("/dev/stdout")
}

fn report_export(sum: &Sum, file: &Path, json: bool, output: &mut dyn Write) {
    match (json, is_stdout(file)) {
        (true, false) => say_to(output, serde_json::json!(sum)),
        (true, true) => say_to(&mut io::stderr(), serde_json::json!(sum)),
        (false, _) => complain(format_args!("exported {sum}")),
    }
}

/// Fetches the id and the ranges of the mesh.
fn describe_mesh(connection: &mut Connection) -> Result<(MeshId, Ranges), Failure> {
    let status: Status = json(connection, "STATUS")?;
    let mesh = status.mesh.as_ref().and_then(|mesh| u128::from_str_radix(mesh, 16).ok()).map(MeshId);
    let mesh =
        mesh.ok_or_else(|| Failure::Input(format!("the node at {} has not joined a mesh yet", connection.address())))?;
    ranges::check_level(&status).map_err(Failure::Input)?;
    let map: Map = json(connection, "MAP")?;
    Ok((mesh, Ranges::of(&map)))
}

/// The number of keys in all databases.
fn count_keys(connection: &mut Connection) -> Result<u64, Failure> {
    let map: Map = json(connection, "MAP")?;
    let pinned = map.databases.iter().map(|pinned| pinned.database as u64).filter(|number| *number != 0);
    let mut keys = 0;
    for database in pinned.chain([0]) {
        match connection.try_call_in(database, &["DBSIZE".into()])?.map_err(ClientError::Refused)? {
            Reply::Integer(count) => keys += count as u64,
            other => return Err(Failure::BadReply(format!("{other:?}"))),
        }
    }
    Ok(keys)
}

fn json<T: serde::de::DeserializeOwned>(connection: &mut Connection, what: &str) -> Result<T, Failure> {
    let Reply::Bulk(text) = connection.call(&["MESH", what])? else {
        return Err(Failure::BadReply(format!("MESH {what}")));
    };
    serde_json::from_slice(&text).map_err(|error| Failure::BadReply(error.to_string()))
}
