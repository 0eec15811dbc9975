//! Watches a shared archive, which can change without this node writing to it.
//!
//! After a database failover, the archived ranges may be older than what this node wrote. The writer notices that only for the
//! ranges that it appends to. This thread notices it for the others, and has them rewritten from memory. It also finds data of
//! other meshes in the database, for `MESH STATUS`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use keyval_storage::archive::Archive;
use keyval_types::MeshId;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::writer::{flush, record_clean_stop, rewrite_range, sync};
use crate::actors::state::node::Node;

const INTERVAL: Duration = Duration::from_secs(2);

/// The database is searched for data of other meshes once per this many `INTERVAL`s.
const MESH_LOOKUP_PERIOD: u32 = 5;

/// Bounds memory: rewriting a range to the archive holds a second copy of the range until the write is durable.
const MAX_CONCURRENT_REWRITES: usize = 8;

/// Starts the monitor thread if the archive is a shared database. The thread runs until the process exits.
pub fn start(node: &Arc<Node>) {
    let Some(archive) = shared_archive(node) else { return };
    let node = node.clone();
    let thread = thread::Builder::new().name("archive-monitor".into());
    thread.spawn(move || run(&node, &*archive)).expect("a thread can be spawned at startup");
}

/// Flushes the archive before the process exits. Also rewrites ranges that a shared archive has lost, while they are still in memory.
pub async fn flush_and_repair(node: &Arc<Node>) {
    flush(node).await;
    record_clean_stop(node);
    let Some(archive) = shared_archive(node) else { return };
    let (node, (done, repaired)) = (node.clone(), oneshot::channel());
    let spawned = thread::Builder::new().name("archive-repair".into()).spawn(move || {
        repair(&node, &*archive);
        let _ = done.send(());
    });
    if spawned.is_ok() {
        let _ = repaired.await;
    }
}

fn shared_archive(node: &Node) -> Option<Arc<dyn Archive>> {
    node.archive().filter(|_| node.settings.archive.is_shared()).map(|handle| handle.backend.clone())
}

fn run(node: &Node, archive: &dyn Archive) {
    let (mut first_seen, mut round) = (BTreeMap::new(), 0);
    loop {
        if node.published().is_none() {
            thread::sleep(INTERVAL / 20); // deliberate delay: polls for the mesh
            continue;
        }
        if round == 0 {
            find_idle_meshes(node, archive, &mut first_seen);
        }
        round = (round + 1) % MESH_LOOKUP_PERIOD;
        thread::sleep(INTERVAL); // polling interval
        repair(node, archive);
    }
}

/// Rewrites the ranges of which the database has an older version than this node wrote, and waits until they are durable.
fn repair(node: &Node, archive: &dyn Archive) {
    // After a database failover, the first attempt fails on the old connection, and the second reconnects.
    let stale = match archive.stale_ranges().or_else(|_| archive.stale_ranges()) {
        Ok(stale) if stale.is_empty() => return,
        Ok(stale) => stale,
        Err(error) => return tracing::debug!("cannot compare the archive with what was written: {error}"),
    };
    tracing::error!(
        "the database no longer has what this node last wrote to {} ranges; rewriting them from memory",
        stale.len()
    );
    let runtime = Builder::new_current_thread().build().expect("a runtime without drivers needs no resources");
    for ranges in stale.chunks(MAX_CONCURRENT_REWRITES) {
        ranges.iter().for_each(|range| rewrite_range(node, *range));
        runtime.block_on(sync(node));
    }
}

/// Records, for `MESH STATUS`, the other meshes that have data in the archive and have not written since this node first saw them.
fn find_idle_meshes(node: &Node, archive: &dyn Archive, first_seen: &mut BTreeMap<MeshId, SystemTime>) {
    match archive.other_meshes() {
        Ok(mut meshes) => {
            meshes.retain(|(mesh, last_write)| first_seen.entry(*mesh).or_insert(*last_write) == last_write);
            node.health.idle_meshes.set(meshes.into_iter().map(|(mesh, _)| mesh).collect());
        }
        Err(error) => tracing::debug!("cannot list the meshes in the archive: {error}"),
    }
}
