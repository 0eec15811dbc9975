//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

pub mod allocator {
    use std::io;

    use crate::allocator::{disable_huge_pages, spawn_memory_releaser};

    #[deprecated(note = "use `disable_huge_pages`")]
    pub fn take_small_pages() {
        disable_huge_pages()
    }

    #[deprecated(note = "use `spawn_memory_releaser`")]
    pub fn keep_giving_back() -> io::Result<()> {
        spawn_memory_releaser()
    }
}
