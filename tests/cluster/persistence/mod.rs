//! The archives: what survives a crash of all nodes, and a failing disk.

pub mod archive;
pub mod damage;
pub mod disks;
mod ledger_load;
pub mod postgres_archive;
pub mod shared_archive;
pub mod total_crash;
