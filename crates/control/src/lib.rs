//! The control plane: the pure state machines that elect the commander, detect failures and decide where ranges belong. It knows no
//! data command, so a change to one does not compile it again.
//!
//! A [`Machine`] takes one input at one instant and returns a list of effects, which its actor performs in order. It has no clock, socket or
//! thread, its randomness is seeded and its maps are ordered. So the same inputs give the same effects, in production and in the simulator.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use keyval_types::{Instant, Now};

pub mod availability;
pub mod backups;
pub mod compatibility;
pub mod data_size;
pub mod deprecated;
pub mod dictionary;
pub mod election;
pub mod event_log;
pub mod following;
pub mod founding;
pub mod groups;
pub mod heartbeat;
pub mod history;
pub mod incidents;
pub mod indexes;
pub mod joining;
pub mod log_entry;
#[cfg(feature = "actix")]
mod mailbox;
pub mod memory_rules;
pub mod operations;
pub mod ownership;
pub mod placement;
pub mod poor_links;
pub mod prefixes;
pub mod preview;
pub mod redis_version;
pub mod service;
pub mod spread;
pub mod stops;
pub mod workers;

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
