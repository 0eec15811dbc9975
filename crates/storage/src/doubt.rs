//! Files of the library that keeps journal and archive (redb), where they are not what it believes of them.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// Whether a store was being made in this file when its process or the power ended. Its first bytes are written last, when all
/// that a store without content has is on disk; so there is nothing in it that anybody could miss.
pub fn is_unfinished(path: &Path) -> bool {
    const MARK: usize = 9;
    const HEADER: usize = 512;
    let is_nothing =
        |(place, byte): (usize, io::Result<u8>)| byte.is_ok_and(|byte| byte == 0 || (MARK..HEADER).contains(&place));
    File::open(path).is_ok_and(|file| BufReader::new(file).bytes().enumerate().all(is_nothing))
}

/// Opens a store that may be damaged. The library asserts what it believes of a file: where it is wrong, the file is damaged, and
/// that is what the operator is told, not which line asserted it. None then.
pub fn doubting<T>(damage: &impl Display, open: impl FnOnce() -> T) -> Option<T> {
    #[cfg(panic = "abort")]
    {
        // Nothing comes back from a panic here, so the hook says it.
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
