//! Hash commands. Those that concern the expiry of fields are in `hash_expiry`.

use std::ops::ControlFlow;

use super::element_scan::ElementScan;
use super::long_double::{self, LongDoubleError};
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Txn, random};
use crate::keyspace::{Collection, Element, Kind};
use keyval_resp as resp;

/// HSET key field value [field value ...]
fn hset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(set_fields(txn, args, "hset")?);
    Ok(())
}

/// HMSET key field value [field value ...]
fn hmset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    set_fields(txn, args, "hmset")?;
    reply.ok();
    Ok(())
}

/// Returns the number of new fields.
fn set_fields(txn: &mut Txn<'_>, args: Args<'_>, name: &'static str) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(name));
    }
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    let added = args[2..].chunks_exact(2).filter(|pair| hash.put(pair[0], pair[1])).count();
    hash.notify("hset");
    hash.save();
    Ok(added)
}

/// HSETNX key field value
fn hsetnx(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    let is_new = hash.view().get(args[2]).is_none();
    if is_new {
        hash.put_new(args[2], args[3]);
        hash.notify("hset");
    }
    hash.save();
    reply.integer(is_new.into());
    Ok(())
}

/// HDEL key field [field ...]
fn hdel(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    let count = args[2..].iter().filter(|field| hash.remove(field)).count();
    reply.count(count);
    hash.notify_if(count > 0, "hdel");
    hash.save();
    Ok(())
}

/// HINCRBY key field increment
fn hincrby(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (field, increment) = (args[2], args.integer(3)?);
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    let old = hash.view().get(field).map(|old| (resp::integer(old.value.slice()), old.expires_ms));
    let (number, expires_ms) = old.unwrap_or((Some(0), None));
    let number = number.ok_or_else(|| CommandError::other("ERR hash value is not an integer"))?;
    let sum = number.checked_add(increment).ok_or(CommandError::Overflow)?;
    hash.put_expiring(field, resp::format_integer(sum, &mut [0; 20]), expires_ms);
    hash.notify("hincrby");
    hash.save();
    reply.integer(sum);
    Ok(())
}

/// HINCRBYFLOAT key field increment
fn hincrbyfloat(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (field, increment) = (args[2], args[3]);
    // Adding to zero validates the increment before the key, and gives the value of a new field.
    let initial = long_double::add(b"0", increment).map_err(|error| match error {
        LongDoubleError::NotFinite => CommandError::other("ERR value is NaN or Infinity"),
        _ => CommandError::NotAFloat,
    })?;
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    let (sum, expires_ms) = match hash.view().get(field) {
        Some(old) => (long_double::add(old.value.slice(), increment), old.expires_ms),
        None => (Ok(initial), None),
    };
    let sum = sum.map_err(|error| match error {
        LongDoubleError::NotFinite => CommandError::other("ERR increment would produce NaN or Infinity"),
        _ => CommandError::other("ERR hash value is not a float"),
    })?;
    hash.put_expiring(field, &sum, expires_ms);
    hash.notify("hincrbyfloat");
    hash.save();
    reply.bulk(&sum);
    Ok(())
}

/// HGET key field
fn hget(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match read_field(txn, args)? {
        Some(field) => reply.data(field.value),
        None => reply.null(),
    }
    Ok(())
}

/// HEXISTS key field
fn hexists(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.integer(read_field(txn, args)?.is_some().into());
    Ok(())
}

/// HSTRLEN key field
fn hstrlen(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(read_field(txn, args)?.map_or(0, |field| field.value.slice().len()));
    Ok(())
}

/// The field that the arguments `key field` name.
#[inline]
fn read_field<'t>(txn: &'t mut Txn<'_>, args: Args<'_>) -> Result<Option<Element<'t>>, CommandError> {
    Ok(txn.read(args[1], Kind::Hash)?.and_then(|hash| hash.get(args[2])))
}

/// HMGET key field [field ...]
fn hmget(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let hash = txn.read(args[1], Kind::Hash)?;
    reply.array(args.len() - 2);
    args[2..].iter().for_each(|field| write_value(reply, hash.and_then(|hash| hash.get(field))));
    Ok(())
}

/// Writes the value of a field, or null for a missing field.
pub(super) fn write_value(reply: &mut ReplyWriter<'_>, field: Option<Element<'_>>) {
    match field {
        Some(field) => reply.data(field.value),
        None => reply.null(),
    }
}

/// HLEN key
fn hlen(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(txn.read(args[1], Kind::Hash)?.map_or(0, Collection::len));
    Ok(())
}

/// HGETALL key
fn hgetall(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let hash = txn.read(args[1], Kind::Hash)?;
    reply.map(hash.map_or(0, Collection::len));
    hash.into_iter().flat_map(Collection::iter).for_each(|field| {
        reply.bulk(field.subkey);
        reply.data(field.value);
    });
    Ok(())
}

/// HKEYS key
fn hkeys(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let hash = txn.read(args[1], Kind::Hash)?;
    reply.array(hash.map_or(0, Collection::len));
    let Some(hash) = hash else { return Ok(()) };
    if !hash.is_compressed() {
        hash.iter().for_each(|field| reply.bulk(field.subkey));
        return Ok(());
    }
    hash.iter().stream(false, |field| {
        reply.bulk(field.subkey);
        ControlFlow::Continue(())
    });
    Ok(())
}

/// HVALS key
fn hvals(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let hash = txn.read(args[1], Kind::Hash)?;
    reply.array(hash.map_or(0, Collection::len));
    hash.into_iter().flat_map(Collection::iter).for_each(|field| reply.data(field.value));
    Ok(())
}

/// HRANDFIELD key [count \[WITHVALUES\]]
fn hrandfield(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len() == 2 {
        return random::write_one(txn, args[1], Kind::Hash, reply);
    }
    let (count, with_values) = random::parse_count_and_option(args, "WITHVALUES")?;
    let seed = txn.random();
    let fields = txn.read(args[1], Kind::Hash)?.map_or(Ok(Vec::new()), |hash| random::sample(hash, count, seed))?;
    if !with_values {
        reply.array(fields.len());
        fields.iter().for_each(|field| reply.bulk(field.subkey));
        return Ok(());
    }
    reply.pairs(fields.len());
    for field in fields {
        reply.pair();
        reply.bulk(field.subkey);
        reply.data(field.value);
    }
    Ok(())
}

/// HSCAN key cursor [MATCH pattern] [COUNT count] \[NOVALUES\]
fn hscan(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    ElementScan::run(txn, args, Kind::Hash)?.write(reply, |reply, field| reply.data(field.value));
    Ok(())
}

pub(super) const READ: Flags = Flags::READONLY.and(Flags::FAST);
pub(super) const WRITE: Flags = Flags::WRITE.and(Flags::FAST);
pub(super) const GROW: Flags = WRITE.and(Flags::DENYOOM);
pub(super) const PER_FIELD: &str = "O(log N) per given field, where N is the size of the hash";
pub(super) const HASH: DataCommand = DataCommand {
    group: "hash",
    keys: KeyPlaces::ONE,
    categories: &["hash"],
    since: "2.0.0",
    complexity: "O(log N) in the size of the hash",
    ..DataCommand::DEFAULTS
};
const READ_ALL: DataCommand = DataCommand {
    arity: 2,
    flags: Flags::READONLY,
    key_flags: &["RO", "access"],
    tips: &["nondeterministic_output_order"],
    complexity: "O(N) in the size of the hash",
    ..HASH
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "hset",
        arity: -4,
        flags: GROW,
        key_flags: &["RW", "update"],
        summary: "Sets fields of a hash and returns how many are new.",
        complexity: PER_FIELD,
        work: DataWork::typed(hset),
        ..HASH
    },
    DataCommand {
        name: "hmset",
        arity: -4,
        flags: GROW,
        key_flags: &["RW", "update"],
        summary: "Sets fields of a hash.",
        complexity: PER_FIELD,
        work: DataWork::typed(hmset),
        ..HASH
    },
    DataCommand {
        name: "hsetnx",
        arity: 4,
        flags: GROW,
        key_flags: &["RW", "insert"],
        summary: "Sets a field only if it does not exist.",
        work: DataWork::typed(hsetnx),
        ..HASH
    },
    DataCommand {
        name: "hdel",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "delete"],
        summary: "Deletes fields, and the hash with its last field.",
        complexity: PER_FIELD,
        work: DataWork::typed(hdel),
        ..HASH
    },
    DataCommand {
        name: "hincrby",
        arity: 4,
        flags: GROW,
        key_flags: &["RW", "access", "update"],
        summary: "Adds an integer to the value of a field.",
        work: DataWork::typed(hincrby),
        ..HASH
    },
    DataCommand {
        name: "hincrbyfloat",
        arity: 4,
        flags: GROW,
        key_flags: &["RW", "access", "update"],
        since: "2.6.0",
        summary: "Adds a floating-point number to the value of a field.",
        work: DataWork::typed(hincrbyfloat),
        ..HASH
    },
    DataCommand {
        name: "hget",
        arity: 3,
        flags: READ,
        key_flags: &["RO", "access"],
        summary: "Returns the value of a field.",
        work: DataWork::typed(hget),
        ..HASH
    },
    DataCommand {
        name: "hexists",
        arity: 3,
        flags: READ,
        key_flags: &["RO"],
        summary: "Returns whether a field exists.",
        work: DataWork::typed(hexists),
        ..HASH
    },
    DataCommand {
        name: "hstrlen",
        arity: 3,
        flags: READ,
        key_flags: &["RO"],
        since: "3.2.0",
        summary: "Returns the length of a field's value in bytes.",
        work: DataWork::typed(hstrlen),
        ..HASH
    },
    DataCommand {
        name: "hmget",
        arity: -3,
        flags: READ,
        key_flags: &["RO", "access"],
        summary: "Returns the values of several fields.",
        complexity: PER_FIELD,
        work: DataWork::typed(hmget),
        ..HASH
    },
    DataCommand {
        name: "hlen",
        arity: 2,
        flags: READ,
        key_flags: &["RO"],
        summary: "Returns the number of fields.",
        complexity: "O(1)",
        work: DataWork::typed(hlen),
        ..HASH
    },
    DataCommand {
        name: "hgetall",
        summary: "Returns every field with its value.",
        work: DataWork::typed(hgetall),
        ..READ_ALL
    },
    DataCommand {
        name: "hkeys",
        summary: "Returns the name of every field.",
        work: DataWork::typed(hkeys),
        ..READ_ALL
    },
    DataCommand {
        name: "hvals",
        summary: "Returns the value of every field.",
        work: DataWork::typed(hvals),
        ..READ_ALL
    },
    DataCommand {
        name: "hrandfield",
        arity: -2,
        flags: Flags::READONLY,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output"],
        since: "6.2.0",
        summary: "Returns random fields, optionally with their values.",
        complexity: "O(log N) per returned field, where N is the size of the hash",
        work: DataWork::typed(hrandfield),
        ..HASH
    },
    DataCommand {
        name: "hscan",
        arity: -3,
        flags: Flags::READONLY,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output"],
        since: "2.8.0",
        summary: "Iterates over the fields. Returns every field that exists throughout the iteration.",
        complexity: "O(log N) per call, O(N) in the size of the hash for a full iteration",
        work: DataWork::typed(hscan),
        ..HASH
    },
];
