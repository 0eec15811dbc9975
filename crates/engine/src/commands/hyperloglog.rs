//! HyperLogLog commands.

use keyval_types::KeyspaceEvents;

use super::strings::{WRITE, WRITE_FAST};
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Txn};
use crate::values::hyperloglog::{self, HyperLogLog, Invalid, Stored, Union};
use crate::values::string::{Str, StrMut};

/// The most keys in one union. Each costs a pass over 16,384 registers.
const MAX_UNION_KEYS: usize = 10_000;

impl From<Invalid> for CommandError {
    fn from(invalid: Invalid) -> Self {
        Self::other(match invalid {
            Invalid::Header => "WRONGTYPE Key is not a valid HyperLogLog string value.",
            Invalid::Runs => "INVALIDOBJ Corrupted HLL object detected",
        })
    }
}

fn read<'a>(txn: &'a mut Txn<'_>, key: &[u8]) -> Result<Option<Stored<'a>>, CommandError> {
    Ok(Str::read(txn, key)?.map(Stored::new).transpose()?)
}

/// Calls `pace` after each key that exists.
pub(super) fn union<E: From<CommandError>>(
    txn: &mut Txn<'_>,
    keys: &[&[u8]],
    mut pace: impl FnMut() -> Result<(), E>,
) -> Result<Union, E> {
    if keys.len() > MAX_UNION_KEYS {
        return Err(CommandError::other(format!("ERR too many keys: a union takes at most {MAX_UNION_KEYS}")).into());
    }
    let mut union = Union::default();
    for key in keys {
        if let Some(stored) = read(txn, key)? {
            stored.load().and_then(|sketch| union.include(&sketch)).map_err(CommandError::from)?;
            pace()?;
        }
    }
    Ok(union)
}

/// The HyperLogLog of a key, which is empty if the key is missing, and the key's expiry.
fn load(string: Option<Str<'_>>) -> Result<(HyperLogLog, Option<u64>), Invalid> {
    string.map_or_else(|| Ok(Default::default()), |string| Ok((Stored::new(string)?.load()?, string.expires_ms())))
}

/// PFADD key [element ...]
fn pfadd(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, elements) = (args[1], &args[2..]);
    let old = Str::peek(txn, key)?;
    if let Some(dense) = old.map(Stored::new).transpose()?.filter(|stored| stored.is_dense()) {
        // Once a HyperLogLog is dense, few elements raise a register.
        let changed = elements.iter().any(|element| dense.is_raised_by(element));
        if changed {
            StrMut::edit(txn, key, |string| hyperloglog::add_to_dense(string, elements))?;
            txn.notify(KeyspaceEvents::STRING, "pfadd", key);
        } else {
            txn.get(key);
        }
        reply.integer(changed.into());
        return Ok(());
    }
    let (mut sketch, expires_ms) = load(old)?;
    let changed = sketch.add(elements)? || old.is_none();
    if changed {
        txn.put(key, sketch.as_bytes(), expires_ms);
        txn.notify(KeyspaceEvents::STRING, "pfadd", key);
    } else {
        txn.touch(key);
    }
    reply.integer(changed.into());
    Ok(())
}

/// PFCOUNT key [key ...]
fn pfcount(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let estimate = match args[1..] {
        [key] => read(txn, key)?.map_or(Ok(0), Stored::estimate)?,
        _ => union::<CommandError>(txn, &args[1..], || Ok(()))?.estimate(),
    };
    reply.integer(estimate as i64);
    Ok(())
}

/// PFMERGE destination [source ...]
fn pfmerge(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let union = union::<CommandError>(txn, &args[1..], || Ok(()))?;
    merge(txn, args[1], &union)?;
    reply.ok();
    Ok(())
}

/// Adds a union to the HyperLogLog of a key.
pub(super) fn merge(txn: &mut Txn<'_>, key: &[u8], union: &Union) -> Result<(), CommandError> {
    let old = Str::peek(txn, key)?;
    let (mut sketch, expires_ms) = load(old)?;
    sketch.merge(union)?;
    if old.is_some_and(|old| old.equals(sketch.as_bytes())) {
        // The key counts as written all the same, and this is its shortest change.
        txn.set_expiry(key, expires_ms);
    } else {
        txn.put(key, sketch.as_bytes(), expires_ms);
    }
    txn.notify(KeyspaceEvents::STRING, "pfadd", key);
    Ok(())
}

const HYPERLOGLOG: DataCommand = DataCommand {
    arity: -2,
    keys: KeyPlaces::ALL,
    categories: &["hyperloglog"],
    group: "hyperloglog",
    since: "2.8.9",
    complexity: "O(N) in the number of keys",
    ..DataCommand::DEFAULTS
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "pfadd",
        flags: WRITE_FAST,
        keys: KeyPlaces::ONE,
        key_flags: &["RW", "insert"],
        summary: "Adds elements to a HyperLogLog, creating it if needed.",
        complexity: "O(1) for each element",
        work: DataWork::typed(pfadd),
        ..HYPERLOGLOG
    },
    DataCommand {
        name: "pfcount",
        flags: Flags::READONLY,
        key_flags: &["RW", "access"],
        summary: "Estimates the number of distinct elements in the union of HyperLogLogs.",
        work: DataWork::typed(pfcount),
        ..HYPERLOGLOG
    },
    DataCommand {
        name: "pfmerge",
        flags: WRITE,
        key_flags: &["RW", "access", "insert"],
        other_key_flags: &["RO", "access"],
        summary: "Adds the elements of other HyperLogLogs to the first.",
        work: DataWork::typed(pfmerge),
        ..HYPERLOGLOG
    },
];
