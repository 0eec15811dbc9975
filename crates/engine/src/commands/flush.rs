//! Commands on all keys at once.

use super::{Args, CommandError, DataCommand, DataWork, Flags, Join, ReplyWriter, Route, Txn};

/// DBSIZE
fn dbsize(txn: &mut Txn<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(txn.count_run());
    Ok(())
}

/// FLUSHALL [ASYNC | SYNC]
fn flush(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    check_options(args)?;
    txn.for_each_in_run(Txn::clear);
    reply.ok();
    Ok(())
}

/// Validates the options of a flush. `ASYNC` and `SYNC` make no difference: memory is always freed incrementally.
///
/// # Errors
/// For any other option.
pub fn check_options(args: Args<'_>) -> Result<(), CommandError> {
    match args[1..] {
        [] => Ok(()),
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => Ok(()),
        _ => Err(CommandError::Syntax),
    }
}

const FLUSH: DataCommand = DataCommand {
    arity: -1,
    flags: Flags::WRITE,
    categories: &["keyspace", "dangerous"],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    complexity: "O(N) in the number of keys",
    work: DataWork::new(Route::Every(Join::Ok), flush),
    ..DataCommand::DEFAULTS
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "dbsize",
        flags: Flags::READONLY.and(Flags::FAST),
        categories: &["keyspace"],
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        summary: "Returns the number of keys.",
        work: DataWork::new(Route::Every(Join::Sum), dbsize),
        ..DataCommand::DEFAULTS
    },
    DataCommand { name: "flushall", summary: "Deletes the keys of all databases.", ..FLUSH },
    DataCommand { name: "flushdb", summary: "Deletes the keys of the selected database.", ..FLUSH },
];
