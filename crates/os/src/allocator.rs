//! Makes the allocator use small pages and return free memory to the operating system, even while the node is idle.
//!
//! mimalloc manages memory in 32 MiB segments. It releases segments that have been free for a moment, but only looks for them when
//! another segment is freed, so a node whose keys were all deleted would keep its memory. Asking it to collect directly needs `unsafe`.

use std::hint::black_box;
use std::time::Duration;
use std::{io, thread};

pub use crate::deprecated::allocator::*;

/// The interval between two prompts to release memory.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// An allocation of this size gets a segment of its own. It is never touched, so it takes no memory.
const SEGMENT_PROBE_BYTES: usize = 20 << 20;

/// Disables transparent huge pages for this process. The first touch of one stalls a thread while 2 MiB are cleared.
pub fn disable_huge_pages() {
    // Only a seccomp filter can refuse this. The host's setting then stays in effect.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Starts a thread that periodically prompts the allocator to release free memory. Releasing gigabytes is slow, so no worker does it.
///
/// # Errors
/// If the thread cannot be started.
pub fn spawn_memory_releaser() -> io::Result<()> {
    let look = || {
        loop {
            thread::sleep(RELEASE_INTERVAL); // polling interval
            let mut piece = Vec::<u8>::new();
            // If this allocation fails, the next round tries again.
            let _ = piece.try_reserve_exact(SEGMENT_PROBE_BYTES);
            black_box(piece);
        }
    };
    thread::Builder::new().name("allocator".into()).stack_size(64 << 10).spawn(look).map(drop)
}
