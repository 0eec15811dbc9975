//! Memory limits, eviction, compression, and the resident memory of a process.

pub mod compression;
pub mod container;
pub mod eviction;
pub mod limit;
pub mod memory_cap;
pub mod plain_bytes;
pub mod resident;
pub mod wide_commands;
