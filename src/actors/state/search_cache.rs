//! What every query needs from the dictionary, so that a short one does not spend most of its time on working it out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyval_dictionary::Dictionary;
use keyval_dictionary::indexes::StoredIndex;
use keyval_engine::documents::is_valid_path;
use keyval_search::{Definition, Error};
use keyval_store::search::ShardLayout;
use keyval_types::Database;

use crate::actors::runtime::sync::lock;

#[derive(Debug, Default)]
pub struct SearchCache {
    definitions: Mutex<Definitions>,
    layouts: Mutex<[Option<Arc<ShardLayout>>; Database::COUNT]>,
}

/// The definitions that were used in one revision of the indexes, by id.
#[derive(Debug, Default)]
struct Definitions {
    revision: u64,
    parsed: BTreeMap<u64, Arc<Definition>>,
}

impl SearchCache {
    /// The definition of an index of this dictionary.
    pub fn definition(&self, dictionary: &Dictionary, index: &StoredIndex) -> Result<Arc<Definition>, Error> {
        let revision = dictionary.indexes().revision();
        let mut definitions = lock(&self.definitions);
        if definitions.revision != revision {
            *definitions = Definitions { revision, parsed: BTreeMap::new() };
        }
        if let Some(known) = definitions.parsed.get(&index.id) {
            return Ok(known.clone());
        }
        let definition = Arc::new(Definition::parse(&index.arguments, &is_valid_path)?);
        definitions.parsed.insert(index.id, definition.clone());
        Ok(definition)
    }

    pub fn layout(&self, dictionary: &Dictionary, database: Database) -> Arc<ShardLayout> {
        let known = &mut lock(&self.layouts)[database.number()];
        known.take_if(|layout| !layout.is_of(dictionary));
        known.get_or_insert_with(|| Arc::new(ShardLayout::new(dictionary, database))).clone()
    }
}
