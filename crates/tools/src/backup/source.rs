//! What `keyval restore` reads: a backup, the log of a continuous one, the PostgreSQL archive of a lost mesh, or flushed keys.

use std::path::PathBuf;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_settings::Secret;
use keyval_storage::archive::Database;
use keyval_types::{MeshId, RangeId};

use super::catalog;
use super::connection::Connection;
use super::database::LostMesh;
use super::flushed::Flushed;
use super::folder::{Data, FolderError, Manifest, Sum};
use super::log::Replay;
use super::objects::Objects;
use super::state::MeshState;
use super::{Failure, ProgressLine, Target, describe_mesh, extract};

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
    /// The warnings, and what is known to be missing. The latter cites what was `restored`.
    pub fn take_findings(&mut self, restored: &Sum) -> (Vec<String>, Option<String>) {
        match self {
            Self::Backup(..) => (Vec::new(), None),
            Self::Database(mesh) => (Vec::new(), mesh.shortfall(restored)),
            Self::Log(replay) => (std::mem::take(&mut replay.warnings), None),
            Self::Flushed(flushed) => {
                let explain = |lack| format!("restored {} keys, but {lack}; a backup may have them", restored.keys);
                (std::mem::take(&mut flushed.warnings), flushed.shortfall.take().map(explain))
            }
        }
    }

    /// Opens one backup, or a PostgreSQL archive, of which `mesh` selects the mesh. `connection`
    /// leads to the destination mesh.
    pub fn open(location: &Location, mesh: Option<&str>, connection: &mut Connection) -> Result<Self, Failure> {
        match location {
            Location::Database(url) => LostMesh::open(&url.0, mesh, describe_mesh(connection)?.0).map(Self::Database),
            Location::Backup(target) => match open_backup(target)? {
                (data, manifest) if manifest.mesh().to_string().starts_with(mesh.unwrap_or("")) => {
                    Ok(Self::Backup(data, manifest))
                }
                (_, manifest) => Err(Failure::Input(format!("{target} is a backup of mesh {}", manifest.mesh()))),
            },
        }
    }

    /// The users, settings and key groups.
    pub fn state(&self) -> Result<MeshState, Failure> {
        match self {
            Self::Backup(_, manifest) => MeshState::decode(manifest.state.as_ref()),
            Self::Log(replay) => MeshState::decode(replay.state.as_ref()),
            Self::Flushed(flushed) => Ok(flushed.state()),
            Self::Database(_) => {
                Ok(MeshState { warnings: vec!["an archive has only keys".into()], ..MeshState::default() })
            }
        }
    }

    /// The mesh of which this is a backup or a log.
    pub fn mesh(&self) -> Option<MeshId> {
        match self {
            Self::Backup(_, manifest) => Some(manifest.mesh()),
            Self::Log(replay) => Some(replay.mesh),
            Self::Database(_) | Self::Flushed(_) => None,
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
        let keyspace = match self {
            Self::Backup(data, manifest) => data.read_cut(range, manifest)?,
            Self::Database(mesh) => mesh.read(range)?,
            Self::Log(replay) => replay.read(range)?,
            Self::Flushed(flushed) => flushed.layers[layer].read(range)?,
        };
        extract::check_types(&keyspace)?;
        Ok(keyspace)
    }

    /// The number of keys in a range that is not restored. Damage there does not matter.
    pub fn count_keys(&mut self, range: RangeId) -> u64 {
        let keyspace = match self {
            Self::Database(mesh) => mesh.peek(range),
            _ => self.read(0, range),
        };
        keyspace.map_or(0, |keyspace| keyspace.len() as u64)
    }

    /// The Unix time of the data in milliseconds.
    pub fn time_ms(&self) -> u64 {
        match self {
            Self::Backup(_, manifest) => manifest.cut_ms,
            Self::Database(mesh) => mesh.last_write_ms(),
            Self::Log(replay) => replay.cut_ms,
            Self::Flushed(flushed) => flushed.newest_ms,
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
