//! The subcommands of `OBJECT` and `MEMORY` that inspect a key. None of them counts as an access.

use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Route, Txn};
use crate::keyspace::Sample;
use crate::resp;

/// The longest string that Redis reports as `embstr`.
const MAX_EMBSTR_BYTES: usize = 44;

/// Replies with a statistic of the key at index 2, or with null if the key is missing.
fn statistic(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    select: fn(&Sample<'_>) -> i64,
) -> Result<(), CommandError> {
    let exists = txn.peek(args[2]).is_some();
    match exists.then(|| txn.keyspace().usage(args[2])).flatten() {
        Some(usage) => reply.integer(select(&usage)),
        None => reply.null(),
    }
    Ok(())
}

/// OBJECT ENCODING key
fn encoding(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match txn.peek(args[2]).map(|entry| entry.data()) {
        None => reply.null(),
        Some(value) if resp::integer(value).is_some() => reply.bulk(b"int"),
        Some(value) if value.len() <= MAX_EMBSTR_BYTES => reply.bulk(b"embstr"),
        Some(_) => reply.bulk(b"raw"),
    }
    Ok(())
}

/// MEMORY USAGE key [SAMPLES count]
fn usage(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match args[3..] {
        [] => {}
        [option, _] if option.eq_ignore_ascii_case(b"SAMPLES") => drop(args.integer(4)?),
        _ => return Err(CommandError::Syntax),
    }
    statistic(txn, args, reply, |key| key.bytes as i64)
}

const OF_KEY: DataCommand = DataCommand {
    flags: Flags::READONLY,
    keys: KeyPlaces { first: 2, last: 2, step: 1 },
    key_flags: &["RO"],
    ..DataCommand::DEFAULTS
};
const OBJECT: DataCommand = DataCommand {
    arity: 3,
    categories: &["keyspace"],
    tips: &["nondeterministic_output"],
    group: "generic",
    since: "2.2.3",
    ..OF_KEY
};

pub(super) const SUBCOMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "object|encoding",
        summary: "Returns the encoding that Redis would use for a value: int, embstr or raw.",
        work: DataWork::new(Route::Keys, encoding),
        ..OBJECT
    },
    DataCommand {
        name: "object|freq",
        since: "4.0.0",
        summary: "Returns the logarithmic access frequency of a key, up to 255. Under noeviction most reads do not count.",
        work: DataWork::new(Route::Keys, |txn, args, reply| statistic(txn, args, reply, |key| key.frequency.into())),
        ..OBJECT
    },
    DataCommand {
        name: "object|idletime",
        summary: "Returns the seconds since a key was written, or read on the node that replies.",
        work: DataWork::new(Route::Keys, |txn, args, reply| statistic(txn, args, reply, |key| key.idle.into())),
        ..OBJECT
    },
    DataCommand {
        name: "object|refcount",
        summary: "Returns 1 for a key that exists, because keys do not share values.",
        work: DataWork::new(Route::Keys, |txn, args, reply| statistic(txn, args, reply, |_| 1)),
        ..OBJECT
    },
    DataCommand {
        name: "memory|usage",
        arity: -3,
        since: "4.0.0",
        summary: "Estimates the memory of a key and its value in bytes. SAMPLES is accepted and ignored.",
        work: DataWork::new(Route::Keys, usage),
        ..OF_KEY
    },
];
