//! keyval, a distributed in-memory key-value store. ARCHITECTURE.md is the map of the code.
//!
//! This crate holds the node and the command line. No Rust name in the workspace is stable.

mod actors;
mod backup_job;
pub mod cli;
pub mod io;

#[cfg(test)]
mod actor_sim;
