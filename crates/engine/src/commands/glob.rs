//! Glob patterns, and the limit on those of one command.

pub use keyval_types::glob::{matches, matches_within};

use super::CommandError;

/// The limit on the total length of one command's patterns. Each is matched against thousands of keys while other clients wait.
pub const LONGEST: usize = 1_024;

/// The error for longer patterns.
pub fn too_long() -> CommandError {
    CommandError::other(format!("ERR The patterns of a command cannot be longer than {LONGEST} bytes together"))
}
