//! What `keyval restore` reads: a backup, the log of a continuous one, the PostgreSQL archive of a lost mesh, or flushed keys.

use std::path::PathBuf;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_os::output::complain;
use keyval_settings::Secret;
use keyval_storage::archive::Database;
use keyval_types::RangeId;

use super::cancellation::Cancellation;
use super::catalog::{self, Entry};
use super::connection::Connection;
use super::database::LostMesh;
use super::flushed::Flushed;
use super::folder::{Data, FolderError, Manifest, Sum};
use super::log::{Replay, Store, restorable_spans};
use super::objects::Objects;
use super::state::MeshState;
use super::{Failure, ProgressLine, Target, describe_mesh, time};

/// Where `keyval restore` reads from, as given on the command line.
#[derive(Clone, Debug)]
pub enum Location {
    Backup(Target),
    Database(Secret),
}

impl Location {
    /// Parses the command-line argument. A database URL is validated later, because a usage error would print it with its
    /// password.
    pub fn of(path: PathBuf) -> Result<Self, String> {
        match path.to_str().filter(|text| Database::is_url(text)) {
            Some(url) => Ok(Self::Database(Secret(url.into()))),
            None => Target::of(path).map(Self::Backup),
        }
    }
}

pub enum Source {
    Backup(Data, Manifest),
    Database(LostMesh),
    Log(Box<Replay>),
    Flushed(Flushed),
}

impl Source {
    /// Opens the log of a continuous backup at a time, or with None at its end.
    pub fn replay(
        location: &Location,
        mesh: Option<&str>,
        time_ms: Option<u64>,
        accepts_gaps: bool,
    ) -> Result<Self, Failure> {
        let Location::Backup(target) = location else {
            return Err(Failure::Input("--to does not apply to an archive, which has only the latest data".into()));
        };
        let mut meshes = Store::meshes(target)?;
        meshes.retain(|id| id.to_string().starts_with(mesh.unwrap_or("")));
        let why = match meshes[..] {
            [mesh] => {
                return Ok(Self::Log(Box::new(Replay::open(
                    target,
                    mesh,
                    &catalog::list(target)?,
                    time_ms,
                    accepts_gaps,
                )?)));
            }
            [] => "there is no such log; backup.continuous writes one, and --before restores a backup",
            _ => "there are logs of several meshes; see `keyval ctl backup list`, and choose one with --mesh ID",
        };
        Err(Failure::Input(format!("{target}: {why}")))
    }

    /// The warnings, and what is known to be missing.
    pub fn take_findings(&mut self) -> (Vec<String>, Option<String>) {
        match self {
            Self::Backup(..) | Self::Database(_) => (Vec::new(), None),
            Self::Log(replay) => (std::mem::take(&mut replay.warnings), None),
            Self::Flushed(flushed) => (std::mem::take(&mut flushed.warnings), flushed.shortfall.take()),
        }
    }

    /// How many states of each range there are, the newest first. Only repeated flushes leave several.
    pub fn layers(&self) -> usize {
        if let Self::Flushed(flushed) = self { flushed.layers.len() } else { 1 }
    }

    /// Opens the data to restore. `before_ms` selects one of several backups, and `mesh` the mesh of those or of a PostgreSQL
    /// archive. `connection` leads to the destination mesh.
    pub fn open(
        location: &Location,
        mesh: Option<&str>,
        before_ms: Option<u64>,
        connection: &mut Connection,
    ) -> Result<Self, Failure> {
        let (data, manifest) = match (location, before_ms) {
            (Location::Database(_), Some(_)) => {
                return Err(Failure::Input(
                    "--before does not apply to an archive, which has only the latest data".into(),
                ));
            }
            (Location::Database(url), None) => {
                return LostMesh::open(&url.0, mesh, describe_mesh(connection)?.0).map(Self::Database);
            }
            (Location::Backup(target), Some(before_ms)) => open_backup(&choose(target, before_ms, mesh)?)?,
            _ if mesh.is_some() => {
                return Err(Failure::Input(
                    "--mesh applies only to a postgres:// URL, or with --before or --to".into(),
                ));
            }
            (Location::Backup(target), None) => open_backup(target)?,
        };
        Ok(Self::Backup(data, manifest))
    }

    /// The users, settings and key groups.
    pub fn state(&self) -> Result<MeshState, Failure> {
        match self {
            Self::Backup(_, manifest) => MeshState::decode(manifest.state.as_ref()),
            Self::Log(replay) => MeshState::decode(replay.state.as_ref()),
            Self::Flushed(_) => Ok(MeshState::default()),
            Self::Database(_) => {
                Ok(MeshState { warnings: vec!["an archive has only keys".into()], ..MeshState::default() })
            }
        }
    }

    pub fn ranges(&self) -> usize {
        match self {
            Self::Backup(data, _) => data.ranges(),
            Self::Database(mesh) => mesh.ranges(),
            Self::Log(replay) => replay.ranges(),
            Self::Flushed(flushed) => flushed.layers.iter().map(Data::ranges).max().unwrap_or(0),
        }
    }

    /// The number of ranges that share the slots. Each later range holds a pinned database or a key group.
    pub fn sharded_ranges(&self) -> usize {
        match self {
            Self::Backup(data, _) => data.sharded_ranges(),
            Self::Database(mesh) => mesh.sharded_ranges(),
            Self::Log(replay) => replay.sharded,
            Self::Flushed(flushed) => flushed.layers.first().map_or(0, Data::sharded_ranges),
        }
    }

    /// The sources of the function libraries. An archive has none.
    pub fn libraries(&self) -> &[Bytes] {
        match self {
            Self::Backup(_, manifest) => &manifest.libraries.0,
            Self::Log(replay) => &replay.libraries.0,
            Self::Database(_) | Self::Flushed(_) => &[],
        }
    }

    pub fn read(&mut self, layer: usize, range: RangeId) -> Result<Keyspace, Failure> {
        match self {
            Self::Backup(data, manifest) => Ok(data.read_cut(range, manifest)?),
            Self::Database(mesh) => mesh.read(range),
            Self::Log(replay) => replay.read(range),
            Self::Flushed(flushed) if usize::from(range.0) >= flushed.layers[layer].ranges() => Ok(Keyspace::new()),
            Self::Flushed(flushed) => Ok(flushed.layers[layer].read(range)?),
        }
    }

    /// Returns the Unix time of the data in milliseconds. Fails if a PostgreSQL archive lacked some data; the error then cites
    /// `restored`.
    pub fn finish(self, restored: &Sum) -> Result<u64, Failure> {
        match self {
            Self::Backup(_, manifest) => Ok(manifest.cut_ms),
            Self::Database(mesh) => mesh.finish(restored),
            Self::Log(replay) => Ok(replay.cut_ms),
            Self::Flushed(flushed) => Ok(flushed.newest_ms),
        }
    }
}

/// Opens one complete backup, and verifies the checksums of its records.
pub fn open_backup(target: &Target) -> Result<(Data, Manifest), Failure> {
    match target {
        Target::Folder(folder) => Data::open(folder).map_err(|error| match error {
            FolderError::Io { .. } if catalog::in_folder(folder).is_ok_and(|found| !found.is_empty()) => Failure::Input(format!(
                "{target} is a directory of backups; name one of them, or use --before TIME (--before now for the newest)"
            )),
            error => error.into(),
        }),
        Target::Objects(place) => Objects::new(place)?.fetch(ProgressLine::of_bytes("fetching")),
    }
}

/// Finds the backup for `--before`, and tells the operator which it is.
fn choose(target: &Target, before_ms: u64, mesh: Option<&str>) -> Result<Target, Failure> {
    let entries = catalog::list(target)?;
    for entry in &entries {
        if let Some(why) = entry.condition.damage() {
            complain(format_args!("warning: skipping {}: {why}", entry.location));
        }
    }
    let chosen =
        catalog::newest_before(&entries, before_ms, mesh).map_err(|why| Failure::Input(format!("{target}: {why}")))?;
    complain(format_args!("restoring {}, the newest backup from before {}", chosen.location, time(before_ms)));
    if let Some(warning) = chosen.condition.complete().and_then(|it| it.holds.as_ref()?.shortfall()) {
        complain(format_args!("warning: {warning}"));
    }
    if let Some(later_ms) = chosen.condition.complete().and_then(|it| later_in_log(target, &entries, it, before_ms)) {
        complain(format_args!("warning: the log has later writes, up to {}; --to restores those too", time(later_ms)));
    }
    Ok(chosen.location.clone())
}

/// The last time up to `before_ms` that the continuous backup can restore, if that is after the backup.
fn later_in_log(target: &Target, entries: &[Entry], backup: &Manifest, before_ms: u64) -> Option<u64> {
    let store = Store::open(target, backup.mesh(), &Cancellation::default()).ok()?;
    let spans = restorable_spans(&store, backup.mesh(), entries).ok()?;
    let last = spans.iter().rfind(|span| span.from_ms <= before_ms)?;
    Some(last.to_ms.min(before_ms)).filter(|later_ms| *later_ms > backup.cut_ms)
}
