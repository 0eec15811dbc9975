//! Publishes the feature level that each peer supports, and stops this node if its build is too old for the mesh's level.

use super::Election;
use crate::dictionary::check_supported;
use keyval_types::{FeatureLevel, Incarnation, NodeId};

impl Election {
    /// Makes this node behave like a build whose highest feature level is `supported`, so that the simulator can run mixed
    /// versions.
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

    /// Copies the feature levels that peers support into the local dictionary, which is then published again. Skipped unless an
    /// upgrade is under way, that is, this build supports more than the committed level.
    pub(super) fn attach_reported_levels(&mut self) {
        if self.dictionary().is_none_or(|dictionary| dictionary.feature_level() >= self.supported_level) {
            return;
        }
        // Record this node's own level under the highest incarnation, so that no other report can override it.
        self.reported_levels.insert(self.config.me, Incarnation(u64::MAX), self.supported_level);
        if self.dictionary().is_some_and(|dictionary| !dictionary.reported.is_same(&self.reported_levels))
            && let Some(dictionary) = self.node.mut_store().dictionary_mut()
        {
            dictionary.reported.clone_from(&self.reported_levels);
        }
    }

    /// Ends the process if this build does not support the given feature level.
    pub(super) fn end_unless_supported(&mut self, level: FeatureLevel) {
        if let Err(reason) = check_supported(level, self.supported_level) {
            self.exit(reason);
        }
    }
}
