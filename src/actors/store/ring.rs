//! Writes a store's frames to its worker's ring.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use keyval_store::store::Store;

use super::worker::Worker;

/// A shorter write says nothing of the disk, and must not hide a slow sync.
const MIN_REPORTED_WRITE: Duration = Duration::from_millis(100);

impl Worker {
    /// Hands the kernel the store's latest writes. Returns whether the store needs a step.
    #[inline(never)]
    pub(super) fn write_ring(&self, store: &mut Store) -> bool {
        let node = &self.node;
        let start = node.now();
        let archive = node.archive().expect("only a node with an archive has a ring");
        store.write_ring(start, archive.rings.salt(), |offset, frame| {
            // Until the archive's thread has opened the rings, every write waits for a sync.
            let Some(file) = archive.ring_files.get().and_then(|files| files.get(self.number)) else { return false };
            // A worker that waits for its disk hangs. Within a step, it would be excused as busy with a long operation.
            let steps = &node.steps[self.number];
            steps.toggle();
            let result = file.write_all_at(frame, offset);
            steps.toggle();
            // The kernel holds up a write to the cache only if the disk is far behind.
            let took = node.environment.instant().since(start.instant);
            if took >= MIN_REPORTED_WRITE {
                node.health.record_sync(took);
            }
            result.inspect_err(|error| tracing::debug!("cannot write to the ring: {error}")).is_ok()
        })
    }
}
