//! Hands a worker's machines those limits of their node whose defaults depend on the mesh.

use std::time::Duration;

use keyval_engine::commands::scripting::ScriptLimits;

use crate::coordinator::Coordinator;
use crate::store::Store;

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

impl OwnLimits {
    /// Call this before the store adopts that dictionary, which puts the memory limit into effect.
    pub fn apply_to_store(self, store: &mut Store) {
        store.set_own_limits(self);
    }

    /// Applies the limits to a coordinator and its router. Commands that wait already keep their deadlines.
    pub fn apply_to_coordinator(self, coordinator: &mut Coordinator) {
        coordinator.set_own_limits(self);
    }
}
