//! What operators see of key groups. `MESH GROUP LIST` and the console's API reply with a [`GroupsReport`] in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::MoveProgress;

/// The key groups of a mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupsReport {
    /// Whether the commander learns groups (`groups.auto`).
    pub auto: bool,
    /// All groups, in the order of their ranges.
    pub groups: Vec<GroupReport>,
    /// The patterns that are not learned.
    pub forbidden: Vec<String>,
    /// The cross-range work that no group serves, the most frequent first.
    pub ungrouped: Vec<UngroupedWork>,
    /// The nodes that have reported to the commander, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<String, NodeShare>,
}

/// A node's part of the data and the traffic of the nodes that report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeShare {
    /// The memory of all its replicas.
    pub bytes: u64,
    /// Its part of all bytes, from 0 to 1.
    pub bytes_share: f64,
    /// The commands in the ranges that it heads. None for a second after their number has changed.
    pub commands_per_second: Option<f64>,
    /// Its part of all commands, from 0 to 1.
    pub load_share: Option<f64>,
}

/// One key group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupReport {
    /// The group's name.
    pub name: String,
    /// `operator`, `learned` or `kept`.
    pub origin: String,
    /// `joining` or `leaving` if any of its rules is, and otherwise `settled`.
    pub state: String,
    /// Its prefixes, each with a `*` behind it, and its exact keys.
    pub patterns: Vec<String>,
    /// Why it exists.
    pub reason: String,
    /// The number of its range.
    pub range: u16,
    /// The name of that range's head.
    pub head: Option<String>,
    /// The keys in its range. This and the following figures are None until the head has reported them.
    pub keys: Option<u64>,
    /// The memory of those keys.
    pub bytes: Option<u64>,
    /// The commands that its range runs.
    pub commands_per_second: Option<f64>,
    /// The transactions, scripts and multi-key commands that its range runs by itself, and that would otherwise need a coordinator.
    pub saved_per_second: Option<f64>,
    /// Present while its keys move.
    pub progress: Option<MoveProgress>,
}

/// Key families that are used together across ranges.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UngroupedWork {
    /// The families, written like patterns.
    pub families: Vec<String>,
    /// The cross-range transactions that use them.
    pub per_second: f64,
    /// Why they have no group.
    pub reason: String,
}
