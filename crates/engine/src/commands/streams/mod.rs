//! The stream commands. Each file of commands ends in its part of the table.
//!
//! The handlers check their arguments and their key in the same order as Valkey, so that a request with several faults gets
//! the same error.

pub(super) mod entries;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod outcomes;
mod parse;
pub(super) mod pending;
pub(super) mod producers;
pub(super) mod read;
mod replies;

#[cfg(test)]
mod redis_8_tests;
#[cfg(test)]
mod tests;

use super::{DataCommand, Flags, KeyPlaces};

/// The defaults of a command that reads one stream.
const READER: DataCommand = DataCommand {
    flags: Flags::READONLY,
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["stream"],
    group: "stream",
    since: "5.0.0",
    complexity: "O(log N)",
    ..DataCommand::DEFAULTS
};

/// The defaults of a command that changes one stream.
const WRITER: DataCommand =
    DataCommand { flags: Flags::WRITE.and(Flags::FAST), key_flags: &["RW", "update"], ..READER };

/// The position of the key of a subcommand.
const SUBCOMMAND_KEY: KeyPlaces = KeyPlaces { first: 2, last: 2, step: 1 };

const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];
