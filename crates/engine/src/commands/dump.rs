//! `DUMP` and `RESTORE`, which move values between the keyspace and the payloads of [`rdb`].

use keyval_messages::chain::DataRef;
use keyval_types::KeyspaceEvents;

use super::expiry::Unit;
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Txn};
use crate::rdb;
use crate::values::StoredValue;
use keyval_resp::Limits;

/// A payload may expand to as much as one command could have carried.
const MAX_RESTORED_BYTES: usize = Limits::CLIENT.command;

/// DUMP key
fn dump(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match txn.read_any(args[1]) {
        Some((entry, elements)) => reply.data(DataRef::Alone(&StoredValue { entry, elements }.dump().into())),
        None => reply.null(),
    }
    Ok(())
}

#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let (mut options, mut at) = (Self::default(), 4);
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "REPLACE") {
                options.replaces = true;
            } else if args.is(at, "ABSTTL") {
                options.is_absolute = true;
            } else if args.is(at, "IDLETIME") && has_value && options.frequency.is_none() {
                at += 1;
                options.idle_seconds = Some(in_range(args, at, "ERR Invalid IDLETIME value, must be >= 0")?);
            } else if args.is(at, "FREQ") && has_value && options.idle_seconds.is_none() {
                at += 1;
                options.frequency = Some(in_range(args, at, "ERR Invalid FREQ value, must be >= 0 and <= 255")?);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }
}

/// Parses an integer, and fails with `error` if `T` cannot hold it.
fn in_range<T: TryFrom<i64>>(args: Args<'_>, at: usize, error: &'static str) -> Result<T, CommandError> {
    T::try_from(args.integer(at)?).map_err(|_| CommandError::other(error))
}

/// RESTORE key ttl payload \[REPLACE\] \[ABSTTL\] [IDLETIME seconds | FREQ frequency]
fn restore(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, options) = (args[1], RestoreOptions::parse(args)?);
    if !options.replaces && txn.inspect(key).is_some() {
        return Err(CommandError::other("BUSYKEY Target key name already exists."));
    }
    let ttl: u64 = in_range(args, 2, "ERR Invalid TTL value, must be >= 0")?;
    let max_bytes = MAX_RESTORED_BYTES.min(keyval_meter::room().max(args[3].len()));
    let value = rdb::decode_payload(args[3], max_bytes).map_err(|error| match error {
        rdb::DecodeError::TooLarge if max_bytes < MAX_RESTORED_BYTES => keyval_meter::OutOfMemory.into(),
        error => CommandError::other(format!("ERR {error}")),
    })?;
    let unit = if options.is_absolute { Unit::PXAT } else { Unit::PX };
    let expires_ms = (ttl > 0).then(|| unit.positive(ttl as i64, txn.wall_ms(), "restore")).transpose()?;
    let is_live = expires_ms.is_none_or(|expiry| expiry > txn.wall_ms());
    if is_live && txn.notifies() && txn.peek(key).is_some() {
        // Unlike other writes, this one replaces the key instead of its value.
        txn.notify(KeyspaceEvents::NEW_KEY, "new", key);
    }
    let old = txn.notified_kind(key);
    value.store(txn, key, expires_ms);
    if is_live {
        txn.notify(KeyspaceEvents::GENERIC, "restore", key);
        txn.notify_after_overwriting(key, old);
    }
    if options.idle_seconds.is_some() || options.frequency.is_some() {
        txn.set_usage(key, options.idle_seconds.unwrap_or(0), options.frequency);
    }
    reply.ok();
    Ok(())
}

const KEY: DataCommand =
    DataCommand { keys: KeyPlaces::ONE, group: "generic", since: "2.6.0", ..DataCommand::DEFAULTS };

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "dump",
        arity: 2,
        flags: Flags::READONLY,
        key_flags: &["RO", "access"],
        categories: &["keyspace"],
        tips: &["nondeterministic_output"],
        summary: "Serializes a value in the format of Redis.",
        complexity: "O(N) for N elements",
        work: DataWork::typed(dump),
        ..KEY
    },
    DataCommand {
        name: "restore",
        arity: -4,
        flags: Flags::WRITE.and(Flags::DENYOOM),
        key_flags: &["OW", "update"],
        categories: &["keyspace", "dangerous"],
        summary: "Creates a key from a value that DUMP has serialized in keyval, Valkey or Redis.",
        complexity: "O(N log N) for N elements",
        work: DataWork::typed(restore),
        ..KEY
    },
];
