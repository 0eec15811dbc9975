//! `keyval ctl export --rdb`. It reads the mesh like any export (`reading`).

use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;

use clap::ValueEnum;
use keyval_engine::keyspace::Keyspace;
use keyval_os::clock::wall_ms;
use keyval_os::files;
use keyval_os::output::complain;
use keyval_rdb_file::{Format, Key, WriteError, Writer};
use keyval_types::RangeId;

use crate::backup::connection::Connection;
use crate::backup::copying::CopyObserver;
use crate::backup::folder::Sum;
use crate::backup::reading::MeshReader;
use crate::backup::scalars::Blob;
use crate::backup::{Failure, ProgressLine, extract, indexes, is_stdout, libraries, report_export};

/// The server that an RDB file is for.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Server {
    /// Redis 7.4 or later.
    Redis,
    /// Valkey 9.0 or later.
    Valkey,
}

#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Mesh(#[from] Failure),
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A key cannot be represented in the chosen RDB version.
    #[error("{0}")]
    Key(String),
}

/// Exports all keys and function libraries, and prints a summary.
pub fn export_rdb(
    at: &str,
    password: Option<&str>,
    file: &Path,
    server: Option<Server>,
    json: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    if is_stdout(file) && io::stdout().is_terminal() {
        return Err(Failure::Input("an RDB file is binary; redirect the output or name a file".into()));
    }
    let format = match server {
        None => Format::Portable,
        Some(Server::Redis) => Format::Redis,
        Some(Server::Valkey) => Format::Valkey,
    };
    let write = |output: &mut dyn Write| write_mesh(&mut Connection::new(at, password), format, output);
    let written = if is_stdout(file) { write(output) } else { replace_file(file, write) };
    let sum = written.map_err(|error| match error {
        ExportError::Mesh(failure) => failure,
        error => Failure::Input(format!("{}: {error}", file.display())),
    })?;
    report_export(&sum, file, json, output);
    Ok(())
}

/// Writes a temporary file, and renames it when it is complete. A device or a pipe is written directly.
fn replace_file(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> Result<Sum, ExportError>,
) -> Result<Sum, ExportError> {
    if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return write(&mut File::options().write(true).open(path)?);
    }
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let folder = path.parent().unwrap_or(&path);
    let mut temporary = tempfile::Builder::new().prefix("keyval-export-").suffix(".partial").tempfile_in(folder)?;
    let sum = write(temporary.as_file_mut())?;
    temporary.as_file().sync_all()?;
    temporary.persist(&path).map_err(io::Error::from)?;
    files::sync_name(&path)?;
    Ok(sum)
}

fn write_mesh(connection: &mut Connection, format: Format, output: &mut dyn Write) -> Result<Sum, ExportError> {
    let reader = MeshReader::open(connection)?;
    let (mut writer, mut sum) = (Writer::new(BufWriter::new(output), format)?, Sum::default());
    libraries::fetch(connection)?.iter().try_for_each(|source| writer.library(source))?;
    if !indexes::fetch(connection)?.is_ok_and(|indexes| indexes.is_empty()) {
        complain("warning: an RDB file holds no search index; create them again where you load it");
    }
    let line = ProgressLine::new(reader.ranges(), "exporting");
    for range in (0..reader.ranges() as u16).map(RangeId) {
        let (database, keyspace) = reader.read(connection, range)?;
        write_range(&keyspace, database.number() as u64, &mut writer, &mut sum)?;
        line.copied(usize::from(range.0) + 1, sum.bytes);
    }
    reader.finish(connection)?;
    drop(line);
    if let count @ 1.. = writer.approximated_consumers {
        complain(format_args!(
            "{count} details of streams are lost: the inactive times of stream consumers, which --for redis and --for valkey keep, or \
             released entries and idempotent producers, which only --for redis keeps"
        ));
    }
    writer.finish()?;
    Ok(sum)
}

fn write_range(
    keyspace: &Keyspace,
    database: u64,
    writer: &mut Writer<impl Write>,
    sum: &mut Sum,
) -> Result<(), ExportError> {
    let now = wall_ms();
    extract::check_types(keyspace)?;
    for key in extract::keys(keyspace).filter_map(|key| key.without_expired(now)) {
        sum.add(&key);
        let header = Key { database, name: key.name.clone(), expires_ms: key.expires_ms };
        writer.key(&header, key.value).map_err(|error| explain(error, header))?;
    }
    Ok(())
}

fn explain(error: WriteError, key: Key) -> ExportError {
    let advice = match error {
        WriteError::Io(error) => return error.into(),
        WriteError::NotPortable(_) => "choose --for redis (7.4 or later) or --for valkey (9.0 or later)",
        WriteError::LateFieldExpiry => "change the expiry, or choose --for valkey",
        WriteError::OnlyRedis(_) => "choose --for redis, or export without --rdb",
        WriteError::OnlyValkey(_) => "choose --for valkey, or export without --rdb",
    };
    ExportError::Key(format!(
        "cannot export the key {} of database {}: {error}; {advice}",
        Blob(key.name),
        key.database
    ))
}
