//! The dictionary: the replicated state of a mesh, how each command of the Raft log changes it, and its history.
//!
//! The control plane (`keyval_control`) decides on those commands, and the data plane acts on the result. Neither depends on the
//! other, so a change to elections or placement does not compile replication again.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod backups;
pub mod compatibility;
mod dictionary;
pub mod event_log;
pub mod groups;
pub mod history;
pub mod incidents;
pub mod indexes;
pub mod log_entry;
pub mod memory_rules;
pub mod operations;
mod published;
pub mod redis_version;
pub mod spread;

pub use dictionary::*;
pub use published::{Adoption, Lease, Leases, Published};
