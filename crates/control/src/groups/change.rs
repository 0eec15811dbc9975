//! The changes to the table of key groups. They travel to the commander and through the Raft log as the value of an internal setting.

use keyval_keymap::{GroupOrigin, Pattern};
use keyval_messages::ownership::{Command, Order};
use keyval_types::RangeId;
use serde::{Deserialize, Serialize};

use super::{Affinity, Footprints};
use crate::memory_rules::RuleEdit;
use crate::setting_value;

/// A change to the table of key groups. The variants are numbered in the Raft log, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupChange {
    /// Creates a group, or adds patterns to it. A pattern of that group that is leaving turns back.
    Add {
        /// The group's name.
        name: String,
        /// The keys that join.
        patterns: Vec<Pattern>,
        /// `Operator` or `Learned`. The commander changes only groups that are still `Learned`.
        origin: GroupOrigin,
        /// Why, for the event and for operators.
        reason: String,
    },
    /// Lets all rules of a group leave, also those that are still joining.
    Remove {
        /// The group's name.
        name: String,
        /// As for `Add`.
        origin: GroupOrigin,
        /// Why, for the event and for operators.
        reason: String,
    },
    /// Keeps the commander from dissolving a learned group.
    Keep(String),
    /// Dissolves the learned groups that overlap these patterns, and keeps them from being learned again.
    Forbid(Vec<Pattern>),
    /// Withdraws `Forbid` for these patterns.
    Allow(Vec<Pattern>),
    /// Moves database 0 into its pinned range or out of it.
    Pin(bool),
    /// The sources have no more keys of the group's rules whose state began with this version of the table or earlier.
    Settle {
        /// The group's name.
        name: String,
        /// The version of the table under which the sweep began.
        version: u64,
    },
    /// Replaces the figures by which ranges are placed. The table and its version stay as they are.
    Weigh(Footprints),
    /// Changes the memory rule of a database or group. A learned group that gets one is kept. The table's version stays as it is.
    Memory(RuleEdit),
    /// Has a node head a pinned or group range from now on. The table and its version stay as they are.
    Follow(RangeId, Affinity),
    /// Leaves the head of a range to placement again, for this reason.
    Unfollow(RangeId, String),
}

impl GroupChange {
    /// The name of the internal setting. No operator can set it.
    pub const KEY: &'static str = "groups.change";

    /// The order that asks the commander for the change.
    pub fn to_order(&self) -> Order {
        Order::Configure { key: Self::KEY.into(), value: self.to_value() }
    }

    /// The command with which the commander proposes the change.
    pub fn to_command(&self) -> Command {
        Command::Configure { key: Self::KEY.into(), value: self.to_value() }
    }

    /// CBOR in hexadecimal.
    fn to_value(&self) -> String {
        setting_value::encode(self)
    }

    /// The change in the value of [`GroupChange::KEY`]. None if the value is malformed.
    pub fn from_value(value: &str) -> Option<Self> {
        setting_value::decode(value)
    }
}
