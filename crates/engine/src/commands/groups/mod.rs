//! Key groups: keys of database 0 that work together, and so live together in a range of their own. docs/internals/protocol.md has the guards.
//!
//! `keyval_keymap` has the table of the groups, which is part of the dictionary, and finds the range of a key by it. `fence` tells
//! which keys a range may serve. `requests` has what nodes exchange while keys move.
//!
//! - A rule is *joining*, *settled* or *leaving*. Until it is settled or gone, each of its keys is at its *source* or at its
//!   *destination*, and never at both.
//! - Commands go to the destination. Its head runs one if all its keys are there, or are known not to be at the source.
//! - A head that has both ranges moves the keys itself (`local_move`). Otherwise it answers that the command is *relocated*. A read of one
//!   key is then served by its source. Any other command runs as a transaction that first *pulls* its keys.
//! - Keys never move from one group straight to another. Those of an *absorbed* group first leave for their slots, and then join the
//!   operator's group that has claimed them.
//! - A head takes part in a transaction only under the coordinator's version of the table. From then on it creates no key of that rule
//!   as its source.

mod fence;
mod listing;
mod local_move;
mod scan;

pub use fence::Fence;
pub use keyval_keymap::{
    Group, GroupOrigin, GroupTable, Locator, MAX_GROUPS, PIN_GROUP, Pattern, Place, Rule, RuleState, ShardMap,
    group_range, public_name,
};
pub use listing::Listing;
pub use local_move::{LocalMoves, MoveOutcome, for_each_named_key};
pub use scan::ScanOrder;
