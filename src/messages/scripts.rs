//! The scripts and function libraries of a mesh, and the changes to them. They are part of the replicated state.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Every script and library that the mesh knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scripts {
    /// Rises with each change.
    pub revision: u64,
    /// How often `SCRIPT FLUSH` has run.
    pub flushes: u64,
    /// The scripts by their SHA-1 in lower-case hexadecimal.
    pub scripts: BTreeMap<String, Script>,
    /// The libraries by name.
    pub libraries: BTreeMap<String, Library>,
}

/// A script for `EVALSHA`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The Lua source.
    pub source: Bytes,
    /// The revision at which `EVAL` added it. None after `SCRIPT LOAD`: such a script is never evicted.
    pub cached_at: Option<u64>,
}

/// A library of functions for `FCALL`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// The name in its header.
    pub name: String,
    /// The SHA-1 of its source.
    pub sha: String,
    /// The Lua source, with the header.
    pub source: Bytes,
    /// The functions that it registers, by their names in lower case.
    pub functions: BTreeMap<String, Function>,
}

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// Its name as it was registered.
    pub name: String,
    /// The text for `FUNCTION LIST`.
    pub description: Option<Bytes>,
    /// What it declares about itself.
    pub flags: ScriptFlags,
}

/// The flags of a script or function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptFlags(u8);

/// A change of [`Scripts`]. Needs feature level 5.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptChange {
    /// Adds a script that stays until it is flushed.
    Load {
        /// Its SHA-1.
        sha: String,
        /// Its source.
        source: Bytes,
    },
    /// Adds scripts that `EVAL` has run, and evicts the oldest such scripts to make room.
    Cache {
        /// [`Scripts::flushes`] when they ran. They are not added after a later flush.
        flushes: u64,
        /// The SHA-1 and the source of each.
        scripts: Vec<(String, Bytes)>,
    },
    /// Removes all scripts.
    FlushScripts,
    /// Adds libraries.
    AddLibraries {
        /// The libraries.
        libraries: Vec<Library>,
        /// What happens to the existing ones.
        policy: RestorePolicy,
    },
    /// Removes the library with this name.
    DeleteLibrary(String),
}

/// What happens to existing libraries when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePolicy {
    /// They stay, and a name that is taken is an error.
    Append,
    /// Those with the same names are replaced.
    Replace,
    /// All are removed.
    Flush,
}

impl Scripts {
    /// The function with this name in lower case, and its library.
    pub fn function(&self, name: &str) -> Option<(&Library, &Function)> {
        self.libraries.values().find_map(|library| Some((library, library.functions.get(name)?)))
    }

    /// Whether nothing was ever stored.
    pub fn is_unused(&self) -> bool {
        self.revision == 0
    }
}

impl Library {
    /// About how many bytes it takes in the replicated state.
    pub fn bytes(&self) -> usize {
        const OVERHEAD: usize = 64;
        let description = |function: &Function| function.description.as_ref().map_or(0, Bytes::len);
        let functions: usize = self.functions.values().map(|it| OVERHEAD + 2 * it.name.len() + description(it)).sum();
        OVERHEAD + 2 * self.name.len() + self.source.len() + functions
    }
}

impl ScriptFlags {
    /// The script only reads.
    pub const NO_WRITES: Self = Self(1);
    /// The script runs even when memory is full.
    pub const ALLOW_OOM: Self = Self(1 << 1);

    /// The name of each bit, lowest first.
    const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// These flags and the named one. None for an unknown name.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        let bit = Self::NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(Self(self.0 | 1 << bit))
    }

    /// Whether all of these are set.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..).zip(Self::NAMES).filter(move |(bit, _)| self.has(Self(1 << bit))).map(|(_, name)| name)
    }
}
