//! Publishes the feature level that each peer supports, and stops this node if its build is too old for the mesh's level.
//!
//! A mesh is *obsolete* while it is below [`FeatureLevel::OLDEST_LIVE`], or has a lower `compatibility`.
//! Its leader upgrades it although nodes may be absent, and commands only afterwards. Every chain
//! needs a commander after a full stop, so no range is served meanwhile.
//!
//! An obsolete mesh must have had a full stop. Below that level, its nodes connect to no older build.
//! With a lower `compatibility`, a node exits once it is sure that an older build is running.

use super::{Effect, Election};
use keyval_dictionary::check_supported;
use std::time::Duration;

use keyval_messages::events::EventKind;
use keyval_messages::ownership::Command;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId};

/// A node that has run for this long has dialled every peer, and has exited if one was too old.
const FIRST_CONTACT_TIME: Duration = Duration::from_secs(4);

const OLDER_DEFAULTS: &str = "release 0.7.0 is running in this mesh with the defaults of an earlier one. Start this node's previous \
    release again, and run `keyval ctl compatibility 0.7` with it first. Or stop all nodes, and then start them with this release";

const NEW_DEFAULTS: &str = "the mesh takes the present defaults; CHANGELOG.md lists those that differ, under 0.8.0";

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

    pub(super) fn is_obsolete(&self) -> bool {
        self.dictionary().is_some_and(|dictionary| dictionary.is_obsolete())
    }

    /// Exits if an obsolete mesh has admitted this process, as only a commander of an older build does. A lower `compatibility`
    /// alone proves nothing, because this node's log may lack the entry that raises it.
    pub(super) fn end_if_admitted_while_obsolete(&mut self) {
        let member = self.dictionary().and_then(|dictionary| dictionary.member(self.config.me));
        if self.is_obsolete() && member.is_some_and(|member| member.node.incarnation == self.config.incarnation) {
            self.exit(OLDER_DEFAULTS.into());
        }
    }

    /// Has the leader of an obsolete mesh propose the next step of its upgrade, unless an entry is still in flight.
    pub(super) fn upgrade_obsolete_mesh(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let is_idle = self.storage().applied().index == self.node.raft.raft_log.last_index();
        if !self.is_obsolete() || !is_idle || !self.is_commanding() {
            return;
        }
        // A sole voter is elected at once, and would lock out the older nodes that it has yet to meet.
        let has_met = |node: &NodeId| self.reported_levels.contains(*node);
        let has_met_all = self.dictionary().is_some_and(|dictionary| dictionary.roster.keys().all(has_met));
        if !has_met_all && now.since(self.started) < FIRST_CONTACT_TIME {
            return;
        }
        if self.reported_levels.has_any_below(FeatureLevel::HOSTS) {
            return self.exit(OLDER_DEFAULTS.into());
        }
        let command = match self.dictionary().expect("an obsolete mesh has a dictionary").next_upgrade_step() {
            Ok(command) => command,
            Err(why) => {
                return self.exit(format!("cannot upgrade the users ({why}); delete some with the previous release"));
            }
        };
        let changes_defaults = matches!(command, Command::Configure { .. });
        let data = self.encode_entry(Some(command.into()));
        // A refused proposal is repeated in a later step.
        if self.node.propose(Vec::new(), data).is_ok() && changes_defaults {
            self.note(EventKind::SettingChanged, None, NEW_DEFAULTS.into(), effects);
        }
    }

    /// Ends the process if this build does not support the given feature level.
    pub(super) fn end_unless_supported(&mut self, level: FeatureLevel) {
        if let Err(reason) = check_supported(level, self.supported_level) {
            self.exit(reason);
        }
    }
}
