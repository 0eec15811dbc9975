//! Compares a string with a value or a digest: `DIGEST`, `DELEX`, and the same conditions in `SET`.

use std::hash::Hasher;

use twox_hash::XxHash3_64;

use super::strings::{READ, STRING};
use super::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Route, Txn};
use crate::values::string::Str;

/// A string that is stored in blocks is copied and hashed in slices of this size.
const SLICE_BYTES: usize = 64 << 10;

const DIGEST_DIGITS: usize = 16;

/// How a string is compared with an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    DigestEqual,
    DigestNotEqual,
}

impl Comparison {
    /// The comparison that an option names.
    pub(super) fn of_option(option: &[u8]) -> Option<Self> {
        let all = [Self::Equal, Self::NotEqual, Self::DigestEqual, Self::DigestNotEqual];
        all.into_iter().find(|comparison| option.eq_ignore_ascii_case(comparison.option().as_bytes()))
    }

    fn option(self) -> &'static str {
        match self {
            Self::Equal => "IFEQ",
            Self::NotEqual => "IFNE",
            Self::DigestEqual => "IFDEQ",
            Self::DigestNotEqual => "IFDNE",
        }
    }

    fn is_negated(self) -> bool {
        matches!(self, Self::NotEqual | Self::DigestNotEqual)
    }

    /// Whether `SET` may write the key. A missing key differs from everything.
    #[inline(never)]
    pub(super) fn allows_set(self, txn: &mut Txn<'_>, key: &[u8], operand: &[u8]) -> Result<bool, CommandError> {
        Str::peek(txn, key)?.map_or(Ok(self.is_negated()), |string| self.holds(string, operand))
    }

    fn holds(self, string: Str<'_>, operand: &[u8]) -> Result<bool, CommandError> {
        let is_equal = match self {
            Self::Equal | Self::NotEqual => string.equals(operand),
            _ if operand.len() == DIGEST_DIGITS => operand.eq_ignore_ascii_case(digest_of(string).as_bytes()),
            _ => return Err(CommandError::other("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal != self.is_negated())
    }
}

/// The XXH3 hash of a string, in hexadecimal.
fn digest_of(string: Str<'_>) -> String {
    let hash = if string.has_blocks() {
        let mut hasher = XxHash3_64::new();
        for start in (0..string.len()).step_by(SLICE_BYTES) {
            hasher.write(&string.slice(start..start + SLICE_BYTES));
        }
        hasher.finish()
    } else {
        XxHash3_64::oneshot(&string.slice(0..string.len()))
    };
    format!("{hash:0DIGEST_DIGITS$x}")
}

/// DIGEST key
fn digest(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match Str::read(txn, args[1])? {
        Some(string) => reply.bulk(digest_of(string).as_bytes()),
        None => reply.null(),
    }
    Ok(())
}

/// DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
fn delex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let is_met = match args.len() {
        2 => true,
        4 => meets_condition(txn, args)?,
        _ => return Err(CommandError::WrongArity("delex")),
    };
    reply.integer((is_met && txn.delete_and_notify(args[1])).into());
    Ok(())
}

fn meets_condition(txn: &mut Txn<'_>, args: Args<'_>) -> Result<bool, CommandError> {
    let string = Str::read(txn, args[1])
        .map_err(|_| CommandError::other("ERR Key should be of string type if conditions are specified"))?;
    let Some(string) = string else { return Ok(false) };
    let comparison = Comparison::of_option(args[2])
        .ok_or_else(|| CommandError::other("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    comparison.holds(string, args[3])
}

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "delex",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST),
        key_flags: &["RW", "delete", "variable_flags"],
        since: "8.4.0",
        summary: "Deletes a key, optionally only if its value or its digest equals or differs from the given one.",
        complexity: "O(N) in the length of the string, with a condition",
        work: DataWork::new(Route::Keys, delex).signalling(),
        ..STRING
    },
    DataCommand {
        name: "digest",
        arity: 2,
        flags: READ,
        key_flags: &["RO", "access"],
        since: "8.4.0",
        summary: "Returns the XXH3 hash of a string, for the conditions of SET and DELEX.",
        complexity: "O(N) in the length of the string",
        work: DataWork::new(Route::Keys, digest),
        ..STRING
    },
];
