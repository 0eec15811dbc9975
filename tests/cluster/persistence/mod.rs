//! The archives: what survives a crash of all nodes, and a failing disk.

pub mod archive;
pub mod disks;
pub mod postgres_archive;
pub mod shared_archive;
pub mod total_crash;
