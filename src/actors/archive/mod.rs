//! The threads that write a node's archive and read from it. The storage backends are in `keyval_storage::archive`.

pub mod directory;
mod group_commit;
pub mod monitor;
pub mod reader;
mod write_rate;
pub mod writer;
