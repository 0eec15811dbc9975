//! The changes to the memory rules. Each travels as a `GroupChange`, because it depends on the groups.

use keyval_types::{Database, Eviction, RangeId};
use serde::{Deserialize, Serialize};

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
    /// The value that results from `old`.
    pub fn applied_to(self, old: Option<T>) -> Option<T> {
        match self {
            Self::Keep => old,
            Self::Clear => None,
            Self::Set(value) => Some(value),
        }
    }
}

/// The keys to which a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// A database, without the groups that have a rule.
    Database(#[serde(with = "database_number")] Database),
    /// The key group that has this range.
    Group(RangeId),
}

pub(super) mod database_number {
    use keyval_types::Database;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(database: &Database, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(database.number() as u8)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Database, D::Error> {
        let number = u8::deserialize(deserializer)?;
        Database::new(number.into()).ok_or_else(|| D::Error::custom(format!("there is no database {number}")))
    }
}
