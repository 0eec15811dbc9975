//! The store: the pure state machine that holds one worker's shard replicas and runs commands on them.
//! `keyval_replication` keeps their logs, and `keyval_routing` brings the requests.
//!
//! A [`Machine`] takes one input at one instant and returns a list of effects, which its actor performs in order. It has no clock, socket or
//! thread, its randomness is seeded and its maps are ordered. So the same inputs give the same effects, in production and in the simulator.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub use keyval_replication::exactly_once;
pub use keyval_routing::{coordinator, cuts, large_transfers, own_limits, router};
pub use keyval_types::Machine;

pub mod chain;
pub mod group_size;
pub mod inspection;
#[cfg(feature = "actix")]
mod mailbox;
pub mod scripts;
pub mod search;
pub mod store;

/// The fast path, on which a client session executes commands directly on its worker's store, bypassing the router.
pub mod direct {
    pub use crate::store::direct::{
        Client, ClientOptions, DirectCall, DirectTransaction, Execution, Lookahead, MAX_ARGUMENTS, MAX_REPLY_LOG_BYTES,
        ParsedCommand, TransactionLookahead,
    };
}
