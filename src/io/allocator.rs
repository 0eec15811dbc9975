//! Memory is taken from the operating system in small pages, and goes back when it is free, also where nothing else happens.
//!
//! The allocator has its memory in segments of 32 MiB. It gives back those that have been free for a moment, but looks for such only when one more
//! is freed: a node whose keys were all deleted would keep their memory until it is busy again. Its function that looks at once cannot be called without `unsafe`.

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
