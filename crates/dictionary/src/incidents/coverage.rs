//! How well a dictionary's ranges are covered by working replicas.

use std::collections::BTreeMap;

use crate::dictionary::Dictionary;
use keyval_messages::ownership::{Replica, ReplicaState};
use keyval_types::{Incarnation, NodeId};

#[derive(Clone, Copy, Debug)]
pub(super) struct Coverage {
    /// The ranges whose head is suspected or dead.
    pub unserved: usize,
    /// The ranges with fewer working replicas than the roster's drones could give them. Unlike the dictionary's own count, this
    /// includes those whose failed replica is still in the chain.
    pub under_replicated: usize,
    pub is_moving: bool,
    pub lacks_drones: bool,
}

impl Coverage {
    pub fn of(dictionary: &Dictionary) -> Self {
        let serving = dictionary.drones().filter(|member| member.serves());
        let working: BTreeMap<NodeId, Incarnation> = serving.map(|it| (it.node.id, it.node.incarnation)).collect();
        let works = |replica: &Replica| working.get(&replica.node) == Some(&replica.incarnation);
        let wanted = wanted_copies(dictionary);
        let lacks_drones = wanted < usize::from(dictionary.settings.factor);
        let mut coverage = Self { unserved: 0, under_replicated: 0, is_moving: false, lacks_drones };
        for chain in &dictionary.chains {
            let copies = chain.serving().filter(|replica| works(replica)).count();
            coverage.unserved += usize::from(!chain.head().is_some_and(works));
            coverage.under_replicated += usize::from(copies < wanted);
            coverage.is_moving |= chain.holders.iter().any(|replica| replica.state != ReplicaState::Serving);
        }
        coverage
    }

    pub fn is_exposed(self) -> bool {
        self.unserved > 0 || self.under_replicated > 0
    }
}

/// The replication factor, or the number of drones that stay if that is lower.
pub(super) fn wanted_copies(dictionary: &Dictionary) -> usize {
    dictionary.drones().filter(|member| !member.drains).count().min(usize::from(dictionary.settings.factor))
}
