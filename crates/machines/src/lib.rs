//! The pure state machines that decide what the mesh does.
//!
//! A [`Machine`] takes one input at one instant and returns a list of effects, which its actor performs in order. It has no clock, socket or
//! thread, its randomness is seeded and its maps are ordered. So the same inputs give the same effects, in production and in the simulator.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use keyval_types::{Instant, Now};

pub mod availability;
#[doc(hidden)]
pub mod backups;
pub mod broker;
pub mod chain;
pub mod compatibility;
pub mod coordinator;
pub mod deprecated;
pub mod dictionary;
pub mod election;
pub mod event_log;
pub mod exactly_once;
pub mod following;
pub mod founding;
pub mod groups;
pub mod heartbeat;
pub mod history;
#[doc(hidden)]
pub mod incidents;
pub mod joining;
pub mod large_transfers;
pub mod links;
#[cfg(feature = "actix")]
mod mailbox;
#[doc(hidden)]
pub mod memory_rules;
pub mod own_limits;
pub mod ownership;
pub mod placement;
pub mod preview;
pub mod router;
pub mod scripts;
mod setting_value;
pub mod store;

/// The fast path, on which a client session executes commands directly on its worker's store, bypassing the router.
pub mod direct {
    pub use crate::store::direct::{
        Client, DirectCall, DirectTransaction, Execution, Lookahead, MAX_ARGUMENTS, MAX_REPLY_LOG_BYTES,
        TransactionLookahead,
    };
}

/// The router's rule for lost replies, its timeout and its errors, which also apply to commands that are forwarded in batches. Such a
/// command may also be answered by the tail of its range.
pub mod forwarding {
    pub use crate::chain::replies::tail::{TailReply, is_tail_of_pair};
    pub use crate::router::deadlines::GRACE;
    pub use crate::router::refusals::{head_lost, link_broke, overtaken, unanswered, unconfirmed};
    pub use crate::router::resending::is_head_lost;
}

/// A state machine without I/O, clock or threads: it turns each input into effects, which its actor performs.
pub trait Machine {
    /// The state machine's inputs. They include a `Timer` variant, which the actor delivers at [`Machine::deadline`].
    type Input;
    /// What the state machine asks its actor to do. Effects are performed in order, so a write to disk precedes the reply that
    /// relies on it.
    type Effect;

    /// Handles `input` at time `now` and appends the resulting effects.
    fn step(&mut self, now: Now, input: Self::Input, effects: &mut Vec<Self::Effect>);

    /// When the state machine next needs a `Timer` input. Any step may change it.
    fn deadline(&self) -> Option<Instant>;
}
