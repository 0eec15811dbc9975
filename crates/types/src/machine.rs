//! The interface of the pure state machines.
//!
//! A [`Machine`] has no clock, socket or thread, its randomness is seeded and its maps are ordered. So the same inputs give the same
//! effects, in production and in the simulator.

use crate::{Instant, Now};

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
