//! The thread that measures the disk and saves the series. A stalled disk stops this thread, while sampling and sharing go on.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use keyval_storage::archive::Embedded;
use keyval_types::MeshId;
use rustix::fs::statvfs;

use super::file::SeriesFile;
use super::now_ms;
use crate::actors::archive::directory::ARCHIVE_DIR;
use crate::actors::state::node::Node;
use crate::actors::state::timeseries::DiskUsage;

const FILE_NAME: &str = "console-history";

const INTERVAL: Duration = Duration::from_secs(5);

pub fn start(node: &Arc<Node>, mesh: MeshId) {
    let node = node.clone();
    if let Err(error) = thread::Builder::new().name("history".into()).spawn(move || run(&node, mesh)) {
        tracing::warn!("the console's history is not saved on this node: {error}");
    }
}

fn run(node: &Node, mesh: MeshId) {
    let (path, store) = (node.settings.node.data_dir.join(FILE_NAME), &node.timeseries.store);
    node.timeseries.disk.set(measure(node));
    let mut file = SeriesFile::load(path.clone(), mesh, store, now_ms(node));
    let mut was_failing = false;
    loop {
        thread::sleep(INTERVAL); // polling interval
        node.timeseries.disk.set(measure(node));
        let saved = file.save(store);
        if let Err(error) = &saved
            && !was_failing
        {
            tracing::warn!("cannot save the console's history in {}: {error}; it stays in memory", path.display());
        }
        was_failing = saved.is_err();
    }
}

fn measure(node: &Node) -> DiskUsage {
    let data_dir = &node.settings.node.data_dir;
    let archive_dir = data_dir.join(ARCHIVE_DIR);
    // The archive may be a mount point of its own.
    let space = statvfs(&archive_dir).or_else(|_| statvfs(data_dir));
    let (total_bytes, free_bytes) =
        space.map_or((0, 0), |it| (it.f_blocks.saturating_mul(it.f_frsize), it.f_bavail.saturating_mul(it.f_frsize)));
    // `Archive::volume` would take the lock that the archive's writer needs.
    let files = Embedded::FILES.into_iter().filter_map(|name| archive_dir.join(name).metadata().ok());
    let archive_bytes = files.map(|file| file.len()).sum();
    DiskUsage { used_bytes: total_bytes.saturating_sub(free_bytes), total_bytes, archive_bytes }
}
