//! What `keyval restore` reads: a backup, or the PostgreSQL archive of a lost mesh.

use std::path::PathBuf;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_settings::Secret;
use keyval_storage::archive::Database;
use keyval_types::RangeId;

use super::connection::Connection;
use super::database::LostMesh;
use super::folder::{Data, Manifest, Sum};
use super::objects::Objects;
use super::{Failure, ProgressLine, Target, describe_mesh};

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
}

impl Source {
    /// Opens the data to restore. `mesh` selects a mesh in a PostgreSQL archive, and `connection` leads to the destination mesh.
    pub fn open(location: &Location, mesh: Option<&str>, connection: &mut Connection) -> Result<Self, Failure> {
        let (data, manifest) = match location {
            Location::Database(url) => {
                return LostMesh::open(&url.0, mesh, describe_mesh(connection)?.0).map(Self::Database);
            }
            _ if mesh.is_some() => return Err(Failure::Input("--mesh applies only to a postgres:// URL".into())),
            Location::Backup(Target::Folder(folder)) => Data::open(folder)?,
            Location::Backup(Target::Objects(place)) => {
                Objects::new(place)?.fetch(ProgressLine::of_bytes("fetching"))?
            }
        };
        Ok(Self::Backup(data, manifest))
    }

    pub fn ranges(&self) -> usize {
        match self {
            Self::Backup(data, _) => data.ranges(),
            Self::Database(mesh) => mesh.ranges(),
        }
    }

    /// The number of ranges that share the slots. Each later range holds a pinned database or a key group.
    pub fn sharded_ranges(&self) -> usize {
        match self {
            Self::Backup(data, _) => data.sharded_ranges(),
            Self::Database(mesh) => mesh.sharded_ranges(),
        }
    }

    /// The sources of the function libraries. An archive has none.
    pub fn libraries(&self) -> &[Bytes] {
        match self {
            Self::Backup(_, manifest) => &manifest.libraries.0,
            Self::Database(_) => &[],
        }
    }

    pub fn read(&mut self, range: RangeId) -> Result<Keyspace, Failure> {
        match self {
            Self::Backup(data, manifest) => Ok(data.read_cut(range, manifest)?),
            Self::Database(mesh) => mesh.read(range),
        }
    }

    /// Returns the Unix time of the data in milliseconds. Fails if a PostgreSQL archive lacked some data; the error then cites
    /// `restored`.
    pub fn finish(self, restored: &Sum) -> Result<u64, Failure> {
        match self {
            Self::Backup(_, manifest) => Ok(manifest.cut_ms),
            Self::Database(mesh) => mesh.finish(restored),
        }
    }
}
