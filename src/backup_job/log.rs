//! The thread of the continuous backup. Unlike that of a scheduled one it has the normal priority, because it must keep up with the writes.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::thread;

use keyval_tools::backup::Target;
use keyval_tools::backup::log::{self, Job, SkippedRanges};
use keyval_types::MeshId;
use tokio::sync::oneshot;

use super::{Cancellation, Open, connector, panics};

pub(crate) struct Request {
    pub target: PathBuf,
    pub mesh: MeshId,
    pub connect: Open,
    pub skipped: SkippedRanges,
    pub is_stopping: Box<dyn Fn() -> bool + Send>,
    /// Ends the thread once its current segment is stored.
    pub finish: Cancellation,
    /// Receives the time of the last cut that is stored.
    pub as_of_ms: Arc<AtomicU64>,
    pub on_gap: Box<dyn Fn(u64, u64) + Send>,
}

/// Why the thread has ended.
pub(crate) struct Ending {
    pub why: String,
    /// The thread still exists, and keeps its memory and files until the process ends.
    pub has_panicked: bool,
}

/// Starts the thread. The receiver fails if that is not possible.
pub(crate) fn start(request: Request) -> (Cancellation, oneshot::Receiver<Ending>) {
    let (sender, ending) = oneshot::channel();
    let sender = Arc::new(Mutex::new(Some(sender)));
    let end = move |why: String, has_panicked: bool| {
        if let Some(sender) = sender.lock().ok().and_then(|mut sender| sender.take()) {
            let _ = sender.send(Ending { why, has_panicked });
        }
    };
    let cancellation = Cancellation::default();
    let handle = cancellation.clone();
    let _ = thread::Builder::new().name("backup-log".into()).spawn(move || {
        let on_panic = end.clone();
        panics::report_to(move |panic| on_panic(format!("internal error: {panic}"), true));
        let Request { target, mesh, connect, skipped, is_stopping, finish, as_of_ms, on_gap } = request;
        let job = Target::of(target).map(|target| Job {
            target,
            mesh,
            connect: connector(connect),
            skipped,
            is_stopping,
            finish,
            as_of_ms,
            on_gap,
            cancellation,
        });
        end(job.map_or_else(|why| why, |job| log::follow(&job).to_string()), false);
    });
    (handle, ending)
}
