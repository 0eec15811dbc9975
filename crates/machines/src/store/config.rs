//! Applies the node's own limits and the parameters of `CONFIG SET` to a store.

use keyval_messages::config::RuntimeConfig;

use super::Store;
use crate::own_limits::OwnLimits;

impl Store {
    pub(crate) fn set_own_limits(&mut self, limits: OwnLimits) {
        self.config.park = limits.park;
        self.shared.park = limits.park;
        self.shared.scripts.limits = limits.scripts;
        self.limits.memory = limits.worker_memory;
    }

    /// Applies the mesh-wide memory limit and eviction policy. Where one is not set, the node's own setting in `self.limits` applies.
    pub(super) fn adopt_config(&mut self, config: &RuntimeConfig) {
        self.shared.limits.memory = match config.max_memory {
            None => self.limits.memory,
            Some(0) => usize::MAX,
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX).div_ceil(self.config.workers),
        };
        self.shared.limits.eviction = config.eviction.unwrap_or(self.limits.eviction);
    }
}
