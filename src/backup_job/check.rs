//! The thread of one check of the last backup. Nothing waits for it, so a target that hangs delays no shutdown.

use std::path::PathBuf;
use std::thread;

use keyval_tools::backup::{Target, scheduled};
use tokio::sync::oneshot;

use super::{Open, connector, panics};

/// The default stands for a check that could not be made.
#[derive(Default)]
pub(crate) struct Finding {
    /// Why the backup cannot be restored.
    pub fault: Option<String>,
    /// The number of keys that the mesh has now, if they were to be counted.
    pub mesh_keys: u64,
}

pub(crate) async fn run(location: &str, connect: Open, counts_keys: bool) -> Finding {
    let Ok(target) = Target::of(PathBuf::from(location)) else { return Finding::default() };
    let (sender, finding) = oneshot::channel();
    let _ = thread::Builder::new().name("backup-check".into()).spawn(move || {
        panics::report_to(|panic| tracing::warn!("the check of the last backup has failed: {panic}"));
        let fault = scheduled::fault_of(&target);
        let mesh_keys = counts_keys.then(|| scheduled::count_keys(connector(connect)).ok()).flatten();
        let _ = sender.send(Finding { fault, mesh_keys: mesh_keys.unwrap_or(0) });
    });
    finding.await.unwrap_or_default()
}
