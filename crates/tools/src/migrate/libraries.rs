//! Keeps the mesh's function libraries and search indexes equal to the source's. Those of a cluster are the union over its primaries.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_types::Database;

use super::source::Source;
use super::target::Target;
use super::{Error, Result, indexes};
use crate::backup::scalars::Blob;
use crate::transfer::indexes::IndexDefinition;
use crate::transfer::libraries::{Code, decode};

pub struct Libraries {
    /// The libraries that the migration may overwrite and delete.
    owned: BTreeSet<Bytes>,
    /// Whether the migration may also overwrite libraries outside `owned` (`--replace`).
    replace: bool,
    /// The search indexes that the migration has created.
    indexes: Vec<IndexDefinition>,
}

impl Libraries {
    /// Unless `replace`, refuses a mesh that has other code under a name that the source uses.
    pub fn new(source: &mut Source, target: &mut Target, replace: bool) -> Result<Self> {
        let (theirs, ours) = (of_source(source)?, of_mesh(target)?);
        let replaces_all = replace && target.selection.is_whole_mesh();
        let mut libraries =
            Self { owned: ours.keys().filter(|_| replaces_all).cloned().collect(), replace, indexes: Vec::new() };
        libraries.claim(&theirs, &ours).map(|()| libraries)
    }

    /// Adds the source's library names (`theirs`) to `owned`. Fails if that would overwrite a different library of the mesh
    /// (`ours`).
    fn claim(&mut self, theirs: &Code, ours: &Code) -> Result<()> {
        let differs = |name: &Bytes| ours.get(name).is_some_and(|code| *code != theirs[name]);
        if let Some(name) = theirs.keys().find(|name| !self.replace && !self.owned.contains(*name) && differs(name)) {
            let name = Blob(name.clone());
            return Err(Error::Input(format!("the mesh has another function library {name}; --replace overwrites it")));
        }
        self.owned.extend(theirs.keys().cloned());
        Ok(())
    }

    pub fn copy(&mut self, source: &mut Source, target: &mut Target) -> Result<()> {
        let (theirs, ours) = (of_source(source)?, of_mesh(target)?);
        self.claim(&theirs, &ours)?;
        for name in ours.keys().filter(|name| self.owned.contains(*name) && !theirs.contains_key(*name)) {
            target.write(Database::ZERO, &[&b"FUNCTION"[..], b"DELETE", name])?;
        }
        for (name, code) in theirs.iter().filter(|(name, code)| ours.get(*name) != Some(code)) {
            let loaded = target.write(Database::ZERO, &[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code]);
            let name = Blob(name.clone());
            loaded.map_err(|why| Error::Input(format!("cannot migrate the function library {name}: {why}")))?;
        }
        indexes::copy(source, target, &mut self.indexes)
    }
}

pub fn of_source(source: &mut Source) -> Result<Code> {
    let mut libraries = Code::new();
    for primary in source.primaries() {
        match source.call(&primary, 0, &["FUNCTION", "DUMP"]) {
            Err(Error::Source(why)) if why.starts_with("ERR unknown") => {}
            reply => libraries.extend(decode(&reply?).map_err(Error::Input)?),
        }
    }
    Ok(libraries)
}

pub fn of_mesh(target: &mut Target) -> Result<Code> {
    decode(&target.call(Database::ZERO, &["FUNCTION", "DUMP"])?).map_err(Error::Input)
}
