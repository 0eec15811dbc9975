//! The backups that a node takes on a schedule, and their retention.
//!
//! The functions block, print nothing and never exit the process. Run them on a thread of their own, outside any Tokio runtime.
//!
//! Each attempt writes to files of its own, and one atomic step makes it the backup: a rename in a directory (`attempt`), or the creation
//! of the manifest in S3. So two nodes that take the same backup after a failover cannot mix their data. A failed attempt removes its
//! files, and the next one removes those of a node that died.

mod attempt;
mod holds;
pub(super) mod name;
mod retention;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use keyval_types::MeshId;

use self::attempt::Attempt;
pub(super) use self::holds::{Hold, Holds};
pub use self::retention::Retention;
pub(super) use self::retention::{MAX_CLOCK_SKEW_MS, held};
pub use super::cancellation::Cancellation;
use super::catalog::{self, Condition, Entry};
pub use super::connection::Connect;
use super::connection::Connection;
use super::copying::CopyObserver;
use super::folder::{Data, Manifest};
use super::objects::{Objects, Place};
use super::state::MeshState;
use super::{Failure, Target, capture, describe_mesh};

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

/// What retention has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The names of the deleted backups.
    pub deleted: Vec<String>,
    /// One for each backup that is held because the mesh has shrunk since.
    pub warnings: Vec<String>,
}

/// Takes and verifies the backup that is due at `scheduled_ms` (Unix milliseconds). If the target already has it, that one is the
/// outcome, so a new commander can simply call this again.
///
/// # Errors
/// When the mesh or the target is unavailable, the target is full, or the job is cancelled.
pub fn take(job: &Job, scheduled_ms: u64) -> Result<Outcome, Failure> {
    job.cancellation.check()?;
    // A target that cannot be listed is no reason to go without a backup. Retention reports it.
    let earlier = list(job).ok();
    let name = name::choose(job.mesh, scheduled_ms, earlier.as_deref().unwrap_or_default());
    let taken = match &job.target {
        Target::Folder(parent) => take_into_folder(job, parent, &name, earlier.as_deref()),
        Target::Objects(place) => take_into_objects(job, place, &name, earlier.as_deref()),
    };
    // A cancellation can surface as any error.
    let (condition, paused) = taken.or_else(|failure| job.cancellation.check().and(Err(failure)))?;
    let location = job.target.child(&name).to_string();
    let Some(manifest) = condition.complete() else {
        let why = condition.damage().unwrap_or_else(|| "it has no manifest".into());
        return Err(Failure::Input(format!("BackupDamaged: {location}: {why}")));
    };
    Ok(Outcome {
        name,
        location,
        cut_ms: manifest.cut_ms,
        keys: manifest.sum.keys,
        bytes: manifest.length(),
        paused_ms: paused.map(|paused| paused.as_millis() as u64),
        warnings: MeshState::decode(manifest.state.as_ref())?.warnings,
    })
}

/// Deletes this mesh's scheduled backups except for those that `keep` names and those from before a
/// collapse in size. Also deletes the log before them, and the remains of interrupted attempts.
///
/// # Errors
/// When the target cannot be listed or changed, or the job is cancelled.
pub fn prune(job: &Job, keep: impl Into<Retention>) -> Result<Pruned, Failure> {
    let keep = keep.into();
    job.cancellation.check()?;
    match &job.target {
        Target::Folder(folder) => retention::prune_folder(job, folder, keep),
        Target::Objects(place) => retention::prune_objects(job, &Objects::for_job(place, &job.cancellation)?, keep),
    }
}

/// Why the backup at a location cannot be restored, as far as its manifest and the length of its data
/// tell. None also if an object store does not answer.
pub fn fault_of(location: &Target) -> Option<String> {
    let condition = match location {
        Target::Folder(folder) => catalog::examine(folder),
        Target::Objects(place) => {
            let listing = Objects::for_job(place, &Cancellation::default()).ok()?.listing("").ok()?;
            listing.map(|listing| listing.entry.condition)
        }
    };
    match condition {
        None | Some(Condition::Unfinished) => Some("it is missing".into()),
        Some(condition) => condition.damage(),
    }
}

/// The number of keys in all databases of a mesh.
///
/// # Errors
/// When the mesh is unavailable.
pub fn count_keys(connect: Connect) -> Result<u64, Failure> {
    super::count_keys(&mut Connection::with_connector(connect, Cancellation::default()))
}

/// What the target has under the backup's name, and for how long this node paused writes if the backup is its own.
type Taken = (Condition, Option<Duration>);

fn list(job: &Job) -> Result<Vec<Entry>, Failure> {
    match &job.target {
        Target::Folder(parent) if !parent.exists() => Ok(Vec::new()),
        Target::Folder(parent) => Ok(catalog::in_folder(parent)?),
        Target::Objects(place) => {
            let listings = retention::list_objects(&Objects::for_job(place, &job.cancellation)?, job.mesh)?;
            Ok(listings.into_iter().map(|listing| listing.entry).collect())
        }
    }
}

fn take_into_folder(job: &Job, parent: &Path, name: &str, earlier: Option<&[Entry]>) -> Result<Taken, Failure> {
    let destination = parent.join(name);
    let existing = || catalog::examine(&destination).filter(|condition| condition.manifest().is_some());
    if let Some(condition) = existing() {
        return Ok((condition, None));
    }
    let attempt = Attempt::begin(parent, name, job.mesh)?;
    let published = copy(job, attempt.folder()).and_then(|(_locked, mut manifest, paused)| {
        if let Some(earlier) = earlier {
            add_history(&mut manifest, name, earlier, attempt.folder())?;
        }
        attempt.publish(&destination)?;
        Ok((Condition::Complete(manifest), Some(paused)))
    });
    // Another node may have been faster.
    published.or_else(|failure| existing().map(|condition| (condition, None)).ok_or(failure))
}

fn take_into_objects(job: &Job, place: &Place, name: &str, earlier: Option<&[Entry]>) -> Result<Taken, Failure> {
    let objects = Objects::for_job(place, &job.cancellation)?;
    let stored = || objects.listing(name).map(|found| found.map_or(Condition::Unfinished, |it| it.entry.condition));
    match stored()? {
        Condition::Unfinished => {}
        condition => return Ok((condition, None)),
    }
    // Remains that cannot be removed are no reason to go without a backup. Retention reports them.
    let _ = retention::sweep_objects(&objects, job.mesh);
    // Clients' writes are not paused for a store that refuses uploads.
    objects.check_uploads()?;
    let attempt = Attempt::begin(&job.staging, name, job.mesh)?;
    let (_locked, mut manifest, paused) = copy(job, attempt.folder())?;
    if let Some(earlier) = earlier {
        add_history(&mut manifest, name, earlier, attempt.folder())?;
    }
    match (objects.publish(name, attempt.folder(), &manifest), stored()) {
        (Ok(is_first), stored) => Ok((stored?, is_first.then_some(paused))),
        (Err(_), Ok(condition @ Condition::Complete(_))) => Ok((condition, None)),
        (Err(failure), _) => Err(failure),
    }
}

/// Stores in a new backup's manifest the holds, and which backups it follows despite their times. If
/// the earlier backups cannot be listed, the caller skips this, and retention derives the holds from those.
fn add_history(manifest: &mut Manifest, name: &str, earlier: &[Entry], folder: &Path) -> Result<(), Failure> {
    let own = earlier.iter().filter_map(|entry| entry.condition.manifest()).filter(|it| it.mesh() == manifest.mesh());
    manifest.follows_ms = own.map(|other| other.cut_ms).filter(|cut_ms| *cut_ms > manifest.cut_ms).collect();
    let mut holds = retention::holds(earlier, manifest.mesh());
    holds.record(name, manifest.cut_ms, manifest.sum);
    manifest.holds = Some(Box::new(holds));
    Ok(manifest.store(folder)?)
}

/// Copies the mesh into a folder, and reads the result back. The data file stays locked until it is dropped.
fn copy(job: &Job, folder: &Path) -> Result<(Data, Manifest, Duration), Failure> {
    let mut connection = Connection::with_connector(job.connect.clone(), job.cancellation.clone());
    let (mesh, ranges) = describe_mesh(&mut connection)?;
    if mesh != job.mesh {
        return Err(Failure::Input(format!("the node belongs to mesh {mesh} now, and not to {}", job.mesh)));
    }
    let mut data = Data::begin(folder, mesh, ranges.sharded)?;
    data.run_in_background(job.cancellation.clone());
    let (manifest, paused) = capture(&mut connection, &mut data, ranges, folder, Silent)?;
    Data::open(folder)?;
    job.cancellation.check()?;
    Ok((data, manifest, paused))
}

struct Silent;

impl CopyObserver for Silent {
    fn copied(&self, _: usize, _: u64) {}
    fn notice(&self, _: &str) {}
}
