//! The election machine's part in feature levels: it publishes what peers support, and stops a node that is too old.

use super::Election;
use crate::dictionary::check_supported;
use keyval_types::{FeatureLevel, Incarnation, NodeId};

impl Election {
    /// Makes this node behave like a build that supports no higher level, so that the simulator can run mixed versions.
    #[must_use]
    pub fn with_feature_level(mut self, supported: FeatureLevel) -> Self {
        self.supported_level = supported;
        self
    }

    pub(super) fn on_peer_level(&mut self, node: NodeId, incarnation: Incarnation, level: FeatureLevel) {
        self.reported_levels.insert(node, incarnation, level);
        if let Some(dictionary) = self.node.store().dictionary() {
            self.reported_levels.forget_removed(dictionary);
        }
    }

    /// Copies the reports into the dictionary, which is then published again. They only matter during an upgrade.
    pub(super) fn attach_reported_levels(&mut self) {
        if self.dictionary().is_none_or(|dictionary| dictionary.feature_level() >= self.supported_level) {
            return;
        }
        // This process is the newest incarnation of its node.
        self.reported_levels.insert(self.config.me, Incarnation(u64::MAX), self.supported_level);
        if self.dictionary().is_some_and(|dictionary| !dictionary.reported.is_same(&self.reported_levels))
            && let Some(dictionary) = self.node.mut_store().dictionary_mut()
        {
            dictionary.reported.clone_from(&self.reported_levels);
        }
    }

    /// Ends the process if the level is too high for this build.
    pub(super) fn end_unless_supported(&mut self, level: FeatureLevel) {
        if let Err(reason) = check_supported(level, self.supported_level) {
            self.exit(reason);
        }
    }
}
