//! Commands on keys of any type.

use super::expiry::Unit;
use keyval_types::{Database, KeyspaceEvents};

use super::{Args, CommandError, DataCommand, DataWork, Flags, Join, KeyPlaces, ReplyWriter, Route, Txn};

/// DEL key [key ...]
fn del(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.integer(args[1..].iter().filter(|key| txn.delete_and_notify(key)).count() as i64);
    Ok(())
}

/// EXISTS key [key ...]
fn exists(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.integer(args[1..].iter().filter(|key| txn.peek(key).is_some()).count() as i64);
    Ok(())
}

/// TOUCH key [key ...]
fn touch(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    args[1..].iter().for_each(|key| txn.force_touch(key));
    exists(txn, args, reply)
}

/// The options of `EXPIRE`.
#[derive(Default)]
pub(super) struct Conditions {
    if_none: bool,
    if_set: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    pub(super) fn parse(options: &[&[u8]]) -> Result<Self, CommandError> {
        let mut conditions = Self::default();
        for option in options {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            match () {
                () if is("NX") => conditions.if_none = true,
                () if is("XX") => conditions.if_set = true,
                () if is("GT") => conditions.if_later = true,
                () if is("LT") => conditions.if_earlier = true,
                () => {
                    let option = String::from_utf8_lossy(option);
                    return Err(CommandError::other(format!("ERR Unsupported option {option}")));
                }
            }
        }
        if conditions.if_none && (conditions.if_set || conditions.if_later || conditions.if_earlier) {
            return Err(CommandError::other("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if conditions.if_later && conditions.if_earlier {
            return Err(CommandError::other("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Whether the expiry may change from `old` to `new`. No expiry counts as later than any.
    pub(super) fn allow(&self, old: Option<u64>, new: i64) -> bool {
        match old {
            None => !self.if_set && !self.if_later,
            Some(old) => !(self.if_none || self.if_later && new <= old as i64 || self.if_earlier && new >= old as i64),
        }
    }
}

/// EXPIRE key time [NX | XX | GT | LT], and its forms with other units
fn expire(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    unit: Unit,
    name: &'static str,
) -> Result<(), CommandError> {
    let conditions = Conditions::parse(&args[3..])?;
    let expiry = unit.to_unix_ms(args.integer(2)?, txn.wall_ms(), name)?;
    let applies = txn.peek(args[1]).is_some_and(|entry| conditions.allow(entry.expires_ms, expiry));
    if applies {
        txn.set_expiry_and_notify(args[1], Some(expiry.max(0) as u64));
    }
    reply.integer(applies.into());
    Ok(())
}

/// TTL key, and its forms with other units
fn ttl(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, unit: Unit) -> Result<(), CommandError> {
    let wall_ms = txn.wall_ms();
    reply.integer(unit.expiry_of(txn.peek(args[1]), wall_ms));
    Ok(())
}

/// PERSIST key
fn persist(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let has_expiry = txn.peek(args[1]).is_some_and(|entry| entry.expires_ms.is_some());
    if has_expiry {
        txn.set_expiry_and_notify(args[1], None);
    }
    reply.integer(has_expiry.into());
    Ok(())
}

/// TYPE key
fn value_type(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.simple(txn.peek(args[1]).map_or("none", |entry| entry.kind().name()));
    Ok(())
}

/// RENAME key newkey
fn rename(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    txn.peek(args[1]).ok_or(CommandError::NoSuchKey)?;
    if args[1] != args[2] {
        move_key(txn, args[1], args[2]);
    }
    reply.ok();
    Ok(())
}

fn move_key(txn: &mut Txn<'_>, from: &[u8], to: &[u8]) {
    let old = txn.notified_kind(to);
    txn.rename(from, to);
    txn.notify(KeyspaceEvents::NEW_KEY, "new", to);
    txn.notify(KeyspaceEvents::GENERIC, "rename_from", from);
    txn.notify(KeyspaceEvents::GENERIC, "rename_to", to);
    txn.notify_after_overwriting(to, old);
}

/// RENAMENX key newkey
fn renamenx(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    txn.peek(args[1]).ok_or(CommandError::NoSuchKey)?;
    let is_renamed = txn.peek(args[2]).is_none();
    if is_renamed {
        move_key(txn, args[1], args[2]);
    }
    reply.integer(is_renamed.into());
    Ok(())
}

/// The options of `COPY`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CopyOptions {
    pub replaces: bool,
    pub database: Option<Database>,
}

impl CopyOptions {
    pub fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let (mut options, mut index) = (Self::default(), 3);
        while index < args.len() {
            if args.is(index, "REPLACE") {
                options.replaces = true;
                index += 1;
            } else if args.is(index, "DB") && index + 1 < args.len() {
                options.database = Some(database_number(args.integer(index + 1)?)?);
                index += 2;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// `COPY source destination [DB selected] [REPLACE]`
fn copy(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let CopyOptions { replaces, database } = CopyOptions::parse(args)?;
    let database = database.unwrap_or(txn.database());
    check_destination(txn, args[1], (database, args[2]))?;
    let is_free = replaces || txn.in_database(database, |txn| txn.peek(args[2]).is_none());
    let old = txn.in_database(database, |txn| txn.notified_kind(args[2]));
    let is_copied = is_free && txn.copy_to(args[1], (database, args[2]));
    if is_copied {
        txn.in_database(database, |txn| {
            txn.notify(KeyspaceEvents::NEW_KEY, "new", args[2]);
            txn.notify(KeyspaceEvents::GENERIC, "copy_to", args[2]);
            txn.notify_after_overwriting(args[2], old);
        });
    }
    reply.integer(is_copied.into());
    Ok(())
}

/// Checks where `COPY` or `MOVE` puts a value. Only a transaction of the cluster port names another
/// database that it cannot use.
pub(super) fn check_destination(txn: &Txn<'_>, from: &[u8], to: (Database, &[u8])) -> Result<(), CommandError> {
    if to.0 != txn.database() && !txn.spans_databases() {
        return Err(super::cross_range::needs_client_port());
    }
    if to == (txn.database(), from) { Err(same_objects()) } else { Ok(()) }
}

pub(super) fn same_objects() -> CommandError {
    CommandError::other("ERR source and destination objects are the same")
}

/// The database that a command names.
///
/// # Errors
/// When there is no such database.
pub fn database_number(number: i64) -> Result<Database, CommandError> {
    match i32::try_from(number) {
        Ok(_) => Database::new(number).ok_or_else(|| CommandError::other("ERR DB index is out of range")),
        Err(_) => Err(CommandError::other("ERR value is out of range, value must between -2147483648 and 2147483647")),
    }
}

const READ: Flags = Flags::READONLY.and(Flags::FAST);
const WRITE: Flags = Flags::WRITE.and(Flags::FAST);
const GENERIC: DataCommand =
    DataCommand { group: "generic", keys: KeyPlaces::ONE, categories: &["keyspace"], ..DataCommand::DEFAULTS };
const MANY: DataCommand = DataCommand {
    arity: -2,
    keys: KeyPlaces::ALL,
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    complexity: "O(N) in the number of keys",
    ..GENERIC
};
const SOURCE_AND_DESTINATION: DataCommand = DataCommand {
    arity: 3,
    keys: KeyPlaces { first: 1, last: 2, step: 1 },
    key_flags: &["RW", "access", "delete"],
    other_key_flags: &["OW", "update"],
    ..GENERIC
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "del",
        flags: Flags::WRITE,
        key_flags: &["RM", "delete"],
        summary: "Deletes keys and returns how many existed.",
        work: DataWork::new(Route::Split(Join::Sum), del).signalling(),
        ..MANY
    },
    DataCommand {
        name: "unlink",
        flags: WRITE,
        key_flags: &["RM", "delete"],
        since: "4.0.0",
        summary: "Deletes keys, like DEL.",
        work: DataWork::new(Route::Split(Join::Sum), del).signalling(),
        ..MANY
    },
    DataCommand {
        name: "exists",
        flags: READ,
        key_flags: &["RO"],
        summary: "Counts how many of the given keys exist. A key given twice counts twice.",
        work: DataWork::new(Route::Split(Join::Sum), exists),
        ..MANY
    },
    DataCommand {
        name: "touch",
        flags: READ,
        key_flags: &["RO"],
        since: "3.2.1",
        summary: "Updates the access time of keys and returns how many exist.",
        work: DataWork::new(Route::Split(Join::Sum), touch),
        ..MANY
    },
    DataCommand {
        name: "expire",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "update"],
        summary: "Sets the time to live of a key in seconds.",
        work: DataWork::new(Route::Keys, |txn, args, reply| expire(txn, args, reply, Unit::EX, "expire")),
        ..GENERIC
    },
    DataCommand {
        name: "pexpire",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "update"],
        since: "2.6.0",
        summary: "Sets the time to live of a key in milliseconds.",
        work: DataWork::new(Route::Keys, |txn, args, reply| expire(txn, args, reply, Unit::PX, "pexpire")),
        ..GENERIC
    },
    DataCommand {
        name: "expireat",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "update"],
        since: "1.2.0",
        summary: "Sets the expiry of a key as a Unix time in seconds.",
        work: DataWork::new(Route::Keys, |txn, args, reply| expire(txn, args, reply, Unit::EXAT, "expireat")),
        ..GENERIC
    },
    DataCommand {
        name: "pexpireat",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "update"],
        since: "2.6.0",
        summary: "Sets the expiry of a key as a Unix time in milliseconds.",
        work: DataWork::new(Route::Keys, |txn, args, reply| expire(txn, args, reply, Unit::PXAT, "pexpireat")),
        ..GENERIC
    },
    DataCommand {
        name: "ttl",
        arity: 2,
        flags: READ,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output"],
        summary: "Returns the time to live in seconds: -1 without an expiry, -2 for a missing key.",
        work: DataWork::new(Route::Keys, |txn, args, reply| ttl(txn, args, reply, Unit::EX)),
        ..GENERIC
    },
    DataCommand {
        name: "pttl",
        arity: 2,
        flags: READ,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output"],
        since: "2.6.0",
        summary: "Returns the time to live in milliseconds: -1 without an expiry, -2 for a missing key.",
        work: DataWork::new(Route::Keys, |txn, args, reply| ttl(txn, args, reply, Unit::PX)),
        ..GENERIC
    },
    DataCommand {
        name: "expiretime",
        arity: 2,
        flags: READ,
        key_flags: &["RO", "access"],
        since: "7.0.0",
        summary: "Returns the expiry as a Unix time in seconds: -1 without one, -2 for a missing key.",
        work: DataWork::new(Route::Keys, |txn, args, reply| ttl(txn, args, reply, Unit::EXAT)),
        ..GENERIC
    },
    DataCommand {
        name: "pexpiretime",
        arity: 2,
        flags: READ,
        key_flags: &["RO", "access"],
        since: "7.0.0",
        summary: "Returns the expiry as a Unix time in milliseconds: -1 without one, -2 for a missing key.",
        work: DataWork::new(Route::Keys, |txn, args, reply| ttl(txn, args, reply, Unit::PXAT)),
        ..GENERIC
    },
    DataCommand {
        name: "persist",
        arity: 2,
        flags: WRITE,
        key_flags: &["RW", "update"],
        since: "2.2.0",
        summary: "Removes the expiry of a key.",
        work: DataWork::new(Route::Keys, persist),
        ..GENERIC
    },
    DataCommand {
        name: "type",
        arity: 2,
        flags: READ,
        key_flags: &["RO"],
        summary: "Returns the type of the value of a key.",
        work: DataWork::new(Route::Keys, value_type),
        ..GENERIC
    },
    DataCommand {
        name: "rename",
        flags: Flags::WRITE,
        summary: "Renames a key, and overwrites the destination.",
        work: DataWork::typed(rename),
        ..SOURCE_AND_DESTINATION
    },
    DataCommand {
        name: "renamenx",
        flags: WRITE,
        other_key_flags: &["OW", "insert"],
        summary: "Renames a key, unless the destination exists.",
        work: DataWork::typed(renamenx),
        ..SOURCE_AND_DESTINATION
    },
    DataCommand {
        name: "copy",
        arity: -3,
        flags: Flags::WRITE.and(Flags::DENYOOM),
        key_flags: &["RO", "access"],
        since: "6.2.0",
        summary: "Copies the value and expiry of a key to another key or database.",
        complexity: "O(N) in the size of the value",
        work: DataWork::typed(copy).reaching_further(),
        ..SOURCE_AND_DESTINATION
    },
];
