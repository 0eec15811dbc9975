//! The scripts and function libraries of a mesh, and the changes to them. They are part of the replicated state.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Every script and library that the mesh knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scripts {
    /// Rises with each change to the scripts or function libraries.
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
    /// The `Scripts::revision` at which `EVAL` cached the script. None if `SCRIPT LOAD` added it. From feature level 9 on,
    /// the two highest bits tell how the script was stored, and the others the revision of its last recorded use.
    pub cached_at: Option<u64>,
}

/// A library of functions for `FCALL`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// The library's name, from the `#!lua name=...` line of its source.
    pub name: String,
    /// The SHA-1 of the library's source.
    pub sha: String,
    /// The Lua source, including the `#!lua` line.
    pub source: Bytes,
    /// The functions that the library registers, by their names in lower case.
    pub functions: BTreeMap<String, Function>,
}

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The function's name, in the letter case in which it was registered.
    pub name: String,
    /// The function's description, which `FUNCTION LIST` shows.
    pub description: Option<Bytes>,
    /// The flags that the function was registered with, such as `no-writes`.
    pub flags: ScriptFlags,
}

/// The flags of a script or function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptFlags(u8);

/// A change of [`Scripts`]. Needs feature level 5.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptChange {
    /// Adds a script for `SCRIPT LOAD`.
    Load {
        /// The SHA-1 of the script's source, in lower-case hexadecimal.
        sha: String,
        /// The script's Lua source.
        source: Bytes,
    },
    /// Adds scripts that `EVAL` has run, and evicts others to make room. From feature level 9 on, naming a script that is already
    /// stored records a use of it.
    Cache {
        /// The value of [`Scripts::flushes`] when the scripts ran. If `SCRIPT FLUSH` has run since, they are not added.
        flushes: u64,
        /// The SHA-1 and the Lua source of each script.
        scripts: Vec<(String, Bytes)>,
    },
    /// Removes all scripts.
    FlushScripts,
    /// Adds function libraries, as `FUNCTION LOAD` and `FUNCTION RESTORE` do.
    AddLibraries {
        /// The function libraries to add.
        libraries: Vec<Library>,
        /// Whether existing libraries are kept, replaced by name, or all removed first.
        policy: RestorePolicy,
    },
    /// Removes the library with this name.
    DeleteLibrary(String),
}

/// What happens to existing libraries when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePolicy {
    /// Existing libraries stay, and adding one whose name is taken is an error.
    Append,
    /// An added library replaces the existing one with the same name.
    Replace,
    /// All existing libraries are removed first.
    Flush,
}

impl Scripts {
    /// Looks up a function by its lower-case name, and returns it with its library.
    pub fn function(&self, name: &str) -> Option<(&Library, &Function)> {
        self.libraries.values().find_map(|library| Some((library, library.functions.get(name)?)))
    }

    /// Whether no script or function library was ever stored.
    pub fn is_unused(&self) -> bool {
        self.revision == 0
    }
}

impl Library {
    /// About how many bytes the library takes in the dictionary.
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

    /// The name of the script flag that each bit stands for, lowest bit first.
    const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// Returns these flags with the flag called `name` added. None if there is no such flag.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        let bit = Self::NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(Self(self.0 | 1 << bit))
    }

    /// Whether every flag in `other` is set in `self`.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..).zip(Self::NAMES).filter(move |(bit, _)| self.has(Self(1 << bit))).map(|(_, name)| name)
    }
}
