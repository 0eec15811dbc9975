//! `placement.spread`: whether a mesh is *packed* into one shard, or *spread* over its drones.
//!
//! The dictionary stores the setting, and placement follows it. Work on several keys costs many times
//! more across shards, so with `auto` the commander spreads a packed mesh as late as is safe, and
//! never packs it again by itself.

mod prospect;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::dictionary::Dictionary;
pub use prospect::Prospect;

/// How the event begins that announces a spread. The reason follows.
pub const ANNOUNCEMENT: &str = "the mesh is close to spreading, because ";

/// How an operator keeps a mesh from spreading.
pub const HOW_TO_PREVENT: &str = "`keyval ctl config set placement.spread never` keeps it packed, and so does a higher memory.max if memory is the reason";

/// How an operator undoes a spread.
pub const HOW_TO_UNDO: &str = "`keyval ctl config set placement.spread never` packs it again if its data fits one node";

/// The value of `placement.spread`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Spread {
    /// Shards are spread evenly over drones and workers.
    Always,
    /// All ranges form one shard.
    Never,
    /// One shard, until there is a reason to spread.
    Auto,
}

/// The default of new meshes. An upgraded mesh has `Always`.
impl Default for Spread {
    fn default() -> Self {
        Self::Auto
    }
}

impl Spread {
    /// The name of the mesh-wide setting.
    pub const KEY: &str = "placement.spread";

    /// The value as an operator writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Never => "never",
            Self::Auto => "auto",
        }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Spread {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let value = [Self::Always, Self::Never, Self::Auto].into_iter().find(|value| value.name() == text);
        value.ok_or_else(|| format!("{} must be always, never or auto, not {}", Self::KEY, text.escape_debug()))
    }
}

/// The most drones with which `auto` leaves a mesh packed: one for each replica, and a spare.
pub fn max_packed_drones(dictionary: &Dictionary) -> usize {
    usize::from(dictionary.settings.factor) + 1
}

/// The drones that can take a share of the ranges. One that replaces a failed drone adds nothing.
pub fn usable_drones(dictionary: &Dictionary) -> usize {
    dictionary.drones().filter(|member| member.serves() && !member.drains).count()
}

/// Whether spreading would gain memory if no drone were absent.
pub fn has_drones_to_spread_over(dictionary: &Dictionary) -> bool {
    dictionary.drones().filter(|member| !member.drains).count() > usize::from(dictionary.settings.factor)
}

/// While every drone holds every key, spreading gains no memory.
pub fn gains_memory_by_spreading(dictionary: &Dictionary) -> bool {
    usable_drones(dictionary) > usize::from(dictionary.settings.factor)
}

/// Whether the mesh would spread if it reached a memory limit.
pub fn spreads_when_full(dictionary: &Dictionary) -> bool {
    dictionary.may_spread() && gains_memory_by_spreading(dictionary)
}
