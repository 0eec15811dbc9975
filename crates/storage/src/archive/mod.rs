//! The archive: what a node holds, kept where it outlives the process. Slower than memory, and more reliable.
//!
//! One trait, small enough to be read in a minute, and one file a back end. All of them pass the same tests (`tests`).
//!
//! Not here: what is archived and when (`machines::chain`), and who waits for it (`actors::archivist`).

mod embedded;
mod latest;
mod memory;
mod piece;
#[cfg(not(fuzzing))]
mod postgres;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::SystemTime;

pub use embedded::Embedded;
pub use memory::Memory;
#[cfg(not(fuzzing))]
pub use postgres::{Database, Postgres, StoredMesh, with_synchronous_commit};

use keyval_messages::archive::{Archived, Record};
use keyval_messages::chain::Change;
use keyval_types::{Epoch, FeatureLevel, MeshId, RangeId, Stamp};

/// Where copies are kept. Safe to be asked from several threads; one of them writes.
pub trait Archive: Debug + Send + Sync {
    /// Makes these stable, all or none of them, in their order.
    ///
    /// # Errors
    /// When a record's epoch is below the fence of its range ([`ArchiveError::Fenced`]), when it changes a copy that is lost
    /// ([`ArchiveError::Damaged`]), or the back end does not take them now.
    fn append(&self, records: &[Record]) -> Result<(), ArchiveError>;

    /// What is held, without reading it.
    ///
    /// # Errors
    /// When the back end cannot be read.
    fn ranges(&self) -> Result<BTreeMap<RangeId, Archived>, ArchiveError>;

    /// Reads a copy: in bounded pieces, the changes that make it out of nothing.
    ///
    /// # Errors
    /// When it is not held, damaged, or cannot be read. What was handed out until then is worth nothing.
    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<Archived, ArchiveError>;

    /// From now on nothing of the range is taken from an epoch below this one.
    ///
    /// # Errors
    /// When the back end does not take it now.
    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError>;

    /// Does a bounded piece of what saves space; while clients are busy, only what cannot wait until they rest. Says whether there is
    /// more of that to do.
    ///
    /// # Errors
    /// When the back end fails; nothing that is held is lost by it.
    fn compact(&self, busy: bool) -> Result<bool, ArchiveError>;

    /// Estimates the most that the next [`Archive::compact`] will rewrite. A step cannot stop in the middle of a large value.
    fn compaction_step_bytes(&self, _busy: bool) -> usize {
        0
    }

    /// Reports the size of the archived data in memory, from which [`Archive::compact`] can tell how much space is wasted.
    fn set_live_bytes(&self, _bytes: u64) {}

    /// Reads everything, and names the ranges whose records are damaged or missing.
    ///
    /// # Errors
    /// When the back end cannot be read at all.
    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError>;

    /// What is kept from now on is of this mesh.
    fn join(&self, _mesh: MeshId) {}

    /// Reads the newest whole copy that any node of the mesh has kept, where they share one place, if it ends with a later write than this.
    ///
    /// # Errors
    /// As [`Archive::read`]; where the place is this node's alone there is none.
    fn read_any(
        &self,
        range: RangeId,
        _after: Option<Stamp>,
        _each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<Archived, ArchiveError> {
        Err(ArchiveError::Missing(range))
    }

    /// Reports the feature level that the mesh has committed. Must not block.
    #[doc(hidden)]
    fn set_feature_level(&self, _level: FeatureLevel) {}

    /// The ranges whose copy is no longer what this process last wrote, as after the failover of a database.
    #[doc(hidden)]
    fn stale_ranges(&self) -> Result<Vec<RangeId>, ArchiveError> {
        Ok(Vec::new())
    }

    /// The other meshes that have keys in a shared archive, each with the time of its last write.
    #[doc(hidden)]
    fn other_meshes(&self) -> Result<Vec<(MeshId, SystemTime)>, ArchiveError> {
        Ok(Vec::new())
    }

    /// Nothing more is read for a while.
    fn rest(&self) {}

    /// How much there is, as far as that is known without looking for it.
    fn volume(&self) -> Volume {
        Volume::default()
    }
}

/// How much an archive takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Bytes that it takes where it is, with what is free in it.
    pub stored: u64,
    /// Bytes of changes that [`Archive::compact`] has still to fold into their copies.
    pub unfolded: u64,
}

/// Why an archive did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// A holder that the mesh has gone on without wanted to write late.
    #[error("ArchiveFenced: range {range} is fenced at epoch {fence}, but this write is from epoch {epoch}")]
    Fenced {
        /// Which range.
        range: RangeId,
        /// What is still taken.
        fence: Epoch,
        /// What came.
        epoch: Epoch,
    },
    /// The copy is not there.
    #[error("range {0} is not in the archive")]
    Missing(RangeId),
    /// What was written is not what is read.
    #[error("ArchiveCopyDamaged: the archive's copy of range {range} is damaged: {what}")]
    Damaged {
        /// Which range.
        range: RangeId,
        /// What is wrong.
        what: String,
    },
    /// Two processes never write to one archive.
    #[error(
        "ArchiveInUse: the archive at {place} is in use by another keyval process; give each node its own node.data_dir"
    )]
    InUse {
        /// Where it is.
        place: String,
    },
    /// Another version of keyval wrote it.
    #[error(
        "ArchiveOtherFormat: the archive at {place} has format {found}, but this version of keyval uses format {known}; start the version that wrote it"
    )]
    OtherFormat {
        /// Where it is.
        place: String,
        /// Its form.
        found: u64,
        /// Ours.
        known: u64,
    },
    /// None of it can be read.
    #[error(
        "ArchiveDamaged: the archive at {place} is damaged: {what}; nothing was changed. Move it away to start a new one"
    )]
    Ruined {
        /// Where it is.
        place: String,
        /// What is wrong.
        what: String,
    },
    /// It works again when somebody has made room, or the device or the other side is back.
    #[error("ArchiveUnavailable: the archive at {place} is unavailable: {cause}")]
    Unavailable {
        /// Where it is.
        place: String,
        /// Why.
        cause: String,
    },
}
