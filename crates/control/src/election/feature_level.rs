//! Publishes the feature level that each peer supports, and stops this node if its build is too old for the mesh's level.
//!
//! A mesh below [`FeatureLevel::OLDEST_LIVE`] has had a full stop, because its nodes connect to no
//! older build. Its leader raises the level although nodes may be absent, and commands only
//! afterwards. Every chain needs a commander after a full stop, so no range is served below that level.

use super::Election;
use crate::dictionary::check_supported;
use std::time::Duration;

use keyval_messages::ownership::Command;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId};

/// A node that has run for this long has dialled every peer, and has exited if one was too old.
const FIRST_CONTACT_TIME: Duration = Duration::from_secs(4);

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

    /// Whether the mesh has yet to reach the lowest level at which it serves.
    pub(super) fn is_level_obsolete(&self) -> bool {
        self.dictionary().is_some_and(|dictionary| dictionary.feature_level() < FeatureLevel::OLDEST_LIVE)
    }

    /// Has the leader of such a mesh raise its level, unless an entry is still in flight.
    pub(super) fn raise_obsolete_level(&mut self, now: Instant) {
        let is_idle = self.storage().applied().index == self.node.raft.raft_log.last_index();
        if !self.is_level_obsolete() || !is_idle || !self.is_commanding() {
            return;
        }
        // A sole voter is elected at once, and would lock out the older nodes that it has yet to meet.
        let has_met = |node: &NodeId| self.reported_levels.contains(*node);
        let has_met_all = self.dictionary().is_some_and(|dictionary| dictionary.roster.keys().all(has_met));
        if !has_met_all && now.since(self.started) < FIRST_CONTACT_TIME {
            return;
        }
        let data = self.encode_entry(Some(Command::RaiseFeatureLevel(FeatureLevel::OLDEST_LIVE).into()));
        // A refused proposal is repeated in a later step.
        let _ = self.node.propose(Vec::new(), data);
    }

    /// Ends the process if this build does not support the given feature level.
    pub(super) fn end_unless_supported(&mut self, level: FeatureLevel) {
        if let Err(reason) = check_supported(level, self.supported_level) {
            self.exit(reason);
        }
    }
}
