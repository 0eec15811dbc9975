//! What the mesh decides about key groups: the changes to their table, and which groups the commander learns.
//!
//! `keyval_keymap` has the table, and `keyval_engine::commands::groups` explains how keys move.
//!
//! Each coordinator, and the head of a packed mesh, collects [`Evidence`] of the key families that it uses together. Once a second,
//! each node sends that to the commander with its [`NodeLoad`]. There the [`Learner`] compares what
//! a group would save with what it would gather on one core (`cost`). For that it asks for the
//! sizes of the keys, and for the [`RecentKeys`] of the workers' plain commands. It dissolves a
//! group that no longer pays, or that exceeds the bounds of the [`Policy`]. The [`Weigher`] derives
//! from the same loads the [`Footprints`] by which ranges are placed.

mod cost;
mod evidence;
mod family;
mod learner;
mod loads;
mod overview;
mod plan;
mod policy;
mod report;
mod review;
mod sample;
#[cfg(test)]
mod tests;
mod widen;

pub use cost::KeySize;
pub use evidence::Evidence;
pub use keyval_messages::node::footprints::{Footprint, Footprints};
pub use keyval_messages::node::group_change::{Affinities, Affinity, GroupChange};
pub use keyval_messages::node::load::{CompressionLoad, MoveProgress, NodeLoad, PackedLoad, RangeLoad, ShardedLoad};
pub use learner::{Learner, Questions};
pub use loads::COMMANDS_PER_CORE;
pub use loads::{Loads, RangeFigures};
pub use policy::{MAX_LEARNED, Policy, Situation, show_bytes};
pub use report::{GroupReport, GroupsReport, NodeShare, UngroupedWork};
pub use review::Doubt;
pub use sample::RecentKeys;
