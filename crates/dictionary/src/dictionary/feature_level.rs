//! The mesh's feature level, which gates new formats and commands until all nodes are upgraded, and which nodes hold it back.
//!
//! Each handshake tells a node the highest level that its peer supports. Once the commander knows that every node on the
//! roster supports a higher level and is up, it proposes `Command::RaiseFeatureLevel`.
//!
//! - The committed level is replicated state. It never falls.
//! - What peers support is local knowledge. Replicating it would take a Raft command that old nodes cannot read.
//! - A node that is too old for the committed level is refused at the handshake.
//! - If such a node gets the log anyway (it connected just before the commit, or was downgraded on its data directory), it
//!   exits at the raising entry or at the snapshot. It applies nothing that follows them.

use std::collections::BTreeMap;
use std::fmt;

use crate::compatibility::Compatibility;
use crate::dictionary::Dictionary;
use keyval_messages::client::Reply;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{Member, MemberState};
use keyval_types::{FeatureLevel, GatedCommand, Incarnation, NodeId};

/// The highest feature level that each node supports, as reported by its newest known incarnation.
#[derive(Clone, Debug, Default)]
pub struct ReportedLevels(BTreeMap<NodeId, (Incarnation, FeatureLevel)>);

impl ReportedLevels {
    /// Records the feature level that a node supports, unless a later incarnation of the node has already reported one.
    pub fn insert(&mut self, node: NodeId, incarnation: Incarnation, level: FeatureLevel) {
        let known = self.0.entry(node).or_insert((incarnation, level));
        if known.0 <= incarnation {
            *known = (incarnation, level);
        }
    }

    /// Whether the node has reported a level.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// Whether any node has reported a lower level than this.
    pub fn has_any_below(&self, level: FeatureLevel) -> bool {
        self.0.values().any(|(_, supported)| *supported < level)
    }

    /// Drops the reports of the nodes that have left the roster.
    pub fn forget_removed(&mut self, dictionary: &Dictionary) {
        self.0.retain(|node, _| !dictionary.gone.contains_key(node));
    }

    /// Whether both have the same reports.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    /// The feature level that a member supports. A report from an earlier incarnation is ignored: the node may have been downgraded
    /// since.
    fn of(&self, member: &Member) -> Option<FeatureLevel> {
        let (incarnation, level) = self.0.get(&member.node.id)?;
        (*incarnation >= member.node.incarnation).then_some(*level)
    }
}

/// Always equal: the reported levels are local to each node, so they must not affect the comparison of two dictionaries.
impl PartialEq for ReportedLevels {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReportedLevels {}

/// The mesh has not committed a feature level that a command needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureLevelTooLow {
    /// The feature level that the command needs.
    pub required: FeatureLevel,
    /// The feature level that the mesh has committed.
    pub committed: FeatureLevel,
    /// Sorted names of the nodes to upgrade or to start. Empty while the commander is about to commit the level.
    pub nodes: Vec<String>,
}

impl fmt::Display for FeatureLevelTooLow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "needs feature level {}, but the mesh is at level {}; ", self.required, self.committed)?;
        if self.nodes.is_empty() {
            return f.write_str("all nodes support it, so try again in a moment");
        }
        write!(f, "upgrade or start {}", self.nodes.join(", "))
    }
}

impl std::error::Error for FeatureLevelTooLow {}

/// Checks that a build can take part in a mesh at the committed level.
pub fn check_supported(committed: FeatureLevel, supported: FeatureLevel) -> Result<(), String> {
    if committed <= supported {
        return Ok(());
    }
    Err(format!(
        "the mesh has committed feature level {committed}, but this node supports only level {supported}; upgrade this node"
    ))
}

impl Dictionary {
    /// The feature level that the mesh has committed through Raft. Nodes may use only features up to this level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Checks that the mesh may use a feature level. Success costs one comparison.
    ///
    /// # Errors
    /// When the committed level is lower. The error names the nodes to upgrade.
    #[inline]
    pub fn require_feature_level(&self, required: FeatureLevel) -> Result<(), FeatureLevelTooLow> {
        if required <= self.feature_level { Ok(()) } else { Err(self.too_low(required)) }
    }

    /// Checks that the mesh has committed the feature level that a data command needs. No range is
    /// served below [`FeatureLevel::OLDEST_LIVE`], so an older command waits instead of being refused.
    ///
    /// # Errors
    /// The error reply, when the command's level is not committed.
    pub fn check_command(&self, command: &impl GatedCommand) -> Result<(), Reply> {
        if command.level() <= FeatureLevel::OLDEST_LIVE {
            return Ok(());
        }
        let refusal = |why| Reply::error(format!("ERR '{}' {why}", command.name()));
        self.require_feature_level(command.level()).map_err(refusal)
    }

    #[cold]
    fn too_low(&self, required: FeatureLevel) -> FeatureLevelTooLow {
        let mut nodes: Vec<String> = self.holding_back(required).map(|member| member.node.name.clone()).collect();
        nodes.sort();
        FeatureLevelTooLow { required, committed: self.feature_level, nodes }
    }

    /// The nodes that keep the mesh from reaching a feature level, because they are down or have not reported support for it.
    pub fn holding_back(&self, level: FeatureLevel) -> impl Iterator<Item = &Member> {
        self.roster.values().filter(move |member| self.ready_level(member) < level)
    }

    /// The highest feature level that every node is ready for, if that is above the committed level.
    pub fn next_feature_level(&self) -> Option<FeatureLevel> {
        let lowest = self.roster.values().map(|member| self.ready_level(member)).min()?;
        (lowest > self.feature_level).then_some(lowest)
    }

    /// The highest feature level that a member is ready for. A node that is down stays at the committed level, because an operator
    /// may be downgrading it.
    fn ready_level(&self, member: &Member) -> FeatureLevel {
        let is_up = matches!(member.standing, MemberState::Up | MemberState::Draining) && !member.is_dead();
        self.reported.of(member).filter(|_| is_up).map_or(self.feature_level, |level| level.max(self.feature_level))
    }

    /// The peer protocol versions that a node may use in this mesh, out of those that its build supports.
    ///
    /// An older release would serve below [`FeatureLevel::OLDEST_LIVE`], so there it is no peer.
    pub fn allowed_protocol_versions(&self, (oldest, newest): (u16, u16)) -> (u16, u16) {
        if self.feature_level < FeatureLevel::OLDEST_LIVE {
            return (newest, newest);
        }
        (oldest.max(self.feature_level.protocol_version()), newest)
    }

    /// The dictionary of a mesh that was founded at this level, for the tests of other state machines.
    #[cfg(any(test, feature = "test-util"))]
    pub fn with_feature_level(mut self, level: FeatureLevel) -> Self {
        self.feature_level = level;
        self.compatibility = Compatibility::of_level(level);
        self
    }

    pub(super) fn raise_feature_level(&mut self, level: FeatureLevel) -> Result<Vec<Event>, String> {
        if level <= self.feature_level {
            return Err(format!("the feature level is already {}", self.feature_level));
        }
        self.feature_level = level;
        // The releases below that level know no `compatibility`, and use their own defaults.
        if level < FeatureLevel::COMPATIBILITY {
            self.compatibility = Compatibility::of_level(level);
        }
        let text = format!("feature level {level} is committed; builds that do not support it are refused from now on");
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dictionary::tests::{candidate, changed, refused, stand};
    use keyval_messages::ownership::{Command, MeshSettings};
    use keyval_types::MeshId;
    use keyval_wire::codec;

    const BASE: FeatureLevel = FeatureLevel::BASE;
    const TWO: FeatureLevel = FeatureLevel(2);

    /// Builds a mesh of three running nodes at the base feature level. `levels` has the highest level that each node reports.
    fn base_mesh(levels: [u16; 3]) -> Dictionary {
        let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
        let mut dictionary = Dictionary::bootstrap_at(BASE, MeshId(7), settings, candidate(1, 1));
        for id in 2..=3 {
            changed(&mut dictionary, Command::Admit(candidate(id, 1)));
            changed(&mut dictionary, stand(id, MemberState::Up));
        }
        for (id, level) in (1..).zip(levels) {
            dictionary.reported.insert(NodeId(id), Incarnation(1), FeatureLevel(level));
        }
        dictionary
    }

    fn to_upgrade(dictionary: &Dictionary) -> Vec<String> {
        dictionary.require_feature_level(TWO).expect_err("the level is not committed").nodes
    }

    #[test]
    fn a_new_mesh_starts_at_the_highest_level() {
        let dictionary = Dictionary::bootstrap(MeshId(7), MeshSettings::default(), candidate(1, 1));
        assert_eq!(dictionary.require_feature_level(FeatureLevel::HIGHEST), Ok(()));
    }

    #[test]
    fn the_error_names_the_nodes_to_upgrade() {
        let dictionary = base_mesh([2, 1, 1]);
        assert_eq!((dictionary.require_feature_level(BASE), dictionary.next_feature_level()), (Ok(()), None));
        assert_eq!(
            dictionary.require_feature_level(TWO).unwrap_err().to_string(),
            "needs feature level 2, but the mesh is at level 1; upgrade or start n2, n3"
        );
    }

    #[test]
    fn the_next_level_is_the_lowest_that_all_support_and_counts_once_committed() {
        let mut dictionary = base_mesh([3, 2, 3]);
        assert_eq!((dictionary.next_feature_level(), to_upgrade(&dictionary)), (Some(TWO), Vec::new()));
        changed(&mut dictionary, Command::RaiseFeatureLevel(TWO));
        assert_eq!((dictionary.require_feature_level(TWO), dictionary.next_feature_level()), (Ok(()), None));
        refused(&mut dictionary, Command::RaiseFeatureLevel(TWO));
        refused(&mut dictionary, Command::RaiseFeatureLevel(BASE));
    }

    #[test]
    fn the_previous_release_is_a_peer_only_at_its_own_level() {
        let allowed =
            |level| base_mesh([1; 3]).with_feature_level(FeatureLevel(level)).allowed_protocol_versions((15, 16));
        assert_eq!([1, 12, 13, 14].map(allowed), [(16, 16), (16, 16), (15, 16), (16, 16)]);
    }

    #[test]
    fn a_node_that_is_down_holds_the_level_back() {
        let mut dictionary = base_mesh([2, 2, 2]);
        changed(&mut dictionary, stand(3, MemberState::Suspect));
        assert_eq!((dictionary.next_feature_level(), to_upgrade(&dictionary)), (None, vec!["n3".into()]));
    }

    #[test]
    fn only_the_report_of_the_newest_incarnation_counts() {
        let mut downgraded = base_mesh([2, 2, 2]);
        downgraded.reported.insert(NodeId(3), Incarnation(2), BASE);
        downgraded.reported.insert(NodeId(3), Incarnation(1), TWO);
        assert_eq!(to_upgrade(&downgraded), ["n3"]);

        let mut restarted = base_mesh([2, 2, 2]);
        changed(&mut restarted, Command::Admit(candidate(3, 2)));
        let (node, incarnation) = (NodeId(3), Incarnation(2));
        changed(
            &mut restarted,
            Command::Stand { node, incarnation, standing: MemberState::Up, evidence: String::new() },
        );
        assert_eq!(to_upgrade(&restarted), ["n3"]);
    }

    #[test]
    fn snapshots_keep_the_level_and_one_above_the_highest_is_refused() {
        let mut dictionary = base_mesh([1, 1, 1]);
        let reread = |dictionary: &Dictionary| codec::decode::<Dictionary>(&codec::encode(dictionary));
        assert_eq!(reread(&dictionary).unwrap().feature_level(), BASE);
        changed(&mut dictionary, Command::RaiseFeatureLevel(TWO));
        dictionary.jump_for_take_over();
        assert_eq!(reread(&dictionary).unwrap().feature_level(), TWO);
        changed(&mut dictionary, Command::RaiseFeatureLevel(FeatureLevel(FeatureLevel::HIGHEST.0 + 1)));
        assert!(reread(&dictionary).unwrap_err().to_string().contains("upgrade this node"));
    }
}
