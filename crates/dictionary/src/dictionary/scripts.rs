//! The rules for the mesh's scripts and function libraries.
//!
//! They are part of every snapshot of the dictionary, which must fit into one frame between nodes. That is the reason for the quotas.

mod eviction;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::events::Event;
use keyval_messages::scripts::{Library, RestorePolicy, Script, ScriptChange, Scripts};
use keyval_types::FeatureLevel;

pub use self::eviction::{EvictionRisk, is_loaded};
use crate::dictionary::Dictionary;

/// A limit on the number and total size of the Lua scripts or function libraries that the dictionary stores.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    /// The maximum number of scripts or libraries.
    pub count: usize,
    /// The maximum total size of their source code, in bytes.
    pub bytes: usize,
    what: &'static str,
    remedy: &'static str,
}

/// The quota for scripts stored by `SCRIPT LOAD`. From feature level 9 on, the least recently used are evicted to make room.
pub const LOADED: Quota = Quota { count: 10_000, bytes: 4 << 20, what: "loaded scripts", remedy: "SCRIPT FLUSH" };

/// The quota for scripts cached by `EVAL`. Some are evicted to make room.
pub const CACHED: Quota = Quota { count: 500, bytes: 2 << 20, what: "cached scripts", remedy: "SCRIPT FLUSH" };

/// The quota for function libraries.
pub const LIBRARIES: Quota = Quota { count: 1_000, bytes: 4 << 20, what: "libraries", remedy: "FUNCTION DELETE" };

impl Quota {
    /// Whether `count` scripts or libraries with a total size of `bytes` fit within this quota.
    pub fn allows(&self, count: usize, bytes: usize) -> bool {
        count <= self.count && bytes <= self.bytes
    }

    /// The text of the error reply for exceeding this quota.
    pub fn refusal(&self) -> String {
        let Self { count, bytes, what, remedy } = self;
        format!("ERR a mesh stores at most {count} {what} of {} MiB together; make room with {remedy}", bytes >> 20)
    }

    fn check(&self, sizes: impl Iterator<Item = usize>) -> Result<(), String> {
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        if self.allows(count, bytes) { Ok(()) } else { Err(self.refusal()) }
    }
}

impl Dictionary {
    /// The scripts after a change. None if it changes nothing.
    ///
    /// # Errors
    /// The text of the error reply, when the change is refused.
    pub fn changed_scripts(&self, change: &ScriptChange) -> Result<Option<Scripts>, String> {
        self.require_feature_level(FeatureLevel::TRANSACTIONS).map_err(|why| format!("ERR storing a script {why}"))?;
        let mut scripts = Scripts::clone(&self.scripts);
        // A node below this level would compute other scripts from the same change.
        let evicts_by_use = self.feature_level() >= FeatureLevel::KEY_GROUPS;
        match change {
            ScriptChange::Load { sha, source } if evicts_by_use => eviction::load(&mut scripts, sha, source),
            ScriptChange::Load { sha, source } => load(&mut scripts, sha, source)?,
            ScriptChange::Cache { flushes, scripts: added } if *flushes == scripts.flushes => {
                if evicts_by_use {
                    eviction::cache(&mut scripts, added)
                } else {
                    cache(&mut scripts, added)
                }
            }
            ScriptChange::Cache { .. } => {}
            ScriptChange::FlushScripts => {
                scripts.scripts.clear();
                scripts.flushes += 1;
            }
            ScriptChange::AddLibraries { libraries, policy } => add_libraries(&mut scripts, libraries, *policy)?,
            ScriptChange::DeleteLibrary(name) => drop(scripts.libraries.remove(name).ok_or("ERR Library not found")?),
        }
        Ok((scripts != *self.scripts).then(|| Scripts { revision: scripts.revision + 1, ..scripts }))
    }

    pub(super) fn change_scripts(&mut self, revision: u64, change: &ScriptChange) -> Result<Vec<Event>, String> {
        if revision != self.scripts.revision {
            return Err("the scripts have changed since".into());
        }
        self.scripts = Arc::new(self.changed_scripts(change)?.ok_or("the change would not alter the scripts")?);
        Ok(Vec::new())
    }
}

fn load(scripts: &mut Scripts, sha: &str, source: &Bytes) -> Result<(), String> {
    scripts.scripts.insert(sha.into(), Script { source: source.clone(), cached_at: None });
    LOADED.check(scripts.scripts.values().filter(|script| script.cached_at.is_none()).map(|script| script.source.len()))
}

fn cache(scripts: &mut Scripts, added: &[(String, Bytes)]) {
    let cached_at = Some(scripts.revision);
    for (sha, source) in added {
        scripts.scripts.entry(sha.clone()).or_insert_with(|| Script { source: source.clone(), cached_at });
    }
    let cached = scripts.scripts.iter().filter_map(|(sha, it)| Some((it.cached_at?, sha.clone(), it.source.len())));
    let mut bytes = 0;
    for (newer, (_, sha, size)) in cached.collect::<BTreeSet<_>>().into_iter().rev().enumerate() {
        bytes += size;
        if !CACHED.allows(newer + 1, bytes) {
            scripts.scripts.remove(&sha);
        }
    }
}

fn add_libraries(scripts: &mut Scripts, added: &[Library], policy: RestorePolicy) -> Result<(), String> {
    match policy {
        RestorePolicy::Append => {}
        RestorePolicy::Replace => added.iter().for_each(|library| drop(scripts.libraries.remove(&library.name))),
        RestorePolicy::Flush => scripts.libraries.clear(),
    }
    let mut taken: BTreeSet<String> = scripts.libraries.values().flat_map(|it| it.functions.keys().cloned()).collect();
    for library in added {
        if scripts.libraries.insert(library.name.clone(), library.clone()).is_some() {
            return Err(format!("ERR Library '{}' already exists", library.name));
        }
        if let Some((_, function)) = library.functions.iter().find(|(name, _)| !taken.insert(String::clone(name))) {
            return Err(format!("ERR Function {} already exists", function.name));
        }
    }
    LIBRARIES.check(scripts.libraries.values().map(Library::bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_cached_scripts_are_evicted_and_loaded_ones_never() {
        let mut scripts = Scripts::default();
        load(&mut scripts, "loaded", &Bytes::new()).expect("room");
        for number in 0..CACHED.count + 2 {
            scripts.revision += 1;
            cache(&mut scripts, &[(number.to_string(), Bytes::new()), ("loaded".into(), Bytes::new())]);
        }
        let has = |sha| scripts.scripts.contains_key(sha);
        assert_eq!([has("loaded"), has("0"), has("1"), has("2")], [true, false, false, true]);
    }

    #[test]
    fn loaded_scripts_are_refused_beyond_their_quota() {
        let (mut scripts, source) = (Scripts::default(), Bytes::from(vec![b' '; LOADED.bytes / 2]));
        let results = ["a", "b", "c"].map(|sha| load(&mut scripts, sha, &source));
        assert_eq!(results, [Ok(()), Ok(()), Err(LOADED.refusal())]);
    }
}
