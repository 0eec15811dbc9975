//! What the mesh decides about key groups: the changes to their table, and which groups the commander learns.
//!
//! `keyval_keymap` has the table, and `keyval_engine::commands::groups` explains how keys move.
//!
//! Each coordinator collects [`Evidence`] of the key families that it uses together. Once a second, each node sends that to the commander
//! with its [`NodeLoad`]. There the [`Learner`] proposes a group for sustained work if an estimate finds its keys small, and
//! dissolves a group that exceeds the bounds of the [`Policy`]. The [`Weigher`] derives from the same loads the [`Footprints`] by which
//! ranges are placed.

mod evidence;
mod family;
mod learner;
mod loads;
mod overview;
mod plan;
mod policy;
mod report;
mod review;
#[cfg(test)]
mod tests;
mod trends;
mod weigher;

pub use evidence::Evidence;
pub use keyval_messages::node::footprints::{Footprint, Footprints};
pub use keyval_messages::node::group_change::{Affinities, Affinity, GroupChange};
pub use keyval_messages::node::load::{MoveProgress, NodeLoad, PackedLoad, RangeLoad, ShardedLoad};
pub use learner::{Candidate, Learner};
pub(crate) use loads::COMMANDS_PER_CORE;
pub use loads::{Loads, RangeFigures};
pub use policy::{MAX_LEARNED, Policy, Situation, show_bytes};
pub use report::{GroupReport, GroupsReport, KeyLayout, NodeShare, UngroupedWork};
pub use weigher::Weigher;
