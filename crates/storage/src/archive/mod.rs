//! The archive: a durable copy of each range that a node holds in memory.
//!
//! [`Archive`] has three backends: [`Embedded`], [`Postgres`] and [`Memory`]. All of them pass the same tests (`tests`).
//!
//! `keyval_store::chain` decides what is archived and when. The node's archive actors make the calls.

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

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::Change;
use keyval_types::{Epoch, FeatureLevel, MeshId, RangeId, Stamp};

pub use embedded::Embedded;
pub use memory::Memory;
#[cfg(not(fuzzing))]
pub use postgres::{Database, Postgres, StoredMesh};

/// Durable storage for copies of ranges. Several threads may read concurrently, but only one writes.
pub trait Archive: Debug + Send + Sync {
    /// Applies the records in order, atomically and durably.
    ///
    /// # Errors
    /// When a record's epoch is below the lowest that its range accepts ([`ArchiveError::Fenced`]), a record changes a damaged
    /// copy ([`ArchiveError::Damaged`]), or the backend is unavailable.
    fn append(&self, records: &[Record]) -> Result<(), ArchiveError>;

    /// Lists the stored copies without reading their keys.
    ///
    /// # Errors
    /// When the backend cannot be read.
    fn ranges(&self) -> Result<BTreeMap<RangeId, ArchivedCopy>, ArchiveError>;

    /// Reads a copy, passing `each` bounded batches of the changes that rebuild the range from empty.
    ///
    /// # Errors
    /// When the copy is missing, damaged or unreadable. The caller must then discard the batches it has received.
    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<ArchivedCopy, ArchiveError>;

    /// Refuses all further records of the range whose epoch is below `epoch`.
    ///
    /// # Errors
    /// When the backend is unavailable.
    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError>;

    /// Runs one bounded compaction step, and returns whether more remain. If clients are `busy`, only work that cannot be
    /// postponed is done.
    ///
    /// # Errors
    /// When the backend fails. No stored data is lost.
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
    /// When the backend cannot be read at all.
    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError>;

    /// Sets the mesh that subsequent writes belong to.
    fn join(&self, _mesh: MeshId) {}

    /// In a shared archive, reads the newest complete copy that any node of the mesh has stored, if its last write is later than
    /// `after`.
    ///
    /// # Errors
    /// As [`Archive::read`]. An archive that is not shared always returns [`ArchiveError::Missing`].
    fn read_any(
        &self,
        range: RangeId,
        _after: Option<Stamp>,
        _each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<ArchivedCopy, ArchiveError> {
        Err(ArchiveError::Missing(range))
    }

    /// Reports the feature level that the mesh has committed. Must not block.
    fn set_feature_level(&self, _level: FeatureLevel) {}

    /// The ranges whose copy is no longer what this process last wrote, as after the failover of a database.
    fn stale_ranges(&self) -> Result<Vec<RangeId>, ArchiveError> {
        Ok(Vec::new())
    }

    /// The other meshes that have keys in a shared archive, each with the time of its last write.
    fn other_meshes(&self) -> Result<Vec<(MeshId, SystemTime)>, ArchiveError> {
        Ok(Vec::new())
    }

    /// Hints that no reads will follow for a while, so the backend can close its read connections.
    fn rest(&self) {}

    /// The size of the archive, as far as it is known without a scan.
    fn volume(&self) -> ArchiveSize {
        ArchiveSize::default()
    }
}

/// The space that an archive uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveSize {
    /// Bytes of storage in use, including free space inside the files.
    pub stored: u64,
    /// Bytes of logged changes that [`Archive::compact`] has not compacted yet.
    pub unfolded: u64,
}

/// Why an archive operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// A replica tried to write with an outdated epoch.
    #[error("ArchiveFenced: range {range} is fenced at epoch {fence}, but this write is from epoch {epoch}")]
    Fenced {
        /// The range that was written.
        range: RangeId,
        /// The lowest epoch that is still accepted.
        fence: Epoch,
        /// The epoch of the refused write.
        epoch: Epoch,
    },
    /// The archive has no copy of the range.
    #[error("range {0} is not in the archive")]
    Missing(RangeId),
    /// The copy of one range is corrupt.
    #[error("ArchiveCopyDamaged: the archive's copy of range {range} is damaged: {what}")]
    Damaged {
        /// The affected range.
        range: RangeId,
        /// A description of the corruption, for the error message.
        what: String,
    },
    /// Another process has the archive open.
    #[error(
        "ArchiveInUse: the archive at {place} is in use by another keyval process; give each node its own node.data_dir"
    )]
    InUse {
        /// The archive's directory or database.
        place: String,
    },
    /// Another version of keyval wrote the archive, in a format that this one cannot use.
    #[error(
        "ArchiveOtherFormat: the archive at {place} has format {found}, but this version of keyval uses format {known}; start the version that wrote it"
    )]
    OtherFormat {
        /// The archive's directory or database.
        place: String,
        /// The archive's format.
        found: u64,
        /// The newest format that this version supports.
        known: u64,
    },
    /// The whole archive is corrupt.
    #[error(
        "ArchiveDamaged: the archive at {place} is damaged: {what}; nothing was changed. Move it away to start a new one"
    )]
    Ruined {
        /// The archive's directory or database.
        place: String,
        /// A description of the corruption, for the error message.
        what: String,
    },
    /// A temporary failure, such as a full disk, a failing device or an unreachable database.
    #[error("ArchiveUnavailable: the archive at {place} is unavailable: {cause}")]
    Unavailable {
        /// The archive's directory or database.
        place: String,
        /// The underlying error, with advice if there is any.
        cause: String,
    },
}
