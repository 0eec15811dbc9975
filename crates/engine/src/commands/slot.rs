//! Commands on the keys of one slot.

use keyval_types::{SLOTS, Slot};

use super::nested_only::live_entries;
use super::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Route, Txn};

/// The slot that a command of [`Route::Slot`] names, at index 2.
///
/// # Errors
/// When the argument is not a slot number.
pub fn parse(args: Args<'_>) -> Result<Slot, CommandError> {
    match u16::try_from(args.integer(2)?) {
        Ok(number) if number < SLOTS => Ok(Slot(number)),
        _ if args.is(1, "getkeysinslot") => Err(invalid_slot_or_count()),
        _ => Err(CommandError::other("ERR Invalid slot")),
    }
}

fn invalid_slot_or_count() -> CommandError {
    CommandError::other("ERR Invalid slot or number of keys")
}

/// CLUSTER GETKEYSINSLOT slot count
fn get_keys(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (slot, wall_ms) = (parse(args)?, txn.wall_ms());
    let count = usize::try_from(args.integer(3)?).map_err(|_| invalid_slot_or_count())?;
    let entries = live_entries(txn.keyspace(), 0, wall_ms).filter(|entry| Slot::of_key(entry.key()) == slot);
    let found: Vec<_> = entries.take(count).collect();
    reply.array(found.len());
    found.into_iter().for_each(|entry| reply.key(entry));
    Ok(())
}

/// CLUSTER COUNTKEYSINSLOT slot
fn count_keys(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let slot = parse(args)?;
    reply.integer(txn.keyspace().count(|key| Slot::of_key(key) == slot) as i64);
    Ok(())
}

const COUNT_KEYS: DataCommand = DataCommand {
    name: "cluster|countkeysinslot",
    arity: 3,
    flags: Flags::STALE,
    group: "cluster",
    since: "3.0.0",
    summary: "Returns the number of keys in a hash slot.",
    complexity: "O(N) in the number of keys of the slot's range",
    work: DataWork::new(Route::Slot, count_keys),
    ..DataCommand::DEFAULTS
};

pub(super) const SUBCOMMANDS: &[DataCommand] = &[
    COUNT_KEYS,
    DataCommand {
        name: "cluster|getkeysinslot",
        arity: 4,
        tips: &["nondeterministic_output"],
        summary: "Returns some of the keys in a hash slot.",
        work: DataWork::new(Route::Slot, get_keys),
        ..COUNT_KEYS
    },
];
