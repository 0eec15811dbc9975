//! Which range a key belongs to. Both the control plane, which changes the mapping, and the data plane need it.
//!
//! A [`KeyMap`] maps the keys of a database by slot, or all to one range. The [`GroupTable`] lists the key groups of
//! database 0, and a [`Locator`] combines the two. A [`ShardMap`] tells it which ranges can be
//! used together.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod databases;
mod groups;
mod locator;
mod shards;

pub use databases::{KeyMap, cross_slot};
pub use groups::{Group, GroupTable, MAX_GROUPS, PIN_GROUP, Rule, RuleState, group_range, public_name};
pub use keyval_messages::node::group_change::{GroupOrigin, Pattern};
pub use locator::{Locator, Place};
pub use shards::ShardMap;
