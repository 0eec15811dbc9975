//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

pub mod archive {
    use std::path::Path;

    use crate::archive::{ArchiveSize, Embedded};

    #[deprecated(note = "use `ArchiveSize`")]
    pub type Volume = ArchiveSize;

    impl Embedded {
        #[deprecated(note = "use `WAL`")]
        pub const PAD: &str = Self::WAL;

        #[deprecated(note = "use `exists_in`")]
        pub fn is_in(directory: &Path) -> bool {
            Self::exists_in(directory)
        }
    }
}

#[deprecated(note = "use `corruption`")]
pub mod doubt {
    use std::fmt::Display;

    use crate::corruption;

    pub use crate::corruption::is_unfinished;

    #[deprecated(note = "use `corruption::catch_corruption`")]
    pub fn doubting<T>(damage: &impl Display, open: impl FnOnce() -> T) -> Option<T> {
        corruption::catch_corruption(damage, open)
    }
}

pub mod journal {
    use std::path::Path;

    use crate::journal::{Journal, JournalContents, JournalError, inspect, remove};

    #[deprecated(note = "use `remove`")]
    pub fn forget(directory: &Path) -> Result<(), JournalError> {
        remove(directory)
    }

    #[deprecated(note = "use `JournalContents`")]
    pub type Kept = JournalContents;

    #[deprecated(note = "use `inspect`")]
    pub fn look(directory: &Path) -> Result<JournalContents, JournalError> {
        inspect(directory)
    }

    impl Journal {
        #[deprecated(note = "use `reopen`")]
        pub fn open_again(&mut self) -> Result<(), JournalError> {
            self.reopen()
        }
    }
}
