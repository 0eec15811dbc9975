//! The changes to the table of key groups, which travel to the commander and through the Raft log.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU16;

use bytes::Bytes;
use keyval_types::{NodeId, RangeId};
use serde::{Deserialize, Serialize};

use super::footprints::Footprints;
use super::rule_edit::RuleEdit;
use super::{MeshOrder, Proposal};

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
    /// Spreads a mesh that `placement.spread = auto` has kept packed, for this reason. Needs
    /// feature level 10. The table and its version stay as they are.
    Spread(String),
    /// Like `Spread`, but the shard's memory is running out, so moves are not throttled.
    SpreadUrgently(String),
    /// Sets the most ranges in a shard of a spread mesh, which bounds its bytes. Only release
    /// 0.4.0 orders it. The table and its version stay as they are.
    LimitShards(NonZeroU16),
    /// The moves of `SpreadUrgently` have ended, or cannot go on.
    EndUrgency,
}

impl GroupChange {
    /// The order that asks the commander for the change.
    pub fn to_order(&self) -> MeshOrder {
        MeshOrder::Groups(self.clone())
    }

    /// What the commander proposes for the change.
    pub fn to_proposal(&self) -> Proposal {
        Proposal::Groups(self.clone())
    }
}

/// The keys of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Pattern {
    /// The keys without a hash tag that begin with these bytes, of which there is at least one.
    Prefix(Bytes),
    /// This key, which has no hash tag.
    Key(Bytes),
    /// All keys, with or without a hash tag. Only the group that pins database 0 has this pattern, and no other group exists beside it.
    All,
}

impl Pattern {
    /// The bytes with which all matching keys begin.
    pub fn start(&self) -> &[u8] {
        match self {
            Self::Prefix(bytes) | Self::Key(bytes) => bytes,
            Self::All => &[],
        }
    }

    /// Whether a key belongs to the pattern.
    #[inline]
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix) && !has_hash_tag(key),
            Self::Key(only) => only == key,
            Self::All => true,
        }
    }

    /// Whether some key could belong to both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        let covers = |one: &Self, other: &Self| !matches!(one, Self::Key(_)) && other.start().starts_with(one.start());
        self == other || covers(self, other) || covers(other, self)
    }
}

/// Shows a prefix with a `*` behind it. Bytes that are not printable ASCII are escaped.
impl fmt::Display for Pattern {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.start().escape_ascii(), if matches!(self, Self::Key(_)) { "" } else { "*" })
    }
}

/// Whether only a part of the key decides its slot.
fn has_hash_tag(key: &[u8]) -> bool {
    let after_brace = key.iter().position(|byte| *byte == b'{').map(|open| &key[open + 1..]);
    after_brace.and_then(|rest| rest.iter().position(|byte| *byte == b'}')).is_some_and(|length| length > 0)
}

/// Who has made a group, and so who may dissolve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupOrigin {
    /// An operator.
    Operator,
    /// The commander, which may also extend and dissolve it.
    Learned,
    /// The commander, and an operator has chosen to keep it.
    Kept,
    /// The commander, and an operator's group has claimed some of its keys. All its rules are leaving, and never turn back. They
    /// take precedence over the rules that they overlap, which cannot settle before they are gone. Needs feature level 10.
    Absorbed,
}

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

/// The affinity of each pinned or group range that has one. They are part of the dictionary, so
/// that every commander and every preview computes the same plan.
pub type Affinities = BTreeMap<RangeId, Affinity>;
