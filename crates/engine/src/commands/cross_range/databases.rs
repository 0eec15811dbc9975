//! `MOVE`, `COPY` with `DB`, and `SWAPDB`, which copy values between the ranges of two databases.

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Publication;
use keyval_types::{Database, FeatureLevel, KeyspaceEvents};

use super::Failure;
use super::executor::{Command, Executor, malformed};
use super::protocol::{Step, StepResult};
use crate::commands::generic::{CopyOptions, database_number};
use crate::commands::{
    Args, Call, CommandError, DataCommand, DataWork, Flags, Join, KeyMap, KeyPlaces, Outbox, ReplyWriter, Route, Txn,
};

/// The valid databases among the arguments of `MOVE` or `COPY`.
pub(super) fn named(call: Call<'_>) -> impl Iterator<Item = Database> {
    let database = match call.command.name {
        "move" => destination(call.args).ok(),
        "copy" => CopyOptions::parse(call.args).ok().and_then(|options| options.database),
        _ => None,
    };
    database.into_iter()
}

fn destination(args: Args<'_>) -> Result<Database, CommandError> {
    database_number(args.integer(2)?)
}

/// MOVE key db
///
/// A head gets only the calls that name no other database, unless they come from a transaction of the cluster port.
fn move_key(txn: &mut Txn<'_>, args: Args<'_>, _: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    Err(match destination(args)? == txn.pinned_database().unwrap_or_default() {
        true => CommandError::other("ERR source and destination objects are the same"),
        false => needs_client_port(),
    })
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

/// A key in a database.
type Location<'a> = (Database, &'a [u8]);

impl Executor<'_> {
    pub(super) fn between_databases(&self, command: Command<'_>) -> Result<Reply, Failure> {
        let (args, source) = (command.call.args, (command.database, command.call.args[1]));
        let other = named(command.call).next().unwrap_or(command.database);
        match command.call.command.name {
            "move" => self.transfer(command, source, (other, args[1]), None),
            "copy" => self.transfer(command, source, (other, args[2]), CopyOptions::parse(args).ok()),
            _ => swapped(args).map_or_else(|error| Ok(error.into()), |databases| self.swap(databases)),
        }
    }

    /// Copies a key with these options, or moves it if there are none.
    fn transfer(
        &self,
        command: Command<'_>,
        source: Location<'_>,
        destination: Location<'_>,
        copy: Option<CopyOptions>,
    ) -> Result<Reply, Failure> {
        let range = |(database, key): Location<'_>| self.layout.key_map(database).range_of(key);
        let name = |(_, key): Location<'_>| Bytes::copy_from_slice(key);
        let export = |key, with_value| (range(key), Step::Export { key: name(key), with_value });
        let [mut changes, existing] = records(self.round(vec![export(source, true), export(destination, false)])?)?;
        if !existing.is_empty() && !copy.is_some_and(|options| options.replaces) {
            return Ok(Reply::Integer(0));
        }
        let Some(Change::Put(key, _) | Change::PutCollection(key, _)) = changes.last_mut() else {
            return Ok(Reply::Integer(0));
        };
        *key = name(destination);
        let mut messages = self.notification(destination, KeyspaceEvents::NEW_KEY, "new");
        let mut steps = Vec::new();
        if copy.is_some() {
            messages.extend(self.notification(destination, KeyspaceEvents::GENERIC, "copy_to"));
        } else {
            messages.extend(self.notification(source, KeyspaceEvents::GENERIC, "move_from"));
            messages.extend(self.notification(destination, KeyspaceEvents::GENERIC, "move_to"));
            let changes = vec![Change::Delete(name(source))];
            steps.push((range(source), Step::Write { changes, messages: Vec::new(), needs_memory: false }));
        }
        steps.push((range(destination), Step::Write { changes, messages, needs_memory: command.needs_memory }));
        self.round(steps).map(|_| Reply::Integer(1))
    }

    fn notification(
        &self,
        (database, key): Location<'_>,
        class: KeyspaceEvents,
        event: &'static str,
    ) -> Vec<Publication> {
        let mut outbox = Outbox::default();
        outbox.configure(self.options(database));
        outbox.notify(class, event, key);
        outbox.take()
    }

    fn swap(&self, databases: [Database; 2]) -> Result<Reply, Failure> {
        let (first, second) = match databases.map(|database| self.layout.key_map(database)) {
            _ if databases[0] == databases[1] => return Ok(Reply::ok()),
            [KeyMap::Pinned(first), KeyMap::Pinned(second)] => (first, second),
            _ => return Ok(Reply::error("ERR SWAPDB works between pinned databases, and database 0 is sharded")),
        };
        let [of_first, of_second] = records(self.round(vec![(first, Step::ExportAll), (second, Step::ExportAll)])?)?;
        let replace = |records: Vec<Change>| {
            let changes = std::iter::once(Change::Clear).chain(records).collect();
            Step::Write { changes, messages: Vec::new(), needs_memory: false }
        };
        self.round(vec![(first, replace(of_second)), (second, replace(of_first))]).map(|_| Reply::ok())
    }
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
        work: DataWork::typed(move_key).with_level(FeatureLevel::CROSS_RANGE).reaching_further(),
        ..BETWEEN_DATABASES
    },
    DataCommand {
        name: "swapdb",
        categories: &["keyspace", "dangerous"],
        since: "4.0.0",
        summary: "Exchanges the keys of two pinned databases.",
        complexity: "O(N) in the size of both databases",
        work: DataWork::new(Route::Every(Join::Ok), |_, _, _| Err(needs_client_port()))
            .with_level(FeatureLevel::CROSS_RANGE)
            .reaching_further(),
        ..BETWEEN_DATABASES
    },
];
