//! Commands that read and write whole strings.

use keyval_messages::chain::DataRef;
use keyval_types::KeyspaceEvents;

use super::args::integer;
use super::expiry::Unit;
use super::string_conditions::Comparison;
use super::{Args, CommandError, DataCommand, DataWork, Flags, Join, KeyPlaces, MovableKeys, ReplyWriter, Route, Txn};
use crate::keyspace::Kind;
use crate::values::string::Str;

/// GET key
fn get(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match txn.get(args[1]) {
        Some(entry) if entry.is_collection() => return get_collection(txn, args[1], reply),
        entry => reply.value(entry),
    }
    Ok(())
}

#[cold]
fn get_collection(txn: &mut Txn<'_>, key: &[u8], reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply_string(Str::peek(txn, key)?, reply);
    Ok(())
}

/// Replies with a string, or with null for a missing key.
#[inline]
fn reply_string(string: Option<Str<'_>>, reply: &mut ReplyWriter<'_>) {
    match string {
        Some(string) if string.has_blocks() => reply.data(DataRef::Alone(&string.to_bytes())),
        plain => reply.value(plain.map(Str::entry)),
    }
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
    /// `IFNE`, `IFDEQ` or `IFDNE`.
    Compared(Comparison, &'a [u8]),
}

impl<'a> Condition<'a> {
    /// Parses `IFNE`, `IFDEQ` or `IFDNE`.
    #[cold]
    fn compared(option: &[u8], operand: Option<&'a [u8]>, earlier: Option<Self>) -> Result<Self, CommandError> {
        let comparison = Comparison::of_option(option).filter(|&comparison| match earlier {
            None => true,
            Some(Self::Compared(same, _)) => same == comparison,
            Some(_) => false,
        });
        let (comparison, operand) = comparison.zip(operand).ok_or(CommandError::Syntax)?;
        Ok(Self::Compared(comparison, operand))
    }

    fn is_met(self, txn: &mut Txn<'_>, key: &[u8]) -> Result<bool, CommandError> {
        Ok(match self {
            Self::Absent => txn.peek(key).is_none(),
            Self::Present => txn.peek(key).is_some(),
            Self::Equal(value) => Str::peek(txn, key)?.is_some_and(|old| old.equals(value)),
            Self::Compared(comparison, operand) => comparison.allows_set(txn, key, operand)?,
        })
    }
}

impl<'a> SetOptions<'a> {
    /// Any condition but IFEQ may be repeated, and so may an expiry's unit. The last value counts.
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
            } else if let Some(unit) = Unit::of_option(option) {
                let fits = !options.keeps_ttl && options.expiry.is_none_or(|(earlier, _)| earlier == unit);
                options.expiry = Some((unit, arguments.next().filter(|_| fits).ok_or(CommandError::Syntax)?));
            } else {
                options.condition = Some(Condition::compared(option, arguments.next(), options.condition)?);
            }
        }
        Ok(options)
    }

    /// The expiry that the options give, in Unix milliseconds.
    #[inline]
    fn expires_ms(&self, wall_ms: u64, command: &'static str) -> Result<Option<u64>, CommandError> {
        self.expiry.map(|(unit, time)| unit.positive(integer(time)?, wall_ms, command)).transpose()
    }

    #[inline(always)]
    fn put(&self, txn: &mut Txn<'_>, key: &[u8], value: &[u8], expires_ms: Option<u64>) {
        let kept_ms = if self.keeps_ttl { txn.peek(key).and_then(|entry| entry.expires_ms) } else { None };
        if expires_ms.is_some() && txn.notifies() {
            return set_expiring(txn, key, value, expires_ms);
        }
        txn.notify_before_overwriting(key, Kind::String);
        txn.put(key, value, expires_ms.or(kept_ms));
        txn.notify(KeyspaceEvents::STRING, "set", key);
    }
}

/// Sets a key with a new expiry, and sends the events for both.
#[inline(never)]
fn set_expiring(txn: &mut Txn<'_>, key: &[u8], value: &[u8], expires_ms: Option<u64>) {
    if expires_ms.is_some_and(|expiry| expiry > txn.wall_ms()) {
        txn.notify_before_overwriting(key, Kind::String);
        txn.put(key, value, expires_ms);
        txn.notify(KeyspaceEvents::STRING, "set", key);
        txn.notify(KeyspaceEvents::GENERIC, "expire", key);
    } else if txn.delete(key) {
        txn.notify(KeyspaceEvents::EXPIRED, "expired", key);
    }
}

/// Sets a key without options.
#[inline]
fn set_plain(txn: &mut Txn<'_>, key: &[u8], value: &[u8]) {
    txn.notify_before_overwriting(key, Kind::String);
    txn.put(key, value, None);
    txn.notify(KeyspaceEvents::STRING, "set", key);
}

/// SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] \[GET\]
/// [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]
fn set(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, options) = (args[1], SetOptions::parse(&args[3..])?);
    let expires_ms = options.expires_ms(txn.wall_ms(), "set")?;
    let is_met = options.condition.map_or(Ok(true), |condition| condition.is_met(txn, key))?;
    match (options.returns_old, is_met) {
        (true, _) => reply_string(Str::peek(txn, key)?, reply),
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    if is_met {
        options.put(txn, key, args[2], expires_ms)
    } else {
        txn.touch(key)
    }
    Ok(())
}

/// SETNX key value
fn setnx(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let is_new = txn.get(args[1]).is_none();
    if is_new {
        set_plain(txn, args[1], args[2]);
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
    set_expiring(txn, args[1], args[3], Some(expires_ms));
    reply.ok();
    Ok(())
}

/// GETSET key value
fn getset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply_string(Str::peek(txn, args[1])?, reply);
    set_plain(txn, args[1], args[2]);
    Ok(())
}

/// GETDEL key
fn getdel(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply_string(Str::peek(txn, args[1])?, reply);
    txn.delete_and_notify(args[1]);
    Ok(())
}

/// DELIFEQ key value
fn delifeq(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let is_equal = Str::read(txn, args[1])?.is_some_and(|old| old.equals(args[2]));
    reply.integer((is_equal && txn.delete_and_notify(args[1])).into());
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
    let expires_ms = match option {
        ExpiryOption::Set(unit, time) => Some(unit.positive(integer(time)?, txn.wall_ms(), "getex")?),
        ExpiryOption::Persist | ExpiryOption::Keep => None,
    };
    let string = Str::peek(txn, key)?;
    reply_string(string, reply);
    let Some(has_expiry) = string.map(|string| string.expires_ms().is_some()) else { return Ok(()) };
    match option {
        ExpiryOption::Set(..) => txn.set_expiry_and_notify(key, expires_ms),
        ExpiryOption::Persist if has_expiry => txn.set_expiry_and_notify(key, None),
        ExpiryOption::Persist | ExpiryOption::Keep => txn.touch(key),
    }
    Ok(())
}

/// MGET key [key ...]
fn mget(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.array(args.len() - 1);
    for key in &args[1..] {
        let string = match txn.get(key) {
            Some(entry) if entry.is_collection() => Str::peek(txn, key).unwrap_or(None),
            entry => entry.map(|entry| Str::of(entry, None)),
        };
        reply_string(string, reply);
    }
    Ok(())
}

/// MSET key value [key value ...]
fn mset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("mset"));
    }
    args[1..].chunks_exact(2).for_each(|pair| set_plain(txn, pair[0], pair[1]));
    reply.ok();
    Ok(())
}

/// MSETNX key value [key value ...]
fn msetnx(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("msetnx"));
    }
    set_all(txn, &args[1..], &SetOptions { condition: Some(Condition::Absent), ..SetOptions::default() }, None, reply)
}

/// MSETEX numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]
fn msetex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let count = args.integer(1).ok().filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or_else(|| CommandError::other("ERR invalid numkeys value or out of range"))?;
    let (pairs, options) = args[2..].split_at_checked(count as usize * 2).ok_or(CommandError::Syntax)?;
    let options = SetOptions::parse(options)?;
    if options.returns_old || matches!(options.condition, Some(Condition::Equal(_) | Condition::Compared(..))) {
        return Err(CommandError::Syntax);
    }
    let expires_ms = options.expires_ms(txn.wall_ms(), "msetex")?;
    set_all(txn, pairs, &options, expires_ms, reply)
}

/// Sets all keys if each meets the condition, and replies whether it did.
fn set_all(
    txn: &mut Txn<'_>,
    pairs: &[&[u8]],
    options: &SetOptions<'_>,
    expires_ms: Option<u64>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    for key in pairs.iter().step_by(2) {
        if !options.condition.map_or(Ok(true), |condition| condition.is_met(txn, key))? {
            reply.integer(0);
            return Ok(());
        }
    }
    let has_passed = expires_ms.is_some_and(|expiry| expiry <= txn.wall_ms());
    for pair in pairs.chunks_exact(2) {
        if has_passed && txn.notifies() {
            // The events are those of a key that is set and then expires.
            set_expiring(txn, pair[0], pair[1], Some(txn.wall_ms() + 1));
        }
        options.put(txn, pair[0], pair[1], expires_ms);
    }
    reply.integer(1);
    Ok(())
}

pub(super) const READ: Flags = Flags::READONLY.and(Flags::FAST);
pub(super) const WRITE: Flags = Flags::WRITE.and(Flags::DENYOOM);
pub(super) const WRITE_FAST: Flags = WRITE.and(Flags::FAST);
pub(super) const STRING: DataCommand =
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
        name: "mget",
        arity: -2,
        flags: READ,
        keys: KeyPlaces::ALL,
        key_flags: &["RO", "access"],
        tips: &["request_policy:multi_shard"],
        summary: "Returns the values of several keys.",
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
        summary: "Sets several keys.",
        complexity: "O(N) in the number of keys",
        work: DataWork::new(Route::Split(Join::Ok), mset),
        ..STRING
    },
    DataCommand {
        name: "msetnx",
        arity: -3,
        flags: WRITE,
        keys: KeyPlaces::PAIRS,
        key_flags: &["OW", "insert"],
        since: "1.0.1",
        summary: "Sets several keys, only if none of them exists.",
        complexity: "O(N) in the number of keys",
        work: DataWork::typed(msetnx),
        ..STRING
    },
    DataCommand {
        name: "msetex",
        arity: -4,
        flags: WRITE,
        keys: KeyPlaces::NONE,
        key_flags: &["OW", "update"],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        since: "9.1.0",
        summary: "Sets several keys, optionally with a condition and an expiry.",
        complexity: "O(N) in the number of keys",
        work: DataWork::typed(msetex).with_keys(MovableKeys::CountedPairs),
        ..STRING
    },
    DataCommand {
        name: "delifeq",
        arity: 3,
        flags: Flags::WRITE.and(Flags::FAST),
        key_flags: &["RM", "delete"],
        since: "9.0.0",
        summary: "Deletes a key if it has the given value.",
        work: DataWork::typed(delifeq),
        ..STRING
    },
];
