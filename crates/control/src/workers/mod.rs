//! Decides how many of a node's workers are active.
//!
//! A command that changes its thread costs up to twice the CPU, so a node keeps its connections, its
//! peer links and its shards on worker 0 until that one is *saturated*: it uses the part of a core
//! that `node.activate_workers_at` names. Two decisions then follow the load, each reviewed once a
//! second:
//!
//! - [`ConnectionPlan`] moves client connections. That is cheap and concerns one node, so it reacts
//!   within seconds.
//! - [`ShardDemand`] asks the commander to divide a spread mesh's shards among more or fewer workers.
//!   That pauses writes on all nodes, so it waits for a lasting change.

mod connections;
mod shards;

pub use connections::{ConnectionPlan, concurrency};
pub use shards::{ShardDemand, ShardWorkers};

/// What a worker has done since the previous review.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct WorkerLoad {
    /// The part of a core that it has used.
    pub utilization: f64,
    /// The [`concurrency`] of its clients.
    pub concurrency: f64,
}
