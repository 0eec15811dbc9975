//! The memory that a node takes beside its keys: the sizes of its buffers, and an estimate of its peak.

use keyval_messages::ownership::Role;

use crate::{ArchiveMode, Settings};

pub(super) const MIB: usize = 1 << 20;

/// The program's code, the control plane and the empty ranges.
const PROCESS_BYTES: usize = 36 * MIB;

/// A worker's stack, buffer pools and allocator pages.
const WORKER_BYTES: usize = 2 * MIB;

/// The most that a worker's replication backlogs take.
const WORKER_BACKLOG_BYTES: usize = 256 * MIB;

/// Two batches for the archive, so that a worker can fill one while the other is synced.
const WORKER_UNARCHIVED_BYTES: usize = 4 * MIB;

/// The archive's write buffers, and the output of one compaction step.
const ARCHIVE_BYTES: usize = 8 * MIB;

/// The limits, in bytes, of the buffers that have no setting. They are proportional to `memory.max`, between a size that keeps the node
/// fast and one beyond which more is of no use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buffers {
    /// Changes that are not durable yet, of all workers together.
    pub unarchived: usize,
    /// The file that holds the unsynced writes of one worker. The kernel caches it, and can drop those pages.
    pub ring: usize,
    /// Changes that one compaction of the embedded archive merges. Its page cache takes an eighth of this in addition.
    pub compaction: usize,
    /// Commands and writes that are queued for one peer.
    pub peer_queue: usize,
}

impl Buffers {
    /// The limits for a node with these settings.
    pub fn of(settings: &Settings) -> Self {
        let max = if settings.memory.max == 0 { usize::MAX } else { settings.memory.max };
        Self {
            unarchived: (max / 16).max(WORKER_UNARCHIVED_BYTES * settings.workers()).min(64 * MIB),
            ring: (max / 32 / MIB).clamp(4, 16) * MIB,
            compaction: (max / 16).clamp(4 * MIB, 64 * MIB),
            peer_queue: (max / 4).clamp(32 * MIB, 512 * MIB),
        }
    }
}

/// Estimates the resident memory, in bytes, of a node that is full and busy. None if nothing limits its keys.
///
/// Clients, scripts and a slow peer fill their buffers rarely and for different reasons, so only the largest of the three counts.
pub(super) fn estimate_peak(settings: &Settings) -> Option<usize> {
    let (workers, buffers) = (settings.workers(), Buffers::of(settings));
    let process = PROCESS_BYTES + WORKER_BYTES * workers;
    // A script has the limit once for Lua, and once more for its writes or its reply.
    let requests = settings.client.memory_limit.max(settings.scripts.memory_limit.saturating_mul(2));
    if settings.node.role == Role::Witness {
        return Some(process.saturating_add(requests));
    }
    let keys = Some(settings.memory.max).filter(|bytes| *bytes > 0)?;
    let fragmentation = keys / 4;
    let backlog = (keys / 8).min(WORKER_BACKLOG_BYTES * workers);
    let archive = match settings.archive.mode {
        ArchiveMode::Off => 0,
        _ => ARCHIVE_BYTES + buffers.unarchived + buffers.compaction + buffers.compaction / 8,
    };
    let parts = [process, keys, fragmentation, backlog, archive, requests.max(buffers.peer_queue)];
    Some(parts.into_iter().fold(0, usize::saturating_add))
}
