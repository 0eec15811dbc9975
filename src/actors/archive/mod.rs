//! The threads that write the archive and load from it.

pub mod directory;
pub mod writer;
