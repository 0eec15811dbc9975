//! The data plane: the pure state machines that replicate ranges, and route commands and messages. `keyval_control` has the others.
//!
//! A [`Machine`] takes one input at one instant and returns a list of effects, which its actor performs in order. It has no clock, socket or
//! thread, its randomness is seeded and its maps are ordered. So the same inputs give the same effects, in production and in the simulator.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub use keyval_control::Machine;

pub mod chain;
pub mod coordinator;
pub mod cuts;
pub mod deprecated;
pub mod exactly_once;
pub mod group_size;
pub mod inspection;
pub mod large_transfers;
#[cfg(feature = "actix")]
mod mailbox;
pub mod own_limits;
pub mod router;
pub mod scripts;
pub mod search;
pub mod store;
mod timers;

/// The fast path, on which a client session executes commands directly on its worker's store, bypassing the router.
pub mod direct {
    pub use crate::store::direct::{
        Client, ClientOptions, DirectCall, DirectTransaction, Execution, Lookahead, MAX_ARGUMENTS, MAX_REPLY_LOG_BYTES,
        ParsedCommand, TransactionLookahead,
    };
}
