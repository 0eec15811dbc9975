//! The data commands: one file per command family, each ending in its part of the table.
//!
//! A command is one [`DataCommand`] and one function of type [`Handler`]. The function reads its [`Args`], works on a [`Txn`] and
//! writes its reply to a [`ReplyWriter`]. It runs the same way for a client of the local worker, of another worker or of another node.
//!
//! - A handler runs after admission. Its arity is right, and the range may execute it.
//! - A handler depends on the keyspace, the wall clock and its arguments alone, because a replica may run it again
//!   (`replication.mode = command`).
//! - A handler that returns an error has no effect: its changes are rolled back and its partial reply is discarded.
//! - A handler need not bound its memory. If it holds too much, its reads end early and it is rolled back ([`keyval_meter`]).
//! - The caller commits the [`ChangeLog`] or rolls it back.
//!
//! Leases, replication and routing are not here, nor are the commands that concern a connection or the mesh (`keyval-dispatch`).

mod args;
mod bitmaps;
pub mod blocking;
mod bloom;
mod bounded_increment;
mod call;
mod change_log;
pub mod cross_range;
mod dump;
mod element_scan;
mod error;
pub mod errors;
pub(crate) mod expiry;
pub mod flush;
mod generic;
mod geo;
pub mod glob;
pub mod groups;
mod hash_expiry;
mod hashes;
mod hyperloglog;
mod index;
mod json;
mod lists;
pub mod long_double;
mod movable_keys;
mod nested_only;
mod outbox;
pub mod permissions;
mod publish;
mod random;
mod reply;
mod reply_builder;
pub mod scan;
pub mod scripting;
mod set_algebra;
mod sets;
mod shard;
pub mod signal;
pub mod slot;
pub mod slot_stats;
mod sort;
mod sorted_sets;
mod spec;
mod streams;
mod string_conditions;
mod string_numbers;
mod string_parts;
mod strings;
mod table;
pub mod tally;
pub mod transaction;
mod txn;
mod usage;
pub mod visibility;
mod write_limit;

#[cfg(test)]
mod compression_tests;
#[cfg(test)]
mod hash_and_set_tests;
#[cfg(test)]
mod removal_tests;
#[cfg(test)]
mod string_tests;
#[cfg(test)]
mod tests;

pub use args::{ArgList, Args, arg_list};
pub use call::{Call, Executed, execute, execute_with};
pub use change_log::{ChangeLog, Cloned, RangeChanges, Savepoint};
pub use error::CommandError;
pub use generic::database_number;
pub use index::{NameIndex, concat, count};
pub use keyval_keymap::KeyMap;
pub use movable_keys::MovableKeys;
pub use outbox::Outbox;
pub use publish::Audience;
pub use reply::ReplyWriter;
pub use shard::{Keyspaces, Shard};
pub use spec::{CommandSpec, Flags, Join, KeyPlaces, Route, category_names};
pub use table::{COMMANDS, DataCommand, DataWork, Handler, Precedence, SUBCOMMANDS, resolve};
pub use txn::{CallContext, CallRules, Editor, KeyScope, Options, Refusal, Txn};
