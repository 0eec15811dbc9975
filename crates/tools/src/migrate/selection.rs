//! Which keys a migration covers, and which database each goes to.

use std::collections::BTreeSet;

use keyval_types::{Database, glob};

use super::Result;
use crate::backup::rdb::databases::{DatabaseMap, DatabaseMapping};

/// The patterns of `--match`. Without any, all keys match.
#[derive(Clone, Default)]
pub struct Patterns(pub Vec<String>);

impl Patterns {
    pub fn matches(&self, key: &[u8]) -> bool {
        self.is_all() || self.0.iter().any(|pattern| glob::matches(pattern.as_bytes(), key))
    }

    pub fn is_all(&self) -> bool {
        self.0.is_empty()
    }
}

pub struct Selection {
    pub databases: DatabaseMap,
    pub patterns: Patterns,
    is_mapped: bool,
}

impl Selection {
    pub fn new(mappings: &[DatabaseMapping], patterns: &[String]) -> Result<Self> {
        let (databases, patterns) = (DatabaseMap::new(mappings)?, Patterns(patterns.to_vec()));
        Ok(Self { databases, patterns, is_mapped: !mappings.is_empty() })
    }

    pub fn is_whole_mesh(&self) -> bool {
        !self.is_mapped && self.patterns.is_all()
    }

    /// The databases that the migration covers, each with its target, given those that have keys in the source and those that
    /// exist in the mesh. With `--db`, the rest of the mesh is left to other programs.
    pub fn scope(&mut self, in_source: &BTreeSet<u64>, in_mesh: &[Database]) -> Result<Vec<(u64, Database)>> {
        let in_mesh = in_mesh.iter().filter(|_| !self.is_mapped).map(|database| database.number() as u64);
        for database in in_source.iter().copied().chain(in_mesh) {
            self.databases.target(database)?;
        }
        Ok(self.databases.pairs().collect())
    }
}
