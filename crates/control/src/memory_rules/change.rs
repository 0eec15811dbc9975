//! The changes to the memory rules. They travel to the commander and through the Raft log as a [`GroupChange`].

use keyval_types::Eviction;
use serde::{Deserialize, Serialize};

use super::{MemoryRule, Scope};
use crate::groups::GroupChange;

/// A change to one scope's rule. It is resolved when it is applied, because the node that an operator asks may be behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleEdit {
    /// Whose rule changes.
    pub target: Target,
    /// The change to the policy.
    pub policy: Update<Eviction>,
    /// The change to the limit.
    pub limit: Update<u64>,
}

impl RuleEdit {
    /// The rule that results from `old`.
    pub fn applied_to(&self, old: MemoryRule) -> MemoryRule {
        MemoryRule { policy: self.policy.applied_to(old.policy), limit: self.limit.applied_to(old.limit) }
    }
}

/// How a change names its scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A database, or whichever group has a range.
    Scope(Scope),
    /// The group with this name. Unlike a range, a name cannot hit another group that has taken its place meanwhile.
    Group(String),
}

/// A change to an optional value. In CBOR, nested options could not tell `Keep` from `Clear`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update<T> {
    /// Leaves the value as it is.
    Keep,
    /// Removes the value.
    Clear,
    /// Replaces the value.
    Set(T),
}

impl<T> Update<T> {
    fn applied_to(self, old: Option<T>) -> Option<T> {
        match self {
            Self::Keep => old,
            Self::Clear => None,
            Self::Set(value) => Some(value),
        }
    }
}

/// Replaces a scope's whole rule. The default rule removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleChange {
    /// Whose rule changes.
    pub scope: Scope,
    /// The new rule.
    pub rule: MemoryRule,
}

impl From<RuleChange> for GroupChange {
    fn from(RuleChange { scope, rule }: RuleChange) -> Self {
        Self::Memory(RuleEdit {
            target: Target::Scope(scope),
            policy: rule.policy.map_or(Update::Clear, Update::Set),
            limit: rule.limit.map_or(Update::Clear, Update::Set),
        })
    }
}
