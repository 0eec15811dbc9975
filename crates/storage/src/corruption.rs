//! Helps the journal and the archive open redb files that may be corrupt or half created.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// Whether a crash or power loss interrupted the creation of this redb file. redb writes the magic number last, once the empty
/// database is on disk, so such a file holds no data and is safe to delete.
pub fn is_unfinished(path: &Path) -> bool {
    const MAGIC_BYTES: usize = 9;
    const HEADER_BYTES: usize = 512;
    let is_unwritten = |(offset, byte): (usize, io::Result<u8>)| {
        byte.is_ok_and(|byte| byte == 0 || (MAGIC_BYTES..HEADER_BYTES).contains(&offset))
    };
    File::open(path).is_ok_and(|file| BufReader::new(file).bytes().enumerate().all(is_unwritten))
}

/// Runs `open` on a redb file that may be corrupt, and returns `None` if it panics. redb asserts its assumptions about a file, so a
/// panic means corruption, and the operator should see `damage` rather than the failed assertion.
pub fn catch_corruption<T>(damage: &impl Display, open: impl FnOnce() -> T) -> Option<T> {
    #[cfg(panic = "abort")]
    {
        // A panic aborts the process in this build, so the panic hook has to report the damage.
        let (before, damage) = (std::panic::take_hook(), damage.to_string());
        std::panic::set_hook(Box::new(
            move |panic| tracing::error!(target: "keyval::io", "cannot start: {damage} ({panic})"),
        ));
        let opened = open();
        std::panic::set_hook(before);
        Some(opened)
    }
    #[cfg(not(panic = "abort"))]
    {
        let _ = damage;
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(open)).ok()
    }
}
