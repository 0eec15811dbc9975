//! The store of each worker thread.

pub mod actor;
pub mod bundle;
pub mod counters;
pub mod waiting;
pub mod worker;
