//! Applies the parameters of `CONFIG SET` to a store.

use keyval_messages::config::RuntimeConfig;

use super::Store;

impl Store {
    /// `self.limits` keeps the node's own settings, which apply again when the mesh-wide value is removed.
    pub(super) fn adopt_config(&mut self, config: &RuntimeConfig) {
        self.shared.limits.memory = match config.max_memory {
            None => self.limits.memory,
            Some(0) => usize::MAX,
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX).div_ceil(self.config.workers),
        };
        self.shared.limits.eviction = config.eviction.unwrap_or(self.limits.eviction);
    }
}
