//! Measures and steers jemalloc, which the `keyval` binary uses as its allocator.

use std::{fs, io};

use tikv_jemalloc_ctl::{Access, AsName, arenas, background_thread, epoch, stats};

/// How long free pages stay with the process, in milliseconds. This is jemalloc's default.
const DECAY_MS: isize = 10_000;

/// What the allocator has handed out, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// All live allocations.
    pub allocated: usize,
    /// The free space in the pages that hold them, which only moving them can release.
    pub fragmented: usize,
}

/// Disables transparent huge pages for this process. The first touch of one stalls a thread while 2 MiB are cleared.
pub fn disable_huge_pages() {
    // Only a seccomp filter can refuse this. The host's setting then stays in effect.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Starts the allocator's own threads, which return free pages to the system even while the node is
/// idle. Releasing gigabytes is slow, so no worker should do it.
///
/// # Errors
/// If the system has no such threads, or they cannot be started.
pub fn spawn_memory_releaser() -> io::Result<()> {
    background_thread::write(true).map_err(|error| io::Error::other(error.to_string()))
}

/// Collects the statistics of all threads, which takes about 0.1 ms.
pub fn usage() -> Usage {
    let _ = epoch::advance();
    let allocated = stats::allocated::read().unwrap_or(0);
    Usage { allocated, fragmented: stats::active::read().unwrap_or(0).saturating_sub(allocated) }
}

/// Returns all free pages to the system now.
pub fn release_free_pages() {
    for arena in 0..arenas::narenas::read().unwrap_or(0) {
        let decay = format!("arena.{arena}.dirty_decay_ms\0");
        // A decay time of zero releases them. An arena that no thread has used refuses it.
        let _ = decay.as_str().name().write(0_isize).and_then(|()| decay.as_str().name().write(DECAY_MS));
    }
}

/// Runs a function whose allocations fill the gaps in the oldest pages. With the thread's cache,
/// each would get the block that was freed last.
pub fn with_compact_allocations<T>(run: impl FnOnce() -> T) -> T {
    let cache = b"thread.tcache.enabled\0".name();
    let _ = cache.write(false);
    let result = run();
    let _ = cache.write(true);
    result
}

/// The resident bytes of the process that the kernel cannot reclaim: all but those of mapped files.
/// Zero on systems without `/proc`.
pub fn anonymous_resident_bytes() -> usize {
    let text = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = |field: usize| text.split(' ').nth(field).and_then(|pages| pages.parse::<usize>().ok()).unwrap_or(0);
    pages(1).saturating_sub(pages(2)) * rustix::param::page_size()
}
