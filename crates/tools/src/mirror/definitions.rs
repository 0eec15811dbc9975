//! Copies the source's function libraries and search indexes to the target.

use keyval_engine::rdb;

use super::Result;
use super::server::Server;
use crate::transfer::indexes::{self, IndexDefinition};
use crate::transfer::libraries::Code;

#[derive(Default)]
pub struct Definitions {
    /// The libraries that the target is known to have.
    libraries: Option<Code>,
    /// The search indexes that the target was last given.
    indexes: Vec<IndexDefinition>,
    /// Those indexes as the target listed them afterwards. An older release may use other words.
    listed_indexes: Vec<IndexDefinition>,
}

impl Definitions {
    /// Makes the next copy read the target's libraries again.
    pub fn forget_libraries(&mut self) {
        self.libraries = None;
    }

    pub fn copy_libraries(&mut self, source: &mut Server, target: &mut Server) -> Result<()> {
        let theirs = source.libraries()?;
        if self.libraries.as_ref() != Some(&theirs) && target.libraries()? != theirs {
            let dump = rdb::encode_libraries(theirs.values());
            target.call(0, &[&b"FUNCTION"[..], b"RESTORE", &dump, b"FLUSH"])?;
        }
        self.libraries = Some(theirs);
        Ok(())
    }

    pub fn copy_indexes(&mut self, source: &mut Server, target: &mut Server) -> Result<()> {
        let Some(theirs) = source.indexes()? else { return Ok(()) };
        let mut ours = target.indexes()?.unwrap_or_else(|| self.indexes.clone());
        for index in &mut ours {
            let is_as_listed = |listed: &IndexDefinition| listed.db == index.db && listed.arguments == index.arguments;
            if self.listed_indexes.iter().any(is_as_listed)
                && let Some(given) = self.indexes.iter().find(|given| given.has_name_of(index))
            {
                index.arguments.clone_from(&given.arguments);
            }
        }
        let copied = indexes::synchronize(&theirs, &ours, &mut |database, command| target.try_call(database, command))?;
        if let Err(why) = copied {
            return target.excuse_indexes(why);
        }
        if theirs != self.indexes || theirs != ours {
            self.listed_indexes = target.indexes()?.unwrap_or_default();
        }
        self.indexes = theirs;
        Ok(())
    }
}
