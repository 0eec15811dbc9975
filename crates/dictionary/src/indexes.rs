//! The definitions of the search indexes, which are part of the dictionary. Each worker builds the indexes from them and its keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
pub use keyval_messages::node::index_change::{IndexChange, IndexEdit};
use keyval_types::{Database, FeatureLevel};
use serde::{Deserialize, Serialize};

/// The limits for all databases together. Every node holds all definitions.
const MAX_INDEXES: usize = 16_384;
const MAX_DEFINITION_BYTES: usize = 8 << 20;
const MAX_ALIASES: usize = 4_096;
const MAX_ALIAS_BYTES: usize = 1_024;

/// The limit below [`FeatureLevel::EXTENDED_SEARCH`]. Every node checks a change when it applies it, so all must have the same limit.
const FORMER_MAX_INDEXES: usize = 1_024;

/// How many of the latest changes a repeated order can be recognized for.
const KEPT_TOKENS: usize = 1_024;

/// The refusal of a change whose index was dropped or altered after the client's node had looked it up.
pub const OUTDATED: &str = "TRYAGAIN the index was changed meanwhile";

/// A database's number, and a name within it.
type Name = (u8, Bytes);

/// All indexes and aliases of a mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexes {
    revision: u64,
    definitions: BTreeMap<Name, Arc<StoredIndex>>,
    /// The name of each alias's index.
    aliases: BTreeMap<Name, Bytes>,
    /// Those of the latest changes, oldest first.
    tokens: VecDeque<u64>,
    #[serde(skip)]
    flushes: FlushRevisions,
}

/// By database: the revision in which a flush last dropped its indexes. Only a node that has applied
/// that change knows it, so it is no part of the replicated state and never makes two states differ.
#[derive(Clone, Debug, Default, Eq)]
struct FlushRevisions([u64; Database::COUNT]);

impl PartialEq for FlushRevisions {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

/// One index.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIndex {
    /// The revision in which the index got this definition.
    pub id: u64,
    /// The canonical arguments of `FT.CREATE`.
    pub arguments: Vec<Bytes>,
}

impl StoredIndex {
    /// The name of the index.
    pub fn name(&self) -> Bytes {
        self.arguments.first().cloned().unwrap_or_default()
    }
}

fn name_in(database: Database, name: &[u8]) -> Name {
    (database.number() as u8, Bytes::copy_from_slice(name))
}

fn size_of_definition(arguments: &[Bytes]) -> usize {
    arguments.iter().map(|argument| argument.len() + 1).sum()
}

impl Indexes {
    pub(crate) fn is_unused(self: &Arc<Self>) -> bool {
        self.revision == 0
    }

    /// Rises with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Every index, with its database.
    pub fn iter(&self) -> impl Iterator<Item = (Database, &Arc<StoredIndex>)> {
        self.definitions.iter().filter_map(|((database, _), index)| Some((Database::new((*database).into())?, index)))
    }

    /// The index that has this name or alias.
    pub fn find(&self, database: Database, name: &[u8]) -> Option<&Arc<StoredIndex>> {
        let name = name_in(database, name);
        let aliased = || self.definitions.get(&(name.0, self.aliases.get(&name)?.clone()));
        self.definitions.get(&name).or_else(aliased)
    }

    /// The aliases of an index.
    pub fn aliases_of(&self, database: Database, index: &StoredIndex) -> impl Iterator<Item = &Bytes> {
        let (number, name) = name_in(database, &index.name());
        let own = self.aliases.iter().filter(move |((other, _), target)| *other == number && **target == name);
        own.map(|((_, alias), _)| alias)
    }

    /// The indexes of an `earlier` state that a flush has dropped since.
    pub fn flushed_since<'a>(&self, earlier: &'a Self) -> Vec<(Database, &'a Arc<StoredIndex>)> {
        if self.revision == earlier.revision {
            return Vec::new();
        }
        earlier.iter().filter(|(database, _)| self.flushes.0[database.number()] > earlier.revision).collect()
    }

    fn with_id(&self, database: Database, id: u64) -> Result<&StoredIndex, String> {
        let found = self.iter().find(|(other, index)| *other == database && index.id == id);
        found.map(|(_, index)| &**index).ok_or_else(|| OUTDATED.into())
    }

    /// Whether a change has yet to be applied. A refusal is the client's error, in the words that Redis's clients look for.
    pub(crate) fn check(&self, change: &IndexChange, level: FeatureLevel) -> Result<bool, String> {
        let IndexChange { token, database, edit } = change;
        if self.tokens.contains(token) {
            return Ok(false);
        }
        let is_alias = |name: &[u8]| self.aliases.contains_key(&name_in(*database, name));
        let is_index = |name: &[u8]| self.definitions.contains_key(&name_in(*database, name));
        match edit {
            IndexEdit::Create(arguments) => {
                let name = arguments.first().ok_or("ERR an index needs a name")?;
                if is_index(name) || is_alias(name) {
                    return Err("Index already exists".into());
                }
                let limit = if level >= FeatureLevel::EXTENDED_SEARCH { MAX_INDEXES } else { FORMER_MAX_INDEXES };
                if self.definitions.len() >= limit {
                    return Err(format!("The number of indexes exceeds maximum of {limit}"));
                }
                self.check_size(arguments, &[])?;
            }
            IndexEdit::Alter(id, arguments) => self.check_size(arguments, &self.with_id(*database, *id)?.arguments)?,
            IndexEdit::Drop(id) => drop(self.with_id(*database, *id)?),
            IndexEdit::DropAll => return Ok(self.iter().any(|(other, _)| other == *database)),
            IndexEdit::SetAlias { alias, index, replaces } => {
                self.with_id(*database, *index)?;
                if is_index(alias) || is_alias(alias) && !replaces {
                    return Err("Alias already exists".into());
                }
                if alias.len() > MAX_ALIAS_BYTES || !is_alias(alias) && self.aliases.len() >= MAX_ALIASES {
                    return Err(format!(
                        "A mesh has at most {MAX_ALIASES} aliases, of at most {MAX_ALIAS_BYTES} bytes"
                    ));
                }
            }
            IndexEdit::DeleteAlias(alias) if !is_alias(alias) => return Err("Alias does not exist".into()),
            IndexEdit::DeleteAlias(_) => {}
        }
        Ok(true)
    }

    fn check_size(&self, added: &[Bytes], removed: &[Bytes]) -> Result<(), String> {
        let stored: usize = self.definitions.values().map(|index| size_of_definition(&index.arguments)).sum();
        if stored - size_of_definition(removed) + size_of_definition(added) > MAX_DEFINITION_BYTES {
            return Err(format!("The size of all definitions exceeds maximum of {MAX_DEFINITION_BYTES}"));
        }
        Ok(())
    }

    /// Applies a change that [`Indexes::check`] has accepted.
    pub(crate) fn apply(&mut self, IndexChange { token, database, edit }: &IndexChange) {
        self.revision += 1;
        self.tokens.push_back(*token);
        self.tokens.drain(..self.tokens.len().saturating_sub(KEPT_TOKENS));
        let number = database.number() as u8;
        match edit {
            IndexEdit::Create(arguments) | IndexEdit::Alter(_, arguments) => {
                let index = StoredIndex { id: self.revision, arguments: arguments.clone() };
                self.definitions.insert(name_in(*database, &index.name()), Arc::new(index));
            }
            IndexEdit::Drop(id) => self.definitions.retain(|_, index| index.id != *id),
            IndexEdit::DropAll => {
                self.definitions.retain(|(other, _), _| *other != number);
                self.flushes.0[database.number()] = self.revision;
            }
            IndexEdit::SetAlias { alias, index, .. } => {
                let name = self.with_id(*database, *index).expect("the change was checked").name();
                self.aliases.insert(name_in(*database, alias), name);
            }
            IndexEdit::DeleteAlias(alias) => drop(self.aliases.remove(&name_in(*database, alias))),
        }
        self.aliases.retain(|(number, _), name| self.definitions.contains_key(&(*number, name.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(indexes: &mut Indexes, token: u64, edit: IndexEdit) -> Result<bool, String> {
        let change = IndexChange { token, database: Database::ZERO, edit };
        indexes
            .check(&change, FeatureLevel::HIGHEST)
            .inspect(|is_pending| _ = is_pending.then(|| indexes.apply(&change)))
    }

    fn create(name: &str) -> IndexEdit {
        IndexEdit::Create(vec![name.to_owned().into(), "SCHEMA".into()])
    }

    #[test]
    fn a_repeated_order_succeeds_and_another_clients_is_refused() {
        let mut indexes = Indexes::default();
        assert_eq!(change(&mut indexes, 1, create("a")), Ok(true));
        assert_eq!(change(&mut indexes, 2, create("a")), Err("Index already exists".into()));
        assert_eq!(change(&mut indexes, 3, IndexEdit::Drop(1)), Ok(true));
        assert_eq!(change(&mut indexes, 1, create("a")), Ok(false));
        assert_eq!(indexes.iter().count(), 0);
    }

    #[test]
    fn an_alias_follows_an_altered_index_and_goes_with_it() {
        let mut indexes = Indexes::default();
        change(&mut indexes, 1, create("a")).unwrap();
        change(&mut indexes, 2, IndexEdit::SetAlias { alias: "b".into(), index: 1, replaces: false }).unwrap();
        change(&mut indexes, 3, IndexEdit::Alter(1, vec!["a".into()])).unwrap();
        assert_eq!(indexes.find(Database::ZERO, b"b").map(|index| index.id), Some(3));
        assert_eq!(change(&mut indexes, 4, IndexEdit::Drop(1)), Err(OUTDATED.into()));
        change(&mut indexes, 5, IndexEdit::Drop(3)).unwrap();
        assert_eq!(change(&mut indexes, 6, IndexEdit::DeleteAlias("b".into())), Err("Alias does not exist".into()));
    }

    #[test]
    fn the_limit_on_indexes_rises_with_the_feature_level() {
        let creation = |token: usize| IndexChange {
            token: token as u64,
            database: Database::ZERO,
            edit: create(&token.to_string()),
        };
        let mut indexes = Indexes::default();
        for (level, limit) in [(FeatureLevel::SEARCH, 1_024), (FeatureLevel::EXTENDED_SEARCH, 16_384)] {
            for number in indexes.definitions.len()..limit - 1 {
                indexes.apply(&creation(number));
            }
            assert_eq!(indexes.check(&creation(limit - 1), level), Ok(true));
            indexes.apply(&creation(limit - 1));
            let refusal = format!("The number of indexes exceeds maximum of {limit}");
            assert_eq!(indexes.check(&creation(limit), level), Err(refusal));
        }
    }
}
