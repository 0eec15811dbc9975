//! Changes that tests of other machines make to a dictionary without going through the commander.

use std::sync::Arc;

use keyval_keymap::GroupTable;
use keyval_messages::ownership::{Addresses, NodeDescriptor, Role};
use keyval_types::{Incarnation, NodeId};

use super::Dictionary;

impl Dictionary {
    /// The dictionary with another table of groups, whose ranges need not exist.
    pub fn with_unchecked_groups(&self, table: GroupTable) -> Self {
        Self { groups: Arc::new(table), ..self.clone() }
    }
}

/// The descriptor of a drone for tests.
pub fn candidate(id: u64, incarnation: u64) -> NodeDescriptor {
    NodeDescriptor {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
        name: format!("n{id}"),
        addresses: Addresses {
            peer: format!("10.0.0.{id}:16234"),
            client: format!("10.0.0.{id}:6234"),
            cluster: format!("10.0.0.{id}:7234"),
            console: format!("10.0.0.{id}:8234"),
        },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}
