//! Connects a store to the node's broker.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use keyval_engine::commands::Audience;

use crate::store::Store;

impl Store {
    /// `audience` counts the subscribers for transactions and scripts. While `has_trackers` is set, every write announces its keys.
    pub fn set_listeners(&mut self, audience: Arc<dyn Audience>, has_trackers: Arc<AtomicBool>) {
        self.shared.listeners.audience = Some(audience);
        self.shared.listeners.has_trackers = has_trackers;
    }
}
