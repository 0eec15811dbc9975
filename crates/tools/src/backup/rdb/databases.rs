//! Maps the databases of a source to those of the mesh, as `--db FROM:TO` says.
//!
//! Two databases are never merged, because keys of the same name would silently replace each other.

use std::collections::BTreeMap;
use std::str::FromStr;

use keyval_types::Database;

/// One `--db FROM:TO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseMapping {
    from: u64,
    to: Database,
}

impl FromStr for DatabaseMapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once(':').and_then(|(from, to)| from.trim().parse().ok().zip(to.trim().parse().ok()));
        let (from, to) = numbers.ok_or("expected two database numbers, like 0:1")?;
        Ok(Self { from, to: Database::new(to).ok_or("keyval has the databases 0 to 15")? })
    }
}

/// Why the keys of a database have no place in the mesh.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    #[error("--db maps database {0} twice")]
    Repeated(u64),
    #[error("database {0} has keys, and keyval has only the databases 0 to 15; map it to a free one with --db {0}:TO")]
    OutOfRange(u64),
    #[error(
        "the databases {first} and {second} would both go to database {to}, where keys of the same name would replace each \
         other; give each its own with --db FROM:TO"
    )]
    Merged { first: u64, second: u64, to: Database },
}

/// Maps source database numbers to databases of the mesh. One that `--db` does not name keeps its number.
#[derive(Clone, Debug, Default)]
pub struct DatabaseMap {
    /// The `--db` mappings, plus each unmapped database that `target` has been called for.
    targets: BTreeMap<u64, Database>,
}

impl DatabaseMap {
    pub fn new(mappings: &[DatabaseMapping]) -> Result<Self, DatabaseError> {
        let mut map = Self::default();
        for &DatabaseMapping { from, to } in mappings {
            if map.targets.contains_key(&from) {
                return Err(DatabaseError::Repeated(from));
            }
            map.add(from, to)?;
        }
        Ok(map)
    }

    /// The mesh's database for the keys of `source`. Call it only for a source that has keys, because no other source can use that
    /// target afterwards.
    pub fn target(&mut self, source: u64) -> Result<Database, DatabaseError> {
        if let Some(target) = self.targets.get(&source) {
            return Ok(*target);
        }
        let same = i64::try_from(source).ok().and_then(Database::new).ok_or(DatabaseError::OutOfRange(source))?;
        self.add(source, same).map(|()| same)
    }

    /// Each source database that `--db` names or that `target` was called for, with its database in the mesh.
    pub fn pairs(&self) -> impl Iterator<Item = (u64, Database)> {
        self.targets.iter().map(|(from, to)| (*from, *to))
    }

    fn add(&mut self, from: u64, to: Database) -> Result<(), DatabaseError> {
        if let Some((&first, _)) = self.targets.iter().find(|(_, target)| **target == to) {
            return Err(DatabaseError::Merged { first, second: from, to });
        }
        self.targets.insert(from, to);
        Ok(())
    }
}
