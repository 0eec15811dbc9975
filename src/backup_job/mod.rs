//! Takes one scheduled backup on a low-priority thread, and a continuous one on another (`log`).
//!
//! The thread is a client of its own node, which forwards its commands to the other heads over the peer links. Nothing waits for the
//! thread, so a target that hangs delays neither clients nor a shutdown.

pub(crate) mod check;
pub(crate) mod log;
mod panics;

use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use keyval_client::{Client, ClientError};
use keyval_dictionary::backups::{Completed, Plan};
use keyval_settings::BackupSettings;
use keyval_tools::backup::Target;
pub(crate) use keyval_tools::backup::scheduled::Cancellation;
use keyval_tools::backup::scheduled::{self, Connect, Job, Retention};
use keyval_types::MeshId;
use tokio::sync::mpsc::UnboundedSender;

pub(crate) use panics::contain_panic;

/// Gives the thread about a tenth of a contended CPU.
const NICENESS: i32 = 10;

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How the node is named in the errors of the connection.
const OWN_NODE: &str = "this node";

/// The backup to take.
pub(crate) struct Request {
    pub number: u64,
    pub scheduled_ms: u64,
    pub plan: Plan,
    pub retention: Retention,
    pub mesh: MeshId,
    pub data_dir: PathBuf,
    /// The last complete backup, if another node took it.
    pub foreign: Option<Completed>,
    /// Opens a session that may run every command.
    pub connect: Open,
}

pub(crate) type Open = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// The end of a job. Each job sends one.
pub(crate) struct Ending {
    pub number: u64,
    pub result: Result<Completed, String>,
    /// The thread still exists, and keeps its memory and files until the process ends.
    pub has_panicked: bool,
}

/// The directory in which a backup for an object store is assembled.
pub(crate) fn staging_folder(data_dir: &Path) -> PathBuf {
    data_dir.join("backup-staging")
}

/// Starts the job's thread.
///
/// # Errors
/// When no thread can be created.
pub(crate) fn start(request: Request, endings: UnboundedSender<Ending>) -> io::Result<Cancellation> {
    let (number, cancellation) = (request.number, Cancellation::default());
    let handle = cancellation.clone();
    thread::Builder::new().name("backup".into()).spawn(move || {
        let _ = rustix::process::nice(NICENESS); // affects only this thread; failure is harmless
        let (on_panic, stop) = (endings.clone(), cancellation.clone());
        panics::report_to(move |panic| {
            stop.cancel();
            let result = Err(format!("internal error: {panic}"));
            let _ = on_panic.send(Ending { number, result, has_panicked: true });
        });
        let _ = endings.send(Ending { number, result: run(&request, cancellation), has_panicked: false });
    })?;
    Ok(handle)
}

fn run(request: &Request, cancellation: Cancellation) -> Result<Completed, String> {
    let job = job(request, cancellation)?;
    let taken = scheduled::take(&job, request.scheduled_ms);
    let mut warnings = Vec::new();
    if let Target::Folder(folder) = &job.target {
        warnings = folder_warnings(request, folder);
        if taken.is_err() {
            // A directory may be full of backups beyond a lowered `backup.keep`.
            let _ = prune(&job, &request.retention);
        }
    }
    let outcome = taken.map_err(|failure| failure.to_string())?;
    warnings.extend(outcome.warnings);
    let retention_error = prune(&job, &request.retention).map(|held| warnings.extend(held)).err();
    Ok(Completed {
        location: outcome.location,
        cut_ms: outcome.cut_ms,
        paused_ms: outcome.paused_ms,
        keys: outcome.keys,
        bytes: outcome.bytes,
        warnings,
        retention_error,
        ..Completed::default()
    })
}

pub(crate) fn retention(settings: &BackupSettings) -> Retention {
    let BackupSettings { keep, keep_hourly, keep_daily, keep_weekly, time_zone, .. } = settings.clone();
    Retention { last: keep, hourly: keep_hourly, daily: keep_daily, weekly: keep_weekly, time_zone }
}

fn connector(open: Open) -> Connect {
    Arc::new(move || match open() {
        Ok(socket) => Ok(Client::over(socket, OWN_NODE, REPLY_TIMEOUT)),
        Err(error) => Err(ClientError::Io { at: OWN_NODE.into(), error }),
    })
}

fn job(request: &Request, cancellation: Cancellation) -> Result<Job, String> {
    Ok(Job {
        target: Target::of(PathBuf::from(&request.plan.target))?,
        mesh: request.mesh,
        staging: staging_folder(&request.data_dir),
        connect: connector(request.connect.clone()),
        cancellation,
    })
}

/// What is unsafe about keeping the backups in this directory.
fn folder_warnings(request: &Request, folder: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    if device(folder) == device(&request.data_dir) {
        warnings.push("backup.target is on the same disk as node.data_dir, so both can be lost together".to_owned());
    }
    if let Some(Completed { node, location, .. }) = &request.foreign
        && !location.contains("://")
        && !Path::new(location).exists()
    {
        warnings.push(format!(
            "the backup that {node} took is not here; if the nodes do not share backup.target, it is on {node}"
        ));
    }
    warnings
}

/// Returns the warnings about the backups that are held.
fn prune(job: &Job, retention: &Retention) -> Result<Vec<String>, String> {
    let pruned = scheduled::prune(job, retention.clone()).map_err(|failure| failure.to_string())?;
    for name in &pruned.deleted {
        tracing::info!("deleted the backup {name} (backup.keep = {})", retention.last);
    }
    for warning in &pruned.warnings {
        tracing::warn!("{warning}");
    }
    Ok(pruned.warnings)
}
