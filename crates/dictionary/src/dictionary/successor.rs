//! Recognizes a node that has returned with an empty disk.
//!
//! Such a node has a new id, but the name and peer address of its predecessor. While both are on the roster, the later one's name
//! has a suffix made of its id.

use crate::dictionary::Dictionary;
use keyval_messages::ownership::{Member, NodeDescriptor};
use keyval_types::{FeatureLevel, NodeId};

impl Dictionary {
    /// The node that replaces `member` after a restart with an empty disk: another node with the same name and peer address that is
    /// not suspected.
    pub fn successor(&self, member: &Member) -> Option<&Member> {
        self.roster.values().find(|other| {
            other.node.id != member.node.id
                && other.node.addresses.peer == member.node.addresses.peer
                && configured_name(&other.node) == configured_name(&member.node)
                && other.serves()
        })
    }

    /// Gives the name of a node that is being removed to the node that replaced it at the same address. This is gated by the
    /// feature level, because older builds do not rename, and all nodes must apply a command alike.
    pub(super) fn pass_name_to_successor(&mut self, removed: NodeId) {
        let member = &self.roster[&removed];
        if self.feature_level < FeatureLevel::REJOINING || member.node.name != configured_name(&member.node) {
            return;
        }
        let Some(successor) = self.successor(member).map(|successor| successor.node.id) else { return };
        let name = member.node.name.clone();
        self.roster.get_mut(&successor).expect("found on the roster").node.name = name;
    }
}

/// The suffixes that can make a duplicate node name unique, in order of preference: the last four digits of the id, then the whole
/// id.
pub(super) fn name_suffixes(id: NodeId) -> [String; 2] {
    let hex = id.to_string();
    [format!("-{}", &hex[hex.len() - 4..]), format!("-{hex}")]
}

/// The node's configured name, without any suffix that was added to make it unique.
fn configured_name(node: &NodeDescriptor) -> &str {
    name_suffixes(node.id).iter().find_map(|suffix| node.name.strip_suffix(suffix)).unwrap_or(&node.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dictionary::tests::{candidate, changed};
    use keyval_messages::ownership::{Cause, Command, MeshSettings};
    use keyval_types::MeshId;
    use keyval_wire::codec;

    fn returned() -> NodeDescriptor {
        NodeDescriptor { id: NodeId(0x22), ..candidate(2, 1) }
    }

    /// Builds the dictionary that results from admitting node 2, admitting `newcomer`, and then removing node 2.
    fn after_removal(level: FeatureLevel, newcomer: NodeDescriptor, cause: fn(NodeId) -> Cause) -> Dictionary {
        let mut dictionary = Dictionary::bootstrap_at(level, MeshId(7), MeshSettings::default(), candidate(1, 1));
        changed(&mut dictionary, Command::Admit(candidate(2, 1)));
        changed(&mut dictionary, Command::Admit(newcomer));
        changed(&mut dictionary, Command::Remove { node: NodeId(2), cause: cause(NodeId(2)) });
        dictionary
    }

    #[test]
    fn a_successor_inherits_the_name_once_every_node_would_agree() {
        let dictionary = after_removal(FeatureLevel::REJOINING, returned(), Cause::Restarted);
        assert_eq!(dictionary.name_of(returned().id), "n2");
        assert!(dictionary.matches_roster(&returned()));
        assert_eq!(after_removal(FeatureLevel::BASE, returned(), Cause::Restarted).name_of(returned().id), "n2-0022");
    }

    #[test]
    fn a_namesake_at_another_address_is_no_successor() {
        let namesake = NodeDescriptor { addresses: candidate(3, 1).addresses, ..returned() };
        assert_eq!(after_removal(FeatureLevel::HIGHEST, namesake, Cause::Dropped).name_of(returned().id), "n2-0022");
    }

    #[test]
    fn a_snapshot_records_whether_a_node_expired_or_was_dropped() {
        let has_expired = |level, cause| {
            let snapshot = codec::encode(&after_removal(level, candidate(3, 1), cause));
            codec::decode::<Dictionary>(&snapshot).expect("a snapshot").expired().contains(&NodeId(2))
        };
        for level in [FeatureLevel::BASE, FeatureLevel::HIGHEST] {
            assert!(has_expired(level, Cause::Expired) && has_expired(level, Cause::Restarted));
            assert!(!has_expired(level, Cause::Dropped) && !has_expired(level, Cause::Drained));
        }
    }
}
