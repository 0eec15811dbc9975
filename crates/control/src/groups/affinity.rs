//! The nodes to which the heads of pinned and group ranges have followed their clients. `following` decides them.
//!
//! They are part of the dictionary, so that every commander and every preview computes the same plan.

use std::collections::BTreeMap;

use keyval_types::{NodeId, RangeId};
use serde::{Deserialize, Serialize};

/// The node that should head a range, because it receives most of the range's commands from clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// The node.
    pub node: NodeId,
    /// Its part of the commands when it was chosen.
    pub percent: u8,
    /// The range's commands per second at that time.
    pub commands: u64,
    /// How often the node has changed in quick succession. Each change doubles the wait before the next.
    pub changes: u8,
}

/// The affinity of each pinned or group range that has one.
pub type Affinities = BTreeMap<RangeId, Affinity>;
