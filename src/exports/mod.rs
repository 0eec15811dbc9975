//! The items of the internal crates that releases have exported. The lists are explicit, so that a new public item of
//! one of those crates does not become part of the `keyval` crate's interface.

#![allow(deprecated)]

pub mod commands;
pub mod machines;
pub mod messages;
#[cfg(feature = "test-tools")]
pub mod sim;
pub mod types;
pub mod wire;
