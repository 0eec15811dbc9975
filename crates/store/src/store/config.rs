//! Applies the node's own limits and the parameters of `CONFIG SET` to a store.

use keyval_dictionary::Dictionary;

use super::{Limits, Store};
use crate::own_limits::OwnLimits;

/// Call this before the store adopts the dictionary that the limits are for, which puts the memory limit into effect.
pub fn set_own_limits(store: &mut Store, limits: OwnLimits) {
    store.config.park = limits.park;
    store.shared.park = limits.park;
    store.shared.scripts.limits = limits.scripts;
    store.limits.memory = limits.worker_memory;
}

/// Gives a running store the queue lengths of `limits`, for the simulator. Requests that are queued already stay.
pub fn set_queue_limits(store: &mut Store, limits: &Limits) {
    for own in [&mut store.limits, &mut store.shared.env.limits] {
        own.waiting_a_range = limits.waiting_a_range;
        own.waiting = limits.waiting;
        own.waiting_bytes = limits.waiting_bytes;
    }
}

impl Store {
    /// The memory limit of the whole node: the mesh-wide one if that is set, and otherwise its own.
    pub(super) fn node_memory(&self, dictionary: &Dictionary) -> Option<usize> {
        let workers = self.config.workers;
        let share = match dictionary.config.max_memory {
            None => self.limits.memory,
            Some(0) => usize::MAX,
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX).div_ceil(workers),
        };
        (share != usize::MAX).then(|| share.saturating_mul(workers))
    }

    /// Divides the node's limits among the workers that have shards, and applies the eviction policy.
    pub(super) fn adopt_limits(&mut self, dictionary: &Dictionary) {
        let workers = self.config.workers;
        let sharers = dictionary.workers_with_shards(workers);
        let memory = self.node_memory(dictionary);
        let limits = &mut self.shared.env.limits;
        limits.memory = memory.map_or(usize::MAX, |bytes| bytes / sharers);
        limits.unarchived_bytes = self.limits.unarchived_bytes.saturating_mul(workers) / sharers;
        limits.moving = self.limits.moving.map(|rate| rate.saturating_mul(workers as u64) / sharers as u64);
        limits.eviction = dictionary.config.eviction.unwrap_or(self.limits.eviction);
    }
}
