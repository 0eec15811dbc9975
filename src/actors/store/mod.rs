//! The store of each worker thread: the actor around the store state machine, and direct access to that state machine for the other
//! actors of the thread.

pub mod actor;
pub mod addresses;
pub mod batches;
mod buffers;
pub mod bundle;
mod compression;
mod counters;
pub mod flushed;
pub mod key_scan;
mod lag;
pub mod meter;
mod ring;
mod routed;
mod script_jobs;
mod upkeep;
pub mod waiting;
pub mod worker;
