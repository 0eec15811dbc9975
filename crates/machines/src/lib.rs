//! The pure state machines that decide what the mesh does.
//!
//! A [`Machine`] takes one input at one instant and returns a list of effects, which its actor performs in order. It has no clock, socket or
//! thread, its randomness is seeded and its maps are ordered. So the same inputs give the same effects, in production and in the simulator.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use keyval_types::{Instant, Now};

pub mod availability;
pub mod broker;
pub mod chain;
pub mod chronicle;
pub mod coordinator;
pub mod dictionary;
pub mod door;
pub mod election;
pub mod heartbeat;
pub mod history;
pub mod joining;
pub mod large_transfers;
#[cfg(feature = "actix")]
mod mailbox;
pub mod ownership;
pub mod placement;
pub mod preview;
pub mod store;

/// Lets a session execute commands on a store between its steps.
pub mod direct {
    pub use crate::store::direct::{
        Client, DirectCall, DirectTransaction, Execution, Lookahead, MAX_ARGUMENTS, TransactionLookahead,
    };
}

/// The router's timeout and errors, which also apply to commands that are forwarded in batches.
pub mod forwarding {
    pub use crate::door::deadlines::GRACE;
    pub use crate::door::refusals::{life_ended, link_broke, overtaken, unanswered};
}

/// What every machine is.
pub trait Machine {
    /// What it can be told. Each has a `Timer` among them, for when the deadline has come.
    type Input;
    /// What it can ask for. Carried out in the order listed: what must be stable stands before what promises it.
    type Effect;

    /// Hears `input` at `now`, and appends what follows to `effects`.
    fn step(&mut self, now: Now, input: Self::Input, effects: &mut Vec<Self::Effect>);

    /// When it wants to be told `Timer`, unless something else comes first.
    fn deadline(&self) -> Option<Instant>;
}
