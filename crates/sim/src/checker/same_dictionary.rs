//! Nodes that have the same version of the dictionary have the same dictionary.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_dictionary::Dictionary;
use keyval_types::{NodeId, Version};

/// How many dictionary versions the checker remembers. A node that lags further behind is not compared with the others.
const MAX_VERSIONS: usize = 4096;

/// Checks that all nodes that publish the same dictionary version have equal dictionaries.
#[derive(Debug, Default)]
pub struct SameDictionary {
    first: BTreeMap<Version, (NodeId, Arc<Dictionary>)>,
}

impl Checker for SameDictionary {
    fn name(&self) -> &'static str {
        "same_dictionary"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Published { node, published, .. } = fact else { return Ok(()) };
        let new = &published.dictionary;
        let (first, known) = self.first.entry(new.version).or_insert_with(|| (*node, new.clone()));
        if !Arc::ptr_eq(known, new) && known != new {
            return Err(format!("{first:?} and {node:?} know different dictionaries of version {}", new.version));
        }
        if self.first.len() > MAX_VERSIONS {
            self.first.pop_first();
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use keyval_dictionary::Published;
    use keyval_messages::ownership::{Addresses, Command, MemberState, MeshSettings, NodeDescriptor, Role};
    use keyval_types::{Epoch, Incarnation, MeshId};

    /// The dictionary of a mesh of `nodes` drones, in which the first holds all 16 ranges.
    pub(in crate::checker) fn dictionary(nodes: u64) -> Dictionary {
        let candidate = |id: u64| NodeDescriptor {
            id: NodeId(id),
            incarnation: Incarnation(1),
            name: format!("n{id}"),
            addresses: Addresses { peer: format!("n{id}:16234"), ..Addresses::default() },
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        };
        let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
        let mut dictionary = Dictionary::bootstrap(MeshId(1), settings, candidate(1));
        for id in 2..=nodes {
            dictionary.apply(&Command::Admit(candidate(id)));
            let evidence = String::new();
            let (node, incarnation, standing) = (NodeId(id), Incarnation(1), MemberState::Up);
            dictionary.apply(&Command::Stand { node, incarnation, standing, evidence });
        }
        dictionary.version = Version(1);
        dictionary
    }

    /// The published state of a node in a test mesh of `nodes` drones, after `change` has modified it.
    pub(in crate::checker) fn published(nodes: u64, change: impl FnOnce(&mut Published)) -> Arc<Published> {
        let mut published = Published {
            dictionary: Arc::new(dictionary(nodes)),
            term: Default::default(),
            commander: None,
            commanding: false,
            seats: Default::default(),
        };
        change(&mut published);
        Arc::new(published)
    }

    #[test]
    fn two_dictionaries_of_one_version_are_found() {
        let mut checker = SameDictionary::default();
        let mut publish = |node, published: &Arc<Published>| {
            checker.observe(Time(0), &Fact::Published { node: NodeId(node), life: Incarnation(1), published })
        };
        let other = published(1, |published| {
            Arc::make_mut(&mut Arc::make_mut(&mut published.dictionary).chains[5]).epoch = Epoch(2);
        });
        assert!(publish(1, &published(1, |_| ())).is_ok());
        assert!(publish(2, &published(1, |_| ())).is_ok());
        assert!(publish(3, &other).unwrap_err().contains("version 1"));
    }
}
