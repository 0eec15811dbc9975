//! What the mesh decides about key groups: the changes to their table, and what coordinators report of moves.
//!
//! `keyval_engine::commands::groups` has the table, and explains how keys move.

mod change;
mod load;
mod report;

pub use change::GroupChange;
pub use load::RangeLoad;
pub use report::{GroupReport, GroupsReport, MoveProgress, UngroupedWork};
