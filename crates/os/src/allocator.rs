//! Makes the allocator use small pages and return free memory to the operating system, even while the node is idle.
//!
//! mimalloc manages memory in 32 MiB segments. It releases segments that have been free for a moment, but only looks for them when
//! another segment is freed, so a node whose keys were all deleted would keep its memory. Asking it to collect directly needs `unsafe`.

use std::hint::black_box;
use std::time::Duration;
use std::{io, thread};

/// Between two looks.
const BETWEEN: Duration = Duration::from_secs(1);

/// So many bytes get a segment of their own. None of them is touched, so they take no memory.
const PIECE: usize = 20 << 20;

/// Does without transparent huge pages, also on a host that gives them to all. Whoever touches one first waits for 2 MiB to be cleared.
pub fn take_small_pages() {
    // Refused by a filter of system calls at most: then the host has its way.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Starts a thread that has the allocator look, until the process ends. To give back gigabytes takes long, and nobody waits for this thread.
///
/// # Errors
/// When no thread can be had.
pub fn keep_giving_back() -> io::Result<()> {
    let look = || {
        loop {
            thread::sleep(BETWEEN); // not a guess: between two looks
            let mut piece = Vec::<u8>::new();
            // Where it is refused, the next one may be had.
            let _ = piece.try_reserve_exact(PIECE);
            black_box(piece);
        }
    };
    thread::Builder::new().name("allocator".into()).stack_size(64 << 10).spawn(look).map(drop)
}
