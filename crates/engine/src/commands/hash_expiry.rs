//! Hash commands that take a `FIELDS` list: those for the expiry of fields, and `HGETDEL`.
//!
//! [`Txn`] hides and deletes expired fields, so every field that a handler sees is live. The order in which a handler checks its
//! arguments and the key's type is Valkey's, because it decides which error a client gets. Redis 8 also takes
//! options after the fields, so those are first moved to where Valkey has them.

use super::args::integer;
use super::expiry::Unit;
use super::generic::Conditions;
use super::hashes::{GROW, HASH, PER_FIELD, READ, WRITE, write_value};
use super::{Args, CommandError, DataCommand, DataWork, Editor, ReplyWriter, Txn};
use crate::keyspace::Kind;

// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The index of the first `FIELDS` from `start` on that has a count after it.
fn find_fields(args: Args<'_>, start: usize) -> Result<usize, CommandError> {
    (start..args.len() - 1).find(|&index| args.is(index, "FIELDS")).ok_or_else(bad_field_count)
}

/// For a command without options. Valkey takes any word for `FIELDS` there.
fn require_fields_keyword(txn: &Txn<'_>, args: Args<'_>) -> Result<(), CommandError> {
    if txn.follows_redis_8() && !args.is(2, "FIELDS") {
        return Err(CommandError::other("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    Ok(())
}

/// The arguments after `FIELDS numfields` at index `at`. Each field takes `width` of them.
fn field_list<'a>(args: Args<'a>, at: usize, width: usize) -> Result<&'a [&'a [u8]], CommandError> {
    let (count, list) = (args.integer(at + 1)?, &args.0[at + 2..]);
    let length = usize::try_from(count).ok().and_then(|count| count.checked_mul(width));
    if list.is_empty() || length != Some(list.len()) { Err(bad_field_count()) } else { Ok(list) }
}

/// The arguments with the options that follow the fields moved before `FIELDS`. None if there are
/// none, or they are no options. `FIELDS` is looked for from `start` on, and each field takes `width` arguments.
fn with_options_first<'a>(txn: &Txn<'_>, args: Args<'a>, start: usize, width: usize) -> Option<Vec<&'a [u8]>> {
    let at = find_fields(args, start).ok().filter(|_| txn.follows_redis_8())?;
    let count = usize::try_from(args.integer(at + 1).ok()?).ok()?;
    let (fields, options) = args.0[at..].split_at_checked(count.checked_mul(width)?.checked_add(2)?)?;
    let is_unit = |option: &[u8]| Unit::of_option(option).is_some();
    // A unit without its time would take `FIELDS` for that.
    (count > 0 && !is_unit(options.last()?)).then(|| [&args.0[..at], options, fields].concat())
}

fn bad_field_count() -> CommandError {
    CommandError::other("ERR numfields should be greater than 0 and match the provided number of fields")
}

/// Parses an expiry into Unix milliseconds. Unlike for a key, 0 is valid and a negative time is not.
fn parse_expiry(time: &[u8], unit: Unit, wall_ms: u64, name: &'static str) -> Result<u64, CommandError> {
    match integer(time)? {
        ..0 => Err(CommandError::InvalidExpiry(name)),
        time => unit.to_unix_ms(time, wall_ms, name).map(|expiry| expiry as u64),
    }
}

/// Sets or removes the expiry of a field, if the field exists. An expiry in the past deletes the field.
fn set_field_expiry(hash: &mut Editor<'_, '_>, field: &[u8], expires_ms: Option<u64>) {
    if has_passed(expires_ms, hash.wall_ms()) {
        hash.remove(field);
    } else {
        hash.set_field_expiry(field, expires_ms);
    }
}

/// Runs a command that only changes expiries. Its changes contain the fields' values, so replicas may get the command instead.
fn replicated_as_command(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    run: impl FnOnce(&mut Txn<'_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let first = txn.change_count();
    run(txn)?;
    txn.offer_command(first, args);
    Ok(())
}

fn has_passed(expires_ms: Option<u64>, wall_ms: u64) -> bool {
    expires_ms.is_some_and(|expiry| expiry <= wall_ms)
}

/// The event for fields that were given this expiry.
fn expiry_event(expires_ms: Option<u64>, wall_ms: u64) -> &'static str {
    match expires_ms {
        None => "hpersist",
        Some(expiry) if expiry <= wall_ms => "hexpired",
        Some(_) => "hexpire",
    }
}

/// HEXPIRE key time [NX | XX | GT | LT] FIELDS numfields field [field ...], and its forms with other units
fn hexpire(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    unit: Unit,
    name: &'static str,
) -> Result<(), CommandError> {
    let reordered = with_options_first(txn, args, 3, 1);
    let args = reordered.as_deref().map_or(args, Args);
    let (at, wall_ms) = (find_fields(args, 3)?, txn.wall_ms());
    let conditions = Conditions::parse(&args[3..at])?;
    let fields = field_list(args, at, 1)?;
    let expiry = parse_expiry(args[2], unit, wall_ms, name)?;
    let (mut hash, mut is_changed) = (txn.edit(args[1], Kind::Hash)?, false);
    reply.array(fields.len());
    for field in fields {
        reply.integer(match hash.view().get(field).map(|old| old.expires_ms) {
            None => NO_FIELD,
            Some(old) if !conditions.allow(old, expiry as i64) => CONDITION_NOT_MET,
            Some(_) => {
                set_field_expiry(&mut hash, field, Some(expiry));
                is_changed = true;
                if expiry <= wall_ms { DELETED } else { CHANGED }
            }
        });
    }
    hash.notify_if(is_changed, expiry_event(Some(expiry), wall_ms));
    hash.save();
    Ok(())
}

/// HPERSIST key FIELDS numfields field [field ...]
fn hpersist(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    require_fields_keyword(txn, args)?;
    let fields = field_list(args, 2, 1)?;
    let (mut hash, mut is_changed) = (txn.edit(args[1], Kind::Hash)?, false);
    reply.array(fields.len());
    for field in fields {
        reply.integer(match hash.view().get(field).map(|old| old.expires_ms) {
            None => NO_FIELD,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => {
                set_field_expiry(&mut hash, field, None);
                is_changed = true;
                CHANGED
            }
        });
    }
    hash.notify_if(is_changed, "hpersist");
    hash.save();
    Ok(())
}

/// HTTL key FIELDS numfields field [field ...], and its forms with other units
fn httl(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, unit: Unit) -> Result<(), CommandError> {
    require_fields_keyword(txn, args)?;
    let (fields, wall_ms) = (&args[4..], txn.wall_ms());
    if args.integer(3)? != fields.len() as i64 {
        return Err(CommandError::Syntax);
    }
    let rounds_up = txn.follows_redis_8();
    let convert =
        |expiry| if rounds_up { unit.convert_rounding_up(expiry, wall_ms) } else { unit.convert(expiry, wall_ms) };
    let hash = txn.read(args[1], Kind::Hash)?;
    reply.array(fields.len());
    for field in fields {
        reply.integer(match hash.and_then(|hash| hash.get(field)) {
            None => NO_FIELD,
            Some(field) => field.expires_ms.map_or(NO_EXPIRY, convert),
        });
    }
    Ok(())
}

/// HGETDEL key FIELDS numfields field [field ...]
fn hgetdel(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    require_fields_keyword(txn, args)?;
    let fields = field_list(args, 2, 1)?;
    let (mut hash, mut is_changed) = (txn.edit(args[1], Kind::Hash)?, false);
    reply.array(fields.len());
    for field in fields {
        match hash.view().get(field) {
            Some(old) => reply.data(old.value),
            None => reply.null(),
        }
        is_changed |= hash.remove(field);
    }
    hash.notify_if(is_changed, "hdel");
    hash.save();
    Ok(())
}

/// The expiry option of `HGETEX` or `HSETEX`.
#[derive(Clone, Copy, Default)]
enum ExpiryOption<'a> {
    #[default]
    Absent,
    /// `PERSIST` or `KEEPTTL`.
    Keyword,
    Set(Unit, &'a [u8]),
}

impl<'a> ExpiryOption<'a> {
    /// Adds `option`, which takes its time from `rest`. An option may be repeated, but not combined with another.
    fn add(
        &mut self,
        option: &[u8],
        keyword: &str,
        rest: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), CommandError> {
        let mut set = |unit| rest.next().map(|time| Self::Set(unit, time)).ok_or(CommandError::Syntax);
        *self = match (Unit::of_option(option), *self) {
            (None, Self::Absent | Self::Keyword) if option.eq_ignore_ascii_case(keyword.as_bytes()) => Self::Keyword,
            (Some(unit), Self::Absent) => set(unit)?,
            (Some(unit), Self::Set(earlier, _)) if earlier == unit => set(unit)?,
            _ => return Err(CommandError::Syntax),
        };
        Ok(())
    }

    /// The time in Unix milliseconds, if the option has one.
    fn expires_ms(self, wall_ms: u64, name: &'static str) -> Result<Option<u64>, CommandError> {
        match self {
            Self::Set(unit, time) => parse_expiry(time, unit, wall_ms, name).map(Some),
            Self::Absent | Self::Keyword => Ok(None),
        }
    }
}

/// HGETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST] FIELDS numfields field [field ...]
fn hgetex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let reordered = with_options_first(txn, args, 2, 1);
    let args = reordered.as_deref().map_or(args, Args);
    let at = find_fields(args, 2)?;
    let (mut expiry, mut options) = (ExpiryOption::Absent, args[2..at].iter().copied());
    while let Some(option) = options.next() {
        expiry.add(option, "PERSIST", &mut options)?;
    }
    let fields = field_list(args, at, 1)?;
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    let expires_ms = expiry.expires_ms(hash.wall_ms(), "hgetex")?;
    let mut is_changed = false;
    reply.array(fields.len());
    for field in fields {
        write_value(reply, hash.view().get(field));
        if !matches!(expiry, ExpiryOption::Absent) {
            is_changed |= hash.view().get(field).is_some_and(|old| old.expires_ms.or(expires_ms).is_some());
            set_field_expiry(&mut hash, field, expires_ms);
        }
    }
    hash.notify_if(is_changed, expiry_event(expires_ms, hash.wall_ms()));
    hash.save();
    Ok(())
}

/// The options of `HSETEX`.
#[derive(Default)]
struct SetOptions<'a> {
    /// Whether the key must exist (`XX`) or must not (`NX`).
    key_exists: Option<bool>,
    /// Whether all fields must exist (`FXX`) or none may (`FNX`).
    fields_exist: Option<bool>,
    expiry: ExpiryOption<'a>,
}

impl<'a> SetOptions<'a> {
    fn parse(arguments: &[&'a [u8]]) -> Result<Self, CommandError> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter().copied());
        while let Some(option) = arguments.next() {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let (condition, must_exist) = if is("NX") || is("XX") {
                (&mut options.key_exists, is("XX"))
            } else if is("FNX") || is("FXX") {
                (&mut options.fields_exist, is("FXX"))
            } else {
                options.expiry.add(option, "KEEPTTL", &mut arguments)?;
                continue;
            };
            if condition.replace(must_exist) == Some(!must_exist) {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// HSETEX key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]
/// FIELDS numfields field value [field value ...]
fn hsetex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let reordered = with_options_first(txn, args, 2, 2);
    let args = reordered.as_deref().map_or(args, Args);
    let at = find_fields(args, 2)?;
    let options = SetOptions::parse(&args[2..at])?;
    let pairs = field_list(args, at, 2)?.chunks_exact(2);
    let mut hash = txn.edit(args[1], Kind::Hash)?;
    if options.key_exists.is_some_and(|must_exist| must_exist != hash.existed()) {
        hash.save();
        reply.integer(CONDITION_NOT_MET);
        return Ok(());
    }
    let expires_ms = options.expiry.expires_ms(hash.wall_ms(), "hsetex")?;
    let is_met = options
        .fields_exist
        .is_none_or(|must_exist| pairs.clone().all(|pair| hash.view().get(pair[0]).is_some() == must_exist));
    for pair in pairs.filter(|_| is_met) {
        let expires_ms = match options.expiry {
            ExpiryOption::Keyword => hash.view().get(pair[0]).and_then(|old| old.expires_ms),
            _ => expires_ms,
        };
        if has_passed(expires_ms, hash.wall_ms()) {
            hash.remove(pair[0]);
        } else {
            hash.put_expiring(pair[0], pair[1], expires_ms);
        }
    }
    hash.notify_if(is_met, "hset");
    hash.notify_if(is_met && expires_ms.is_some(), "hexpire");
    hash.notify_if(is_met && has_passed(expires_ms, hash.wall_ms()), "hexpired");
    hash.save();
    reply.integer(is_met.into());
    Ok(())
}

const FIELDS: DataCommand = DataCommand { arity: -5, flags: WRITE, since: "9.0.0", complexity: PER_FIELD, ..HASH };
const SET_EXPIRY: DataCommand = DataCommand { arity: -6, key_flags: &["RW", "update"], ..FIELDS };
const GET_EXPIRY: DataCommand = DataCommand { flags: READ, key_flags: &["RO", "access"], ..FIELDS };

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "hexpire",
        summary: "Sets the time to live of fields in seconds.",
        work: DataWork::typed(|txn, args, reply| {
            replicated_as_command(txn, args, |txn| hexpire(txn, args, reply, Unit::EX, "hexpire"))
        }),
        ..SET_EXPIRY
    },
    DataCommand {
        name: "hpexpire",
        summary: "Sets the time to live of fields in milliseconds.",
        work: DataWork::typed(|txn, args, reply| {
            replicated_as_command(txn, args, |txn| hexpire(txn, args, reply, Unit::PX, "hpexpire"))
        }),
        ..SET_EXPIRY
    },
    DataCommand {
        name: "hexpireat",
        summary: "Sets the expiry of fields as a Unix time in seconds.",
        work: DataWork::typed(|txn, args, reply| {
            replicated_as_command(txn, args, |txn| hexpire(txn, args, reply, Unit::EXAT, "hexpireat"))
        }),
        ..SET_EXPIRY
    },
    DataCommand {
        name: "hpexpireat",
        summary: "Sets the expiry of fields as a Unix time in milliseconds.",
        work: DataWork::typed(|txn, args, reply| {
            replicated_as_command(txn, args, |txn| hexpire(txn, args, reply, Unit::PXAT, "hpexpireat"))
        }),
        ..SET_EXPIRY
    },
    DataCommand {
        name: "httl",
        summary: "Returns the time to live of fields in seconds.",
        work: DataWork::typed(|txn, args, reply| httl(txn, args, reply, Unit::EX)),
        ..GET_EXPIRY
    },
    DataCommand {
        name: "hpttl",
        summary: "Returns the time to live of fields in milliseconds.",
        work: DataWork::typed(|txn, args, reply| httl(txn, args, reply, Unit::PX)),
        ..GET_EXPIRY
    },
    DataCommand {
        name: "hexpiretime",
        summary: "Returns the expiry of fields as a Unix time in seconds.",
        work: DataWork::typed(|txn, args, reply| httl(txn, args, reply, Unit::EXAT)),
        ..GET_EXPIRY
    },
    DataCommand {
        name: "hpexpiretime",
        summary: "Returns the expiry of fields as a Unix time in milliseconds.",
        work: DataWork::typed(|txn, args, reply| httl(txn, args, reply, Unit::PXAT)),
        ..GET_EXPIRY
    },
    DataCommand {
        name: "hpersist",
        key_flags: &["RW", "update"],
        summary: "Removes the expiry of fields.",
        work: DataWork::typed(|txn, args, reply| replicated_as_command(txn, args, |txn| hpersist(txn, args, reply))),
        ..FIELDS
    },
    DataCommand {
        name: "hgetex",
        key_flags: &["RW", "access"],
        summary: "Returns the values of fields and changes their expiry.",
        work: DataWork::typed(|txn, args, reply| replicated_as_command(txn, args, |txn| hgetex(txn, args, reply))),
        ..FIELDS
    },
    DataCommand {
        name: "hsetex",
        arity: -6,
        flags: GROW,
        key_flags: &["RW", "insert"],
        summary: "Sets fields, optionally with conditions and an expiry.",
        work: DataWork::typed(hsetex),
        ..FIELDS
    },
    DataCommand {
        name: "hgetdel",
        key_flags: &["RW", "access", "delete"],
        since: "9.1.0",
        summary: "Returns the values of fields and deletes the fields.",
        work: DataWork::typed(hgetdel),
        ..FIELDS
    },
];
