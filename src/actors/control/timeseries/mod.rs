//! Keeps the day of history behind the console's charts (`state::timeseries`).
//!
//! A node samples itself every two seconds, and sends the sample to all others. What a node has missed, it fetches from one peer after
//! another. It also saves everything to a file, for the case that all nodes stop at once. The tasks run on the main thread and the file
//! has a thread of its own, so neither heartbeats nor clients wait for them.

mod details;
mod disk;
mod exchange;
mod file;
mod sampler;

use std::sync::Arc;

use keyval_types::MeshId;

use crate::actors::state::node::Node;

pub use exchange::details_of;

/// A smaller difference from the commander's clock is not corrected, so that the noise of its measurement moves no sample.
const MIN_CLOCK_CORRECTION_MS: u64 = 2_000;

/// Starts the tasks on the current thread, once the node belongs to a mesh.
pub fn start(node: &Arc<Node>, mesh: MeshId) {
    // A sample holds the real process's CPU time and memory, which would make a simulated run depend on more than its seed.
    if !node.environment.has_files() {
        return;
    }
    disk::start(node, mesh);
    exchange::start(node);
    actix_rt::spawn(sampler::run(node.clone()));
}

/// The Unix time by the commander's clock, so that the samples of a node with a wrong clock line up with the others.
pub fn now_ms(node: &Node) -> u64 {
    let offset_ms = node.health.clocks.get().offset_ms.filter(|ms| ms.unsigned_abs() >= MIN_CLOCK_CORRECTION_MS);
    node.now().wall_ms.saturating_add_signed(offset_ms.unwrap_or(0).saturating_neg())
}
