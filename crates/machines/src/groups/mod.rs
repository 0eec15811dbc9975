//! What the mesh decides about key groups: the changes to their table, and which groups the commander learns.
//!
//! `keyval_engine::commands::groups` has the table, and explains how keys move.
//!
//! Each coordinator collects [`Evidence`] of the key families that it uses together. Once a second, each node sends that to the commander
//! with its [`NodeLoad`]. There the [`Learner`] proposes a group for sustained work if a [`SizeEstimate`] finds its keys small, and
//! dissolves a group that exceeds the bounds of the [`Policy`].

mod change;
mod evidence;
mod family;
mod learner;
mod load;
mod loads;
mod overview;
mod plan;
mod policy;
mod report;
mod review;
mod size;
#[cfg(test)]
mod tests;
mod trends;

pub use change::GroupChange;
pub use evidence::Evidence;
pub use learner::{Candidate, Learner};
pub use load::RangeLoad;
pub use loads::{Loads, NodeLoad, RangeFigures, ShardedLoad};
pub use policy::{MAX_LEARNED, Policy, Situation, show_bytes};
pub use report::{GroupReport, GroupsReport, MoveProgress, UngroupedWork};
pub use size::SizeEstimate;
