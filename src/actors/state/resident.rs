//! What the memory guard has measured and decided. Workers and reports read it.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::Thread;

use keyval_os::allocator::Usage;

use crate::actors::runtime::sync::lock;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Zeros until the guard has run.
    pub usage: Usage,
    /// The anonymous resident memory, in bytes.
    pub resident: usize,
    /// Whether the process is close to its container's limit.
    pub is_tight: bool,
    /// Whether the node could reach its limit soon, so that its memory must be watched closely.
    pub is_near_limit: bool,
    /// How many bytes of data fit into the container. None outside one.
    pub data_limit: Option<usize>,
    /// The number of the latest pass of defragmentation. Each worker runs each pass once.
    pub pass: u64,
    /// Whether that pass runs even with `activedefrag no`.
    pub is_pass_forced: bool,
}

#[derive(Debug, Default)]
pub struct ResidentMemory {
    verdict: Mutex<Verdict>,
    /// The anonymous resident memory when a worker last counted its data. Zero outside a container.
    pub at_last_count: AtomicUsize,
    /// The workers that have not finished the latest pass.
    pub defragmenting: AtomicUsize,
    /// How many passes the workers have completed.
    pub completed_passes: AtomicU64,
    is_purge_requested: AtomicBool,
    pub guard: OnceLock<Thread>,
}

impl ResidentMemory {
    pub fn verdict(&self) -> Verdict {
        *lock(&self.verdict)
    }

    pub fn publish(&self, verdict: Verdict) {
        *lock(&self.verdict) = verdict;
    }

    pub fn is_defragmenting(&self) -> bool {
        self.defragmenting.load(Ordering::Acquire) > 0
    }

    /// Runs `MEMORY PURGE`.
    pub fn request_purge(&self) {
        self.is_purge_requested.store(true, Ordering::Release);
        if let Some(guard) = self.guard.get() {
            guard.unpark();
        }
    }

    pub fn take_purge_request(&self) -> bool {
        self.is_purge_requested.swap(false, Ordering::AcqRel)
    }
}
