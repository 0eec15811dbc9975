//! The subcommands of `OBJECT` and `MEMORY` that inspect a key. None of them counts as an access.

use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Route, Txn};
use crate::keyspace::{Keyspace, Sample};
use crate::values::StoredValue;

/// Replies with a statistic of the key at index 2, or with null if the key is missing.
fn statistic(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    select: fn(&Keyspace, &Sample<'_>) -> i64,
) -> Result<(), CommandError> {
    let exists = txn.peek(args[2]).is_some();
    let keyspace = txn.keyspace();
    match keyspace.usage(args[2]).filter(|_| exists) {
        Some(usage) => reply.integer(select(keyspace, &usage)),
        None => reply.null(),
    }
    Ok(())
}

/// OBJECT ENCODING key
fn encoding(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match txn.inspect(args[2]) {
        None => reply.null(),
        Some((entry, elements)) => reply.bulk(StoredValue { entry, elements }.encoding().as_bytes()),
    }
    Ok(())
}

/// MEMORY USAGE key [SAMPLES count]
///
/// A large collection keeps a running total of its memory, so nothing is sampled.
fn usage(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    for index in (3..args.len()).step_by(2) {
        if !args.is(index, "SAMPLES") || index + 1 == args.len() || args.integer(index + 1)? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    statistic(txn, args, reply, |keyspace, key| keyspace.plain_bytes(key) as i64)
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
        summary: "Returns the name of the Redis encoding that is closest to how a value is stored.",
        work: DataWork::new(Route::Keys, encoding),
        ..OBJECT
    },
    DataCommand {
        name: "object|freq",
        since: "4.0.0",
        summary: "Returns the logarithmic access frequency of a key, up to 255. Under noeviction most reads do not count.",
        work: DataWork::new(Route::Keys, |txn, args, reply| statistic(txn, args, reply, |_, key| key.frequency.into())),
        ..OBJECT
    },
    DataCommand {
        name: "object|idletime",
        summary: "Returns the seconds since a key was written, or read on the node that replies.",
        work: DataWork::new(Route::Keys, |txn, args, reply| statistic(txn, args, reply, |_, key| key.idle.into())),
        ..OBJECT
    },
    DataCommand {
        name: "object|refcount",
        summary: "Returns 1 for a key that exists, because keys do not share values.",
        work: DataWork::new(Route::Keys, |txn, args, reply| statistic(txn, args, reply, |_, _| 1)),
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
