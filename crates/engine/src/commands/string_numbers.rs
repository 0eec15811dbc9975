//! Commands that treat a string as a number.

use keyval_types::KeyspaceEvents;

use super::args::integer;
use super::long_double::{self, LongDoubleError};
use super::strings::{STRING, WRITE_FAST};
use super::{Args, CommandError, DataCommand, DataWork, ReplyWriter, Route, Txn};
use crate::values::string::Str;
use keyval_resp as resp;

/// No number is this long, so a longer string need not be read further.
pub(super) const MAX_NUMBER_BYTES: usize = 8 << 10;

/// DECRBY key decrement
fn decrby(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let increment =
        args.integer(2)?.checked_neg().ok_or_else(|| CommandError::other("ERR decrement would overflow"))?;
    add(txn, args[1], increment, reply)
}

fn add(txn: &mut Txn<'_>, key: &[u8], increment: i64, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (old, expires_ms) = match Str::peek(txn, key)? {
        Some(old) => (integer(&old.slice(0..MAX_NUMBER_BYTES))?, old.expires_ms()),
        None => (0, None),
    };
    let sum = old.checked_add(increment).ok_or(CommandError::Overflow)?;
    txn.put(key, resp::format_integer(sum, &mut [0; 20]), expires_ms);
    txn.notify(KeyspaceEvents::STRING, "incrby", key);
    reply.integer(sum);
    Ok(())
}

/// INCRBYFLOAT key increment
fn incrbyfloat(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let old = Str::peek(txn, args[1])?;
    let expires_ms = old.and_then(Str::expires_ms);
    let old = old.map_or(b"0".into(), |old| old.slice(0..MAX_NUMBER_BYTES));
    let sum = long_double::add(&old, args[2]).map_err(|error| match error {
        LongDoubleError::BadOld | LongDoubleError::BadIncrement => CommandError::NotAFloat,
        LongDoubleError::NotFinite => CommandError::other("ERR increment would produce NaN or Infinity"),
    })?;
    txn.put(args[1], &sum, expires_ms);
    txn.notify(KeyspaceEvents::STRING, "incrbyfloat", args[1]);
    reply.bulk(&sum);
    Ok(())
}

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "incr",
        arity: 2,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Increments an integer value by one.",
        work: DataWork::new(Route::Keys, |txn, args, reply| add(txn, args[1], 1, reply)),
        ..STRING
    },
    DataCommand {
        name: "decr",
        arity: 2,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Decrements an integer value by one.",
        work: DataWork::new(Route::Keys, |txn, args, reply| add(txn, args[1], -1, reply)),
        ..STRING
    },
    DataCommand {
        name: "incrby",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Increments an integer value by a number.",
        work: DataWork::new(Route::Keys, |txn, args, reply| add(txn, args[1], args.integer(2)?, reply)),
        ..STRING
    },
    DataCommand {
        name: "decrby",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Decrements an integer value by a number.",
        work: DataWork::new(Route::Keys, decrby),
        ..STRING
    },
    DataCommand {
        name: "incrbyfloat",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        since: "2.6.0",
        summary: "Increments a numeric value by a floating-point number.",
        work: DataWork::typed(incrbyfloat),
        ..STRING
    },
];
