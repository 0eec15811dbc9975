//! Why a migration, or one attempt at it, ends.

use std::fmt::Display;
use std::io;

use bytes::Bytes;
use keyval_client::ClientError;

use crate::backup::rdb::databases::DatabaseError;
use crate::backup::scalars::Blob;
use crate::backup::{Failure, temporary_folder};
use crate::transfer::cut_over::CutOverError;
use crate::transfer::losses::Losses;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Input(String),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The source cannot be used at the moment.
    #[error("the source is unavailable: {0}")]
    Unavailable(String),
    /// The source refused a command, or sent something that the migration cannot process.
    #[error("the source: {0}")]
    Source(String),
    #[error("the source forbids replication ({0})")]
    NoReplication(String),
    /// The replication stream cannot be continued, so the copy must start again.
    #[error("{0}")]
    Restart(String),
    #[error("the mesh: {0}")]
    Mesh(#[from] Failure),
    #[error("cannot migrate the key {key} of database {database}: {why}")]
    Key { database: u64, key: Blob, why: String },
    #[error("cannot buffer the source's data in {} (set TMPDIR): {}", temporary_folder().display(), .0)]
    Spool(#[from] io::Error),
    #[error("the cut-over failed: {0}")]
    CutOver(String),
    #[error("{}", .0.explain("run again with --replace"))]
    Incomplete(Losses),
    #[error(
        "{0} keys differ between the source and the mesh, and --verify lists them. A copy without replication misses \
         the source's writes, so stop all its writers and run again with --replace"
    )]
    Differs(u64),
}

impl CutOverError for Error {
    fn cut_over(why: String) -> Self {
        Self::CutOver(why)
    }

    fn incomplete(losses: Losses) -> Self {
        Self::Incomplete(losses)
    }

    fn is_cut_over(&self) -> bool {
        matches!(self, Self::CutOver(_))
    }

    fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

impl Error {
    pub fn key(database: u64, key: &Bytes, why: impl Display) -> Self {
        Self::Key { database, key: Blob(key.clone()), why: why.to_string() }
    }

    pub fn mesh(error: ClientError) -> Self {
        Self::Mesh(error.into())
    }

    /// Converts an error of a connection to the source. The text of a [`ClientError`] speaks of keyval nodes, so it is not used.
    pub fn source(error: ClientError) -> Self {
        match error {
            ClientError::Io { at, error } => Self::Unavailable(format!("{at}: {error}")),
            ClientError::Stranger { at, why } => Self::Source(format!("{at} is not a Redis or Valkey server: {why}")),
            ClientError::Refused(why) => Self::refusal(&why),
        }
    }

    /// Classifies an error reply of the source as temporary or permanent.
    pub fn refusal(why: &str) -> Self {
        let temporary = ["LOADING", "BUSY", "CLUSTERDOWN", "TRYAGAIN", "MASTERDOWN", "NOMASTERLINK", "MOVED", "ASK"];
        match why.split(' ').next().unwrap_or_default() {
            code if temporary.contains(&code) => Self::Unavailable(why.to_owned()),
            "NOAUTH" => Self::Source("a password is required; set KEYVAL_FROM_PASSWORD".into()),
            _ => Self::Source(why.to_owned()),
        }
    }
}
