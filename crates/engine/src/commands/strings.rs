//! String commands.

use bytes::Bytes;

use super::args::integer;
use super::expiry::Unit;
use super::{Args, CommandError, DataCommand, DataWork, Flags, Join, KeyPlaces, ReplyWriter, Route, Txn};
use crate::resp::{self, Limits};

/// The bytes of values that one `MGET` may read from a range, not counting the longest. They are copied or forwarded in one step.
const MAX_MGET_BYTES: usize = 64 << 20;

/// GET key
fn get(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.value(txn.get(args[1]));
    Ok(())
}

#[derive(Default)]
struct SetOptions<'a> {
    condition: Option<Condition<'a>>,
    returns_old: bool,
    keeps_ttl: bool,
    expiry: Option<(Unit, &'a [u8])>,
}

#[derive(Clone, Copy, PartialEq)]
enum Condition<'a> {
    Absent,
    Present,
    Equal(&'a [u8]),
}

impl Condition<'_> {
    fn is_met(self, old: Option<&[u8]>) -> bool {
        match self {
            Self::Absent => old.is_none(),
            Self::Present => old.is_some(),
            Self::Equal(value) => old == Some(value),
        }
    }
}

impl<'a> SetOptions<'a> {
    /// NX, XX and an expiry's unit may be repeated. The last expiry counts.
    #[inline]
    fn parse(arguments: &[&'a [u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut arguments = arguments.iter().copied();
        while let Some(option) = arguments.next() {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let allows = |condition| options.condition.is_none_or(|earlier| earlier == condition);
            if is("NX") && allows(Condition::Absent) {
                options.condition = Some(Condition::Absent);
            } else if is("XX") && allows(Condition::Present) {
                options.condition = Some(Condition::Present);
            } else if is("IFEQ") && options.condition.is_none() {
                options.condition = Some(Condition::Equal(arguments.next().ok_or(CommandError::Syntax)?));
            } else if is("GET") {
                options.returns_old = true;
            } else if is("KEEPTTL") && options.expiry.is_none() {
                options.keeps_ttl = true;
            } else {
                let fits =
                    |unit: &Unit| !options.keeps_ttl && options.expiry.is_none_or(|(earlier, _)| earlier == *unit);
                let unit = Unit::of_option(option).filter(fits);
                options.expiry = Some(unit.zip(arguments.next()).ok_or(CommandError::Syntax)?);
            }
        }
        Ok(options)
    }
}

/// SET key value [NX | XX | IFEQ value] \[GET\] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]
fn set(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, options) = (args[1], SetOptions::parse(&args[3..])?);
    let mut expires_ms = match options.expiry {
        Some((unit, time)) => Some(unit.positive(integer(time)?, txn.wall_ms(), "set")?),
        None => None,
    };
    let needs_old = options.condition.is_some() || options.returns_old || options.keeps_ttl;
    let old = if needs_old { txn.peek(key) } else { None };
    let is_met = options.condition.is_none_or(|condition| condition.is_met(old.map(|entry| entry.data())));
    if options.keeps_ttl {
        expires_ms = old.and_then(|entry| entry.expires_ms);
    }
    match (options.returns_old, is_met) {
        (true, _) => reply.value(old),
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    if is_met {
        txn.put(key, args[2], expires_ms)
    } else {
        txn.touch(key)
    }
    Ok(())
}

/// SETNX key value
fn setnx(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let is_new = txn.get(args[1]).is_none();
    if is_new {
        txn.put(args[1], args[2], None);
    }
    reply.integer(is_new.into());
    Ok(())
}

/// SETEX key seconds value, and PSETEX key milliseconds value
fn set_with_ttl(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    unit: Unit,
    name: &'static str,
) -> Result<(), CommandError> {
    let expires_ms = unit.positive(args.integer(2)?, txn.wall_ms(), name)?;
    txn.put(args[1], args[3], Some(expires_ms));
    reply.ok();
    Ok(())
}

/// GETSET key value
fn getset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.value(txn.peek(args[1]));
    txn.put(args[1], args[2], None);
    Ok(())
}

/// GETDEL key
fn getdel(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.value(txn.peek(args[1]));
    txn.delete(args[1]);
    Ok(())
}

#[derive(Clone, Copy)]
enum ExpiryOption<'a> {
    Keep,
    Persist,
    Set(Unit, &'a [u8]),
}

impl<'a> ExpiryOption<'a> {
    fn parse(arguments: &[&'a [u8]]) -> Result<Self, CommandError> {
        let (mut parsed, mut arguments) = (Self::Keep, arguments.iter().copied());
        while let Some(option) = arguments.next() {
            let mut set = |unit| arguments.next().map(|time| Self::Set(unit, time)).ok_or(CommandError::Syntax);
            parsed = match (Unit::of_option(option), parsed) {
                (None, Self::Keep | Self::Persist) if option.eq_ignore_ascii_case(b"PERSIST") => Self::Persist,
                (Some(unit), Self::Keep) => set(unit)?,
                (Some(unit), Self::Set(earlier, _)) if earlier == unit => set(unit)?,
                _ => return Err(CommandError::Syntax),
            };
        }
        Ok(parsed)
    }
}

/// GETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]
fn getex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, option) = (args[1], ExpiryOption::parse(&args[2..])?);
    let entry = txn.peek(key);
    reply.value(entry);
    let Some(has_expiry) = entry.map(|entry| entry.expires_ms.is_some()) else { return Ok(()) };
    match option {
        ExpiryOption::Set(unit, time) => {
            txn.set_expiry(key, Some(unit.positive(integer(time)?, txn.wall_ms(), "getex")?));
        }
        ExpiryOption::Persist if has_expiry => txn.set_expiry(key, None),
        ExpiryOption::Persist | ExpiryOption::Keep => txn.touch(key),
    }
    Ok(())
}

/// APPEND key value
fn append(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (old, expires_ms) = txn.peek(args[1]).map_or((&[][..], None), |entry| (entry.data(), entry.expires_ms));
    let length = old.len() + args[2].len();
    // Key and value are replicated in one frame, like those of a SET.
    if length > Limits::CLIENT.word || args[1].len() + length > Limits::CLIENT.command {
        return Err(CommandError::other("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    let value = Bytes::from([old, args[2]].concat());
    txn.put_owned(args[1], &value, expires_ms);
    reply.integer(length as i64);
    Ok(())
}

/// STRLEN key
fn strlen(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.integer(txn.get(args[1]).map_or(0, |entry| entry.data().len() as i64));
    Ok(())
}

/// MGET key [key ...]
fn mget(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut total, mut longest) = (0, 0);
    reply.array(args.len() - 1);
    for key in &args[1..] {
        let entry = txn.get(key);
        let length = entry.map_or(0, |entry| entry.data().len());
        (total, longest) = (total + length, longest.max(length));
        if total - longest > MAX_MGET_BYTES {
            return Err(CommandError::ReplyTooLong(MAX_MGET_BYTES));
        }
        reply.value(entry);
    }
    Ok(())
}

/// MSET key value [key value ...]
fn mset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("mset"));
    }
    args[1..].chunks_exact(2).for_each(|pair| txn.put(pair[0], pair[1], None));
    reply.ok();
    Ok(())
}

/// DECRBY key decrement
fn decrby(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let increment =
        args.integer(2)?.checked_neg().ok_or_else(|| CommandError::other("ERR decrement would overflow"))?;
    add(txn, args[1], increment, reply)
}

fn add(txn: &mut Txn<'_>, key: &[u8], increment: i64, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (old, expires_ms) = match txn.peek(key) {
        Some(entry) => (integer(entry.data())?, entry.expires_ms),
        None => (0, None),
    };
    let overflow = || CommandError::other("ERR increment or decrement would overflow");
    let sum = old.checked_add(increment).ok_or_else(overflow)?;
    txn.put(key, resp::format_integer(sum, &mut [0; 20]), expires_ms);
    reply.integer(sum);
    Ok(())
}

const READ: Flags = Flags::READONLY.and(Flags::FAST);
const WRITE: Flags = Flags::WRITE.and(Flags::DENYOOM);
const WRITE_FAST: Flags = WRITE.and(Flags::FAST);
const STRING: DataCommand =
    DataCommand { group: "string", keys: KeyPlaces::ONE, categories: &["string"], ..DataCommand::DEFAULTS };

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "get",
        arity: 2,
        flags: READ,
        key_flags: &["RO", "access"],
        summary: "Returns the string value of a key.",
        work: DataWork::new(Route::Keys, get),
        ..STRING
    },
    DataCommand {
        name: "set",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "access", "update", "variable_flags"],
        summary: "Sets a key, optionally with a condition and an expiry.",
        work: DataWork::new(Route::Keys, set),
        ..STRING
    },
    DataCommand {
        name: "setnx",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["OW", "insert"],
        summary: "Sets a key only if it does not exist.",
        work: DataWork::new(Route::Keys, setnx),
        ..STRING
    },
    DataCommand {
        name: "setex",
        arity: 4,
        flags: WRITE,
        key_flags: &["OW", "update"],
        since: "2.0.0",
        summary: "Sets a key with a time to live in seconds.",
        work: DataWork::new(Route::Keys, |txn, args, reply| set_with_ttl(txn, args, reply, Unit::EX, "setex")),
        ..STRING
    },
    DataCommand {
        name: "psetex",
        arity: 4,
        flags: WRITE,
        key_flags: &["OW", "update"],
        since: "2.6.0",
        summary: "Sets a key with a time to live in milliseconds.",
        work: DataWork::new(Route::Keys, |txn, args, reply| set_with_ttl(txn, args, reply, Unit::PX, "psetex")),
        ..STRING
    },
    DataCommand {
        name: "getset",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Sets a key and returns its previous value.",
        deprecated: Some(("6.2.0", "`SET` with the `GET` option")),
        work: DataWork::new(Route::Keys, getset),
        ..STRING
    },
    DataCommand {
        name: "getdel",
        arity: 2,
        flags: Flags::WRITE.and(Flags::FAST),
        key_flags: &["RW", "access", "delete"],
        since: "6.2.0",
        summary: "Returns the value of a key and deletes the key.",
        work: DataWork::new(Route::Keys, getdel),
        ..STRING
    },
    DataCommand {
        name: "getex",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST),
        key_flags: &["RW", "access", "update"],
        since: "6.2.0",
        summary: "Returns the value of a key and changes its expiry.",
        work: DataWork::new(Route::Keys, getex),
        ..STRING
    },
    DataCommand {
        name: "append",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "insert"],
        since: "2.0.0",
        summary: "Appends to the value of a key, creating the key if needed.",
        complexity: "O(N) in the length of the value",
        work: DataWork::new(Route::Keys, append),
        ..STRING
    },
    DataCommand {
        name: "strlen",
        arity: 2,
        flags: READ,
        key_flags: &["RO"],
        since: "2.2.0",
        summary: "Returns the length of a value in bytes.",
        work: DataWork::new(Route::Keys, strlen),
        ..STRING
    },
    DataCommand {
        name: "mget",
        arity: -2,
        flags: READ,
        keys: KeyPlaces::ALL,
        key_flags: &["RO", "access"],
        tips: &["request_policy:multi_shard"],
        summary: "Returns the values of several keys. Not atomic across slots.",
        complexity: "O(N) in the number of keys",
        work: DataWork::new(Route::Split(Join::Values), mget),
        ..STRING
    },
    DataCommand {
        name: "mset",
        arity: -3,
        flags: WRITE,
        keys: KeyPlaces::PAIRS,
        key_flags: &["OW", "update"],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        since: "1.0.1",
        summary: "Sets several keys. Not atomic across slots.",
        complexity: "O(N) in the number of keys",
        work: DataWork::new(Route::Split(Join::Ok), mset),
        ..STRING
    },
    DataCommand {
        name: "incr",
        arity: 2,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Increments an integer value by one.",
        work: DataWork::new(Route::Keys, |txn, args, reply| add(txn, args[1], 1, reply)),
        ..STRING
    },
    DataCommand {
        name: "decr",
        arity: 2,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Decrements an integer value by one.",
        work: DataWork::new(Route::Keys, |txn, args, reply| add(txn, args[1], -1, reply)),
        ..STRING
    },
    DataCommand {
        name: "incrby",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Increments an integer value by a number.",
        work: DataWork::new(Route::Keys, |txn, args, reply| add(txn, args[1], args.integer(2)?, reply)),
        ..STRING
    },
    DataCommand {
        name: "decrby",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "access", "update"],
        summary: "Decrements an integer value by a number.",
        work: DataWork::new(Route::Keys, decrby),
        ..STRING
    },
];
