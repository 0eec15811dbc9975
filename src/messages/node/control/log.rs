//! The contents of the Raft log.

use std::collections::BTreeMap;

use keyval_types::{NodeId, RangeId, Version};
use serde::{Deserialize, Serialize};

use super::backup_change::BackupChange;
use super::group_change::GroupChange;
use super::index_change::IndexChange;
use super::regroup::Regroup;
use super::report::Report;
use crate::events::Observations;
use crate::ownership::Command;

/// A change of the dictionary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proposal {
    /// Changes the roster, chains, settings, scripts or users.
    Command(Command),
    /// Changes the key groups or memory rules. Needs feature level 9.
    Groups(GroupChange),
    /// Changes the state of the scheduled backups. Needs feature level 9.
    Backups(BackupChange),
    /// Ends the change of the lease terms that began in this version, and no later one.
    EndTransition(Version),
    /// Splits or merges shards. Needs feature level 10.
    Regroup(Regroup),
    /// Records how many workers these drones have. Needs feature level 10.
    Workers(Vec<(NodeId, u16)>),
    /// Changes the search indexes. Needs feature level 10.
    Indexes(IndexChange),
    /// Records a report. Needs feature level 10.
    Report(Box<Report>),
    /// Lets these damaged ranges be served, without their keys. Needs feature level 14.
    AcceptLoss(Vec<RangeId>),
    /// Divides the slots among the drones. Needs feature level 14.
    AssignSlots(SlotOwners),
}

/// The drone that cluster clients are sent to for each slot, while that drone is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotOwners {
    /// The drones among which the slots were divided, with their weights.
    pub drones: BTreeMap<NodeId, u32>,
    /// The owner of each sharded range.
    pub ranges: Vec<NodeId>,
}

impl Proposal {
    /// The command, if the proposal is one.
    pub fn command(&self) -> Option<&Command> {
        if let Self::Command(command) = self { Some(command) } else { None }
    }
}

impl From<Command> for Proposal {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

/// An entry of the Raft log that is neither empty nor a change of the voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The commander's time at the proposal, in Unix milliseconds. None below feature level 7.
    pub wall_ms: Option<u64>,
    /// Events that nodes have observed. They enter the history before those of the proposal.
    pub observations: Vec<Observations>,
    /// None if the entry only carries observations.
    pub proposal: Option<Proposal>,
}
