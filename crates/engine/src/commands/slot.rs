//! Commands on the keys of one slot.

use keyval_types::{SLOTS, Slot};

use super::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Route, Txn};

/// The slot that a command of [`Route::Slot`] names, at index 2.
///
/// # Errors
/// When the argument is not a slot number.
pub fn parse(args: Args<'_>) -> Result<Slot, CommandError> {
    match u16::try_from(args.integer(2)?) {
        Ok(number) if number < SLOTS => Ok(Slot(number)),
        _ => Err(CommandError::other("ERR Invalid slot")),
    }
}

/// CLUSTER COUNTKEYSINSLOT slot
fn count_keys(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let slot = parse(args)?;
    reply.integer(txn.keyspace().count(|key| Slot::of_key(key) == slot) as i64);
    Ok(())
}

pub(super) const SUBCOMMANDS: &[DataCommand] = &[DataCommand {
    name: "cluster|countkeysinslot",
    arity: 3,
    flags: Flags::STALE,
    group: "cluster",
    since: "3.0.0",
    summary: "Returns the number of keys in a hash slot.",
    complexity: "O(N) in the number of keys of the slot's range",
    work: DataWork::new(Route::Slot, count_keys),
    ..DataCommand::DEFAULTS
}];
