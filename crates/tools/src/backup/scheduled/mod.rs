//! The backups that a node takes on a schedule, and their retention.
//!
//! The functions block, print nothing and never exit the process. Run them on a thread of their own, outside any Tokio runtime.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyval_client::{Client, ClientError};
use keyval_types::MeshId;

use super::{Failure, Target};

/// Opens a connection on which every command is allowed, for example with [`Client::over`].
pub type Connect = Arc<dyn Fn() -> Result<Client, ClientError> + Send + Sync>;

/// Stops a job from another thread. The job then fails with [`Failure::Cancelled`].
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Asks the job to stop, without waiting for it.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether the job has been asked to stop.
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// What [`take`] and [`prune`] work on.
#[derive(Clone)]
pub struct Job {
    /// The directory or S3 prefix under which the backups are kept. See [`Target::of`].
    pub target: Target,
    /// The mesh whose backups these are.
    pub mesh: MeshId,
    /// A local directory of this node, in which a backup for S3 is assembled. It is created if it is missing.
    pub staging: PathBuf,
    /// Connects to the mesh.
    pub connect: Connect,
    /// Stops the job.
    pub cancellation: Cancellation,
}

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The backup's name under the target.
    pub name: String,
    /// The path or URL to give to `keyval restore`.
    pub location: String,
    /// The point in time that the data reflects, in Unix milliseconds.
    pub cut_ms: u64,
    /// The number of keys.
    pub keys: u64,
    /// The size of the stored data.
    pub bytes: u64,
    /// For how long client writes were paused. `None` if an earlier attempt or another node completed this backup.
    pub paused_ms: Option<u64>,
    /// What the backup lacks, such as the users. The caller should log these.
    pub warnings: Vec<String>,
}

/// Takes and verifies the backup that is due at `scheduled_ms` (Unix milliseconds). If the target already has it, that one is the
/// outcome, so a new commander can simply call this again.
///
/// # Errors
/// When the mesh or the target is unavailable, the target is full, or the job is cancelled.
pub fn take(job: &Job, scheduled_ms: u64) -> Result<Outcome, Failure> {
    todo!()
}

/// Deletes this mesh's scheduled backups except for the newest `keep` (at least one), and the remains of interrupted attempts.
/// Returns the names of the deleted backups.
///
/// # Errors
/// When the target cannot be listed or changed, or the job is cancelled.
pub fn prune(job: &Job, keep: usize) -> Result<Vec<String>, Failure> {
    todo!()
}
