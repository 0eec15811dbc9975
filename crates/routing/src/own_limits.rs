//! The limits of a node whose defaults depend on the mesh.

use std::time::Duration;

use keyval_engine::commands::scripting::ScriptLimits;

/// A node's own limits in the mesh that one dictionary describes, without the changes of `CONFIG SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnLimits {
    /// `client.park`.
    pub park: Duration,
    /// One worker's share of `memory.max`, in bytes. `usize::MAX` is no limit.
    pub worker_memory: usize,
    /// The limits of scripts.
    pub scripts: ScriptLimits,
}
