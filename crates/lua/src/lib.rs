//! The Lua 5.1 sandbox in which scripts and functions run. It reaches the data only through a [`Host`].
//!
//! - A script has no files, no OS access and no way to load bytecode. It cannot change globals or libraries.
//! - A run ends within its [`Limits`], with a [`Stop`] that the script cannot catch. The host then rolls the script back.
//! - Library functions whose work is not bounded by the size of their arguments are written in Rust, and count their steps.
//! - Errors are values or Lua's `longjmp`. Nothing relies on unwinding.
//!
//! `vm` compiles and runs, and `sandbox.lua` builds the environment. `api` is the `server` table, `libraries` holds the other
//! tables, and `convert` translates between Lua values and replies.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod api;
mod convert;
mod errors;
mod header;
mod libraries;
mod limits;
mod native;
mod register;
mod vm;

#[cfg(test)]
mod tests;

use keyval_messages::client::Reply;

pub use api::DEFAULT_REDIS_VERSION;
pub use errors::Error;
pub use header::{MAX_SOURCE_BYTES, script_flags};
pub use limits::{Clock, Limits, Slice, Stop};
pub use vm::{Invocation, Program, Vm};

/// The store, as a running script sees it.
pub trait Host {
    /// Runs a command. `args` begins with its name.
    ///
    /// # Errors
    /// To stop the script. A command that fails returns an error reply instead.
    fn call(&mut self, args: &[&[u8]]) -> Result<Reply, Stop>;

    /// Called at the end of each [`Slice`]. The host may suspend the script meanwhile.
    ///
    /// # Errors
    /// To stop the script.
    fn pause(&mut self) -> Result<(), Stop> {
        Ok(())
    }

    /// Learns the bytes of the Lua heap, before each call and pause, and at the end.
    fn note_heap(&mut self, _bytes: usize) {}

    /// Whether the script's user may run a command. None if there is no such command.
    fn is_allowed(&self, args: &[&[u8]]) -> Option<bool>;

    /// The Redis version that the script sees, with a byte for each of its numbers. None for the default.
    fn redis_version(&self) -> Option<u32> {
        None
    }
}

/// Appends a double in the form that the store's replies use.
pub type FormatDouble = fn(f64, &mut Vec<u8>);

/// A SHA-1 in lower-case hexadecimal, which names a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sha([u8; 40]);

impl Sha {
    /// The SHA-1 of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        let digest = sha1_smol::Sha1::from(bytes).digest().bytes();
        let mut digits = [0; 40];
        hex::encode_to_slice(digest, &mut digits).expect("a SHA-1 has 20 bytes");
        Self(digits)
    }

    /// Reads 40 hexadecimal digits in any case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut digits: [u8; 40] = text.try_into().ok()?;
        digits.make_ascii_lowercase();
        // Without an early exit, the loop is vectorised.
        digits.iter().fold(true, |are_digits, digit| are_digits & digit.is_ascii_hexdigit()).then_some(Self(digits))
    }

    /// The digits.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("hexadecimal digits")
    }
}
