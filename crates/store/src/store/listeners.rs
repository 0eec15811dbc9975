//! Connects a store to the node's pub/sub broker.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use keyval_engine::commands::Audience;

use crate::store::Store;

impl Store {
    /// `audience` counts the subscribers for a `PUBLISH` in a transaction or script. While `has_trackers` is set, every write sends
    /// cache invalidations for its keys.
    pub fn set_listeners(&mut self, audience: Arc<dyn Audience>, has_trackers: Arc<AtomicBool>) {
        self.shared.listeners.audience = Some(audience);
        self.shared.listeners.has_trackers = has_trackers;
    }
}
