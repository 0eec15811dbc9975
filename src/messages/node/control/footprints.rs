//! The coarse sizes and traffic by which ranges are placed.
//!
//! They are part of the dictionary, so that every commander and every preview computes the same plan.

use std::collections::BTreeMap;
use std::ops::Range;

use keyval_types::{NodeId, RangeId};
use serde::{Deserialize, Serialize};

/// The size and traffic of a range, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// The memory that each replica needs.
    pub bytes: u64,
    /// The commands that the head runs in a second.
    pub commands: u64,
}

impl Footprint {
    /// Ranges are placed by count until a pinned or group range reaches one of these figures.
    pub const LARGE: Self = Self { bytes: 64 << 20, commands: 4_000 };

    /// The largest figure, so that no sum overflows.
    pub const MAX_FIGURE: u64 = 1 << 50;
}

/// The footprints of a mesh's ranges. Empty while the ranges are placed by count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprints {
    /// The sum over the sharded ranges.
    pub sharded: Footprint,
    /// The pinned and group ranges that weigh anything.
    pub ranges: BTreeMap<RangeId, Footprint>,
    /// The `memory.max` of the drones that have one.
    pub memory_limits: BTreeMap<NodeId, u64>,
}

impl Footprints {
    /// Whether the ranges are placed by count.
    pub fn is_unused(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The footprint of a pinned or group range.
    pub fn of(&self, range: RangeId) -> Footprint {
        self.ranges.get(&range).copied().unwrap_or_default()
    }

    /// Refuses figures that no commander computes. `unsharded` has the numbers of the pinned and group ranges.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check(&self, unsharded: Range<usize>) -> Result<(), String> {
        if let Some(range) = self.ranges.keys().find(|range| !unsharded.contains(&usize::from(range.0))) {
            return Err(format!("range {} has a footprint, but is no pinned or group range", range.0));
        }
        if self.is_unused() && *self != Self::default() {
            return Err("the footprints name no pinned or group range".into());
        }
        if self.ranges.values().chain([&self.sharded]).any(|it| it.bytes.max(it.commands) > Footprint::MAX_FIGURE) {
            return Err("a footprint is too large".into());
        }
        Ok(())
    }
}
