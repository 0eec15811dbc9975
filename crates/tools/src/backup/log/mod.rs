//! The continuous backup: a log of all writes beside the scheduled backups, from which any second can be restored.
//!
//! The `follower` reads the shards' logs with `MESH LOG`, and marks a *cut* once a second: a point at which the log has
//! every range as of one instant. The log is a chain of `segment`s in a `store`. Each names its predecessor and how much of
//! that counts, so a node that goes on writing after another has taken over only makes a branch.
//!
//! A range whose writes the follower has missed is copied into the log again, and no cut is complete until that is done.
//! The first segment copies all ranges in this way, so a log needs no backup. A `replay` starts from one if it can, because
//! that is shorter, and lets retention delete the segments before it. A `survey` finds the cuts around a
//! time, and any damage that may hide some.

mod follower;
mod inspection;
mod output;
mod replay;
mod segment;
mod spool;
mod store;
mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use keyval_types::{MeshId, RangeId};

pub(super) use self::inspection::{has_expired, restorable_spans, verify};
pub(super) use self::replay::Replay;
pub(super) use self::segment::Span;
pub(super) use self::store::{LOG_PREFIX, Store};
pub(super) use self::survey::{Point, Survey};
use super::cancellation::Cancellation;
use super::connection::Connect;
use super::{Failure, Target};

/// A longer time without a complete cut is a gap.
pub(super) const MAX_CUT_INTERVAL_MS: u64 = 5_000;

/// Returns the ranges whose keys are left out, in ascending order.
pub type SkippedRanges = Arc<dyn Fn() -> Vec<RangeId> + Send + Sync>;

/// What [`follow`] works on.
pub struct Job {
    /// The directory or S3 prefix of the scheduled backups.
    pub target: Target,
    /// The mesh that is followed.
    pub mesh: MeshId,
    /// Connects to the mesh.
    pub connect: Connect,
    /// The answer may change while the job runs.
    pub skipped: SkippedRanges,
    /// Whether the process is about to exit. Each cut then ends its segment.
    pub is_stopping: Box<dyn Fn() -> bool + Send>,
    /// Receives the time of the last complete cut that is stored.
    pub as_of_ms: Arc<AtomicU64>,
    /// Is told the Unix times of the complete cuts before and after each gap, once both are stored.
    pub on_gap: Box<dyn Fn(u64, u64) + Send>,
    /// Ends the job once its current segment is stored.
    pub finish: Cancellation,
    /// Stops the job at once.
    pub cancellation: Cancellation,
}

/// Continues the target's log until that fails or is cancelled. It blocks, like the functions of [`super::scheduled`].
pub fn follow(job: &Job) -> Failure {
    let Err(failure) = follower::run(job);
    failure
}
