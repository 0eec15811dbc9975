//! The changes to the definitions of search indexes. They need feature level 10.

use bytes::Bytes;
use keyval_types::Database;
use serde::{Deserialize, Serialize};

use super::rule_edit::database_number;

/// A change to the indexes or aliases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexChange {
    /// Unique to this change, so that a repeated order gets the first one's answer.
    pub token: u64,
    /// The database whose indexes change.
    #[serde(with = "database_number")]
    pub database: Database,
    /// What changes.
    pub edit: IndexEdit,
}

/// A definition is given as the canonical arguments of `FT.CREATE`, which begin with the name of the index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexEdit {
    /// Adds an index.
    Create(Vec<Bytes>),
    /// Replaces the definition of the index with this id, which then gets a new one.
    Alter(u64, Vec<Bytes>),
    /// Removes the index with this id, and its aliases.
    Drop(u64),
    /// Removes all indexes and aliases of the database.
    DropAll,
    /// Points an alias at an index.
    SetAlias {
        /// The alias.
        alias: Bytes,
        /// The id of the index.
        index: u64,
        /// Whether the alias may exist already.
        replaces: bool,
    },
    /// Removes an alias.
    DeleteAlias(Bytes),
}
