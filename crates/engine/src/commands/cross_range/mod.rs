//! What the engine does for a transaction whose keys lie in several ranges or databases.
//!
//! On the coordinator, [`execute`] runs a command or an `EXEC` as ordinary sequential code. It turns each command into steps for single
//! ranges, and sends them through [`Ranges`]. `split` and `compose` have the commands that are a few smaller ones, `gather` those that need
//! whole values in one place, `whole` those on a whole database, and `databases` those that move data between databases. `lookahead`
//! guesses the steps that will follow, so that many share a round trip.
//!
//! A large value travels in `pages`: `moves` streams them from key to key, and `staging` keeps them at the destination until the commit.
//! `oversized` sends a large copy within one range the same way.
//!
//! While key groups change, `pulls` brings each key to its new range before a step uses it, and `whereabouts` remembers what the attempt
//! has found. `usage` carries a key's idle time along. `evidence` notes which keys would gain from a group.
//!
//! On each head, a [`Draft`] runs the steps and keeps their changes out of the keyspace until they become an `intent`. Locks and the
//! commit protocol are in `keyval-store`, and [`batch`] has the requests of that protocol.
//!
//! Commands that need no other range's data take no steps. A [`Division`] assigns them to their ranges, where a [`Trial`] makes them
//! an intent at once. Scripts on small declared keys get there too: `optimistic` runs them on [`Copies`], and the trials check
//! the replies that they have seen.
//!
//! Imports point one way: from the commands to `executor`, then to `lookahead`, `draft` and `protocol`, and last to `failure`. This file
//! only exports.

mod algebra;
pub mod batch;
mod compose;
mod databases;
mod division;
mod draft;
mod encoding;
mod evidence;
mod executor;
mod failure;
mod gather;
mod intent;
mod job;
mod layout;
mod lookahead;
mod moves;
mod optimistic;
mod oversized;
mod pages;
mod parts;
mod placeholders;
mod protocol;
mod pulls;
mod ranges;
mod reach;
mod split;
mod staging;
#[cfg(test)]
mod tests;
mod trial;
mod usage;
mod whereabouts;
mod whole;

pub use division::Division;
pub use draft::{Draft, StepContext, locks_of, steps_to_run};
pub use encoding::{Participants, RangeList};
pub use evidence::JoinedKeys;
pub use executor::execute;
pub use failure::{Failure, MAX_BYTES, MAX_KEYS, too_many_keys};
pub(crate) use intent::SHARD_FORMAT;
pub use intent::{IntentHeader, IntentShare, StoredIntent, record_name};
pub use job::{Executed, Finished, Job};
pub use layout::Layout;
pub use optimistic::Copies;
pub use oversized::{is_oversized, may_be_oversized};
pub use pages::Page;
pub use parts::with_keys;
pub use placeholders::apply;
pub use protocol::{ParticipantReply, ParticipantRequest, Plan, RangeStep, StepResult};
pub use ranges::{Ranges, Results, Work};
pub use reach::{Confinement, Footprint, any_range, exec_request, is_plain, may_escape, watched_ranges, widen};
pub use staging::Garbage;
pub use trial::Trial;

pub(super) use databases::{COMMANDS, needs_client_port};
pub(super) use division::join;
pub(super) use oversized::is_too_large_to_copy;
