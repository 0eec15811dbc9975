//! Numbers the commands and subcommands densely, and tells which of them are too quick to be timed one by one.

use std::sync::LazyLock;

use crate::spec::{Flags, Route, Spec, Work};
use crate::table::TABLE;

/// All commands and subcommands, sorted by name.
static SPECS: LazyLock<Vec<&'static Spec>> = LazyLock::new(|| {
    let mut specs: Vec<_> = TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands)).collect();
    specs.sort_unstable_by_key(|spec| spec.name);
    specs
});

/// A command or subcommand of the table. The number differs between versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandId(u16);

impl CommandId {
    /// All ids, in the order of their names and indexes.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SPECS.len() as u16).map(Self)
    }

    /// The command with exactly this name.
    pub fn named(name: &str) -> Option<Self> {
        SPECS.binary_search_by_key(&name, |spec| spec.name).ok().map(|index| Self(index as u16))
    }

    /// Its position in [`CommandId::all`].
    #[inline]
    pub fn index(self) -> usize {
        self.0.into()
    }

    /// Its name in the table.
    pub fn name(self) -> &'static str {
        SPECS[self.index()].name
    }

    /// Whether it is a data command or a script that goes to the ranges of its keys.
    #[inline]
    pub fn names_keys(self) -> bool {
        matches!(SPECS[self.index()].work, Work::Data(Route::Keys | Route::Split(_), _))
    }
}

/// Up to how many arguments, counting its name, a command takes about as little time as `GET`. Zero if it never does for certain.
pub fn max_cheap_arguments(name: &str, flags: Flags) -> u8 {
    const FEW: u8 = 8;
    match name {
        "set" | "setex" | "psetex" | "del" => FEW,
        // These may copy a whole value or visit many elements, although they are flagged as fast.
        "append" | "dbsize" | "delex" | "digest" | "xautoclaim" | "xcfgset" | "xclaim" => 0,
        // One element.
        "pfadd" => 3,
        // One field, which leaves no room for trimming options.
        "xadd" => 5,
        // A third argument is a count.
        "lpop" | "rpop" | "spop" | "zpopmin" | "zpopmax" => 2,
        _ if flags.has(Flags::FAST) => FEW,
        _ => 0,
    }
}
