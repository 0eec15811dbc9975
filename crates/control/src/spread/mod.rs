//! Decides when a packed mesh spreads, and reports its shards.
//!
//! The `spreader` decides from the dictionary and the nodes' reports, for one of four reasons:
//! `memory`, further drones, a busy worker, or `cluster_clients`. All but the first count only if the
//! `command_mix` has little work on several keys.

mod cluster_clients;
mod command_mix;
mod memory;
mod report;
mod spreader;
#[cfg(test)]
mod tests;

pub use report::{ShardsStatus, shard_counts};
pub(crate) use spreader::{Decision, Spreader};
