//! `MOVE`, `COPY` with `DB`, and `SWAPDB`, which copy values between the ranges of two databases.

use std::collections::BTreeMap;

use super::reach::{destination, named};
use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::client::Reply;
use keyval_types::{Database, KeyspaceEvents, RangeId};

use super::executor::{Command, Executor};
use super::failure::{Failure, malformed};
use super::gather::Scratch;
use super::moves::Transfer;
use super::protocol::{RangeStep, StepResult};
use crate::commands::generic::{CopyOptions, check_destination, database_number};
use crate::commands::{
    Args, CommandError, DataCommand, DataWork, Flags, Join, KeyMap, KeyPlaces, ReplyWriter, Route, Txn,
};

/// MOVE key db
fn move_key(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let key = args[1];
    let database = destination(args)?;
    check_destination(txn, key, (database, key))?;
    let is_moved = txn.peek(key).is_some()
        && txn.in_database(database, |txn| txn.peek(key).is_none())
        && txn.move_to(key, (database, key));
    if is_moved {
        txn.in_database(database, |txn| txn.notify(KeyspaceEvents::NEW_KEY, "new", key));
        txn.notify(KeyspaceEvents::GENERIC, "move_from", key);
        txn.in_database(database, |txn| txn.notify(KeyspaceEvents::GENERIC, "move_to", key));
    }
    reply.integer(is_moved.into());
    Ok(())
}

pub(in crate::commands) fn needs_client_port() -> CommandError {
    CommandError::other("CROSSSLOT a transaction on the cluster port works on one database; use the client port")
}

/// The databases of `SWAPDB`.
fn swapped(args: Args<'_>) -> Result<[Database; 2], CommandError> {
    let number = |index, which| {
        let number = args.integer(index).ok().filter(|number| i32::try_from(*number).is_ok());
        number.ok_or_else(|| CommandError::other(format!("ERR invalid {which} DB index")))
    };
    let (first, second) = (number(1, "first")?, number(2, "second")?);
    Ok([database_number(first)?, database_number(second)?])
}

impl Executor<'_> {
    pub(super) fn between_databases(&self, command: Command<'_>) -> Result<Reply, Failure> {
        let (args, source) = (command.call.args, (command.database, command.call.args[1]));
        let other = named(command.call).next().unwrap_or(command.database);
        match command.call.command.name {
            "move" => self.transfer(command, Transfer::Move, source, (other, args[1])),
            "copy" => {
                let replaces = CopyOptions::parse(args).is_ok_and(|options| options.replaces);
                self.transfer(command, Transfer::Copy { replaces }, source, (other, args[2]))
            }
            _ => swapped(args).map_or_else(|error| Ok(error.into()), |databases| self.swap(command, databases)),
        }
    }

    fn swap(&self, command: Command<'_>, databases: [Database; 2]) -> Result<Reply, Failure> {
        let (first, second) = match databases.map(|database| self.layout.locator(database).map()) {
            _ if databases[0] == databases[1] => return Ok(Reply::ok()),
            [KeyMap::Pinned(first), KeyMap::Pinned(second)] => (first, second),
            _ => return Ok(Reply::error("ERR SWAPDB works between pinned databases, and database 0 is sharded")),
        };
        let (large_of_first, large_of_second) = (self.take_large_values(first)?, self.take_large_values(second)?);
        let [of_first, of_second] =
            records(self.round(vec![(first, RangeStep::ExportAll), (second, RangeStep::ExportAll)])?)?;
        // The nodes would keep the keys of a `Change::Clear` as flushed, and a restore would bring them back.
        let deletions = |old: &[Change]| -> Vec<Change> {
            let keys = old.iter().map(ChangeRef::from).filter(|it| !it.is_element()).filter_map(ChangeRef::key);
            keys.map(|key| Change::Delete(Bytes::copy_from_slice(key))).collect()
        };
        let mut to_first = deletions(&of_first);
        let mut to_second = deletions(&of_second);
        to_first.extend(of_second);
        to_second.extend(of_first);
        self.round(vec![(first, write(to_first)), (second, write(to_second))])?;
        self.store_all(command, first, large_of_second)?;
        self.store_all(command, second, large_of_first).map(|()| Reply::ok())
    }

    /// Copies the large values of a pinned database to the coordinator, and deletes them there.
    fn take_large_values(&self, range: RangeId) -> Result<Scratch, Failure> {
        let mut scratch = self.scratch();
        self.require_certainty()?;
        let Reply::Array(keys) = self.reply(range, RangeStep::LargeKeys)? else { return Err(malformed()) };
        let key = |key| if let Reply::Bulk(key) = key { Ok((key, true)) } else { Err(malformed()) };
        let keys: BTreeMap<Bytes, bool> = keys.into_iter().map(key).collect::<Result<_, _>>()?;
        if !keys.is_empty() {
            self.fetch(&keys, KeyMap::Pinned(range).into(), &mut scratch)?;
            self.reply(range, write(keys.into_keys().map(Change::Delete).collect()))?;
        }
        Ok(scratch)
    }

    fn store_all(&self, command: Command<'_>, range: RangeId, mut scratch: Scratch) -> Result<(), Failure> {
        for key in scratch.keyspace.keys().map(|entry| entry.to_key()).collect::<Vec<_>>() {
            self.store(command, KeyMap::Pinned(range).into(), &key, &mut scratch, Vec::new())?;
        }
        self.discard(scratch)
    }
}

fn write(changes: Vec<Change>) -> RangeStep {
    RangeStep::Write { changes, messages: Vec::new(), needs_memory: false }
}

fn records(results: Vec<StepResult>) -> Result<[Vec<Change>; 2], Failure> {
    match <[StepResult; 2]>::try_from(results) {
        Ok([StepResult::Records(first), StepResult::Records(second)]) => Ok([first, second]),
        _ => Err(malformed()),
    }
}

const BETWEEN_DATABASES: DataCommand =
    DataCommand { arity: 3, flags: Flags::WRITE.and(Flags::FAST), categories: &["keyspace"], ..DataCommand::DEFAULTS };

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "move",
        keys: KeyPlaces::ONE,
        key_flags: &["RW", "access", "update"],
        group: "generic",
        summary: "Moves a key to another database, unless it exists there.",
        complexity: "O(N) in the size of the value",
        work: DataWork::typed(move_key).reaching_further(),
        ..BETWEEN_DATABASES
    },
    DataCommand {
        name: "swapdb",
        categories: &["keyspace", "dangerous"],
        since: "4.0.0",
        summary: "Exchanges the keys of two pinned databases.",
        complexity: "O(N) in the size of both databases",
        work: DataWork::new(Route::Every(Join::Ok), |_, _, _| Err(needs_client_port())).reaching_further(),
        ..BETWEEN_DATABASES
    },
];
