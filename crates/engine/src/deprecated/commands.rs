//! A classification of common commands that keyval 0.1.0 exported. The server does not use it: see [`Call`](crate::commands::Call).

use bytes::Bytes;

use crate::commands::expiry::Unit;
use crate::keyspace::Entry;
use keyval_resp::{borrow_command, borrow_fixed_command, integer};

/// The most arguments that any of these commands has.
const MAX_ARGUMENTS: usize = 5;

/// The operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub enum Ask<'a> {
    /// Reads the value.
    Get,
    /// Reads a property, without counting as an access to the key.
    Look(Fact),
    /// Sets the value, optionally with an expiry in Unix milliseconds.
    Set(&'a [u8], Option<u64>),
    /// Increments the value.
    Add(i64),
    /// Deletes the key.
    Delete,
    /// Sets a future expiry, in Unix milliseconds.
    Expire(u64),
}

impl Ask<'_> {
    /// Whether the operation may change its key.
    #[inline]
    pub fn writes(self) -> bool {
        !matches!(self, Self::Get | Self::Look(_))
    }
}

/// An integer property of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub enum Fact {
    /// Whether the key exists.
    Exists,
    /// The TTL in seconds.
    Seconds,
    /// The TTL in milliseconds.
    Millis,
}

impl Fact {
    /// The property of an unexpired key, or of a missing one.
    pub fn of(self, entry: Option<Entry<'_>>, wall_ms: u64) -> i64 {
        match self {
            Self::Exists => entry.is_some().into(),
            Self::Seconds => Unit::EX.expiry_of(entry, wall_ms),
            Self::Millis => Unit::PX.expiry_of(entry, wall_ms),
        }
    }
}

/// A simple command on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub struct Brief<'a> {
    /// The command's name in the command table.
    pub name: &'static str,
    /// The key.
    pub key: &'a [u8],
    /// The operation.
    pub ask: Ask<'a>,
}

/// Recognises a simple form of a command. `None` does not mean that the command is invalid.
#[inline]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub fn brief<'a>(arguments: &[&'a [u8]], wall_ms: u64) -> Option<Brief<'a>> {
    let [name, key, rest @ ..] = arguments else { return None };
    let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
    let (name, ask) = match rest {
        [] if is("get") => ("get", Ask::Get),
        [value] if is("set") => ("set", Ask::Set(value, None)),
        // A longer MSET reaches most ranges in this form.
        [value] if is("mset") => ("mset", Ask::Set(value, None)),
        [] if is("incr") => ("incr", Ask::Add(1)),
        [] if is("decr") => ("decr", Ask::Add(-1)),
        [more] if is("incrby") => ("incrby", Ask::Add(integer(more)?)),
        [value, unit, time] if is("set") => {
            let end = end(Unit::of_option(unit)?, time, wall_ms)?;
            ("set", Ask::Set(value, Some(end)))
        }
        [time, value] if is("setex") => ("setex", Ask::Set(value, Some(end(Unit::EX, time, wall_ms)?))),
        [time, value] if is("psetex") => ("psetex", Ask::Set(value, Some(end(Unit::PX, time, wall_ms)?))),
        [] if is("del") => ("del", Ask::Delete),
        [] if is("unlink") => ("unlink", Ask::Delete),
        [] if is("exists") => ("exists", Ask::Look(Fact::Exists)),
        [] if is("ttl") => ("ttl", Ask::Look(Fact::Seconds)),
        [] if is("pttl") => ("pttl", Ask::Look(Fact::Millis)),
        [time] if is("expire") => ("expire", Ask::Expire(end(Unit::EX, time, wall_ms)?)),
        [time] if is("pexpire") => ("pexpire", Ask::Expire(end(Unit::PX, time, wall_ms)?)),
        _ => return None,
    };
    Some(Brief { name, key, ask })
}

/// Like [`brief`], for the first command of an input buffer. Also returns its length in bytes.
#[inline(always)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub fn brief_at(input: &[u8], wall_ms: u64) -> Option<(Brief<'_>, usize)> {
    if let Some(([key], length)) = borrow_fixed_command(input, b"get") {
        return Some((Brief { name: "get", key, ask: Ask::Get }, length));
    }
    if let Some(([key, value], length)) = borrow_fixed_command(input, b"set") {
        return Some((Brief { name: "set", key, ask: Ask::Set(value, None) }, length));
    }
    let command = borrow_command(input)?;
    Some((brief(command.arguments(), wall_ms)?, command.length))
}

/// Like [`brief`], for parsed arguments.
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub fn brief_of(arguments: &[Bytes], wall_ms: u64) -> Option<Brief<'_>> {
    let mut slices = [&[][..]; MAX_ARGUMENTS];
    let slices = slices.get_mut(..arguments.len())?;
    slices.iter_mut().zip(arguments).for_each(|(slice, word)| *slice = word);
    brief(slices, wall_ms)
}

/// The expiry in Unix milliseconds, if it is valid and in the future.
fn end(unit: Unit, time: &[u8], wall_ms: u64) -> Option<u64> {
    unit.positive(integer(time)?, wall_ms, "").ok().filter(|end| *end > wall_ms)
}

impl Brief<'_> {
    /// The arguments of an equivalent command.
    #[doc(hidden)]
    pub fn to_arguments(&self) -> Vec<Bytes> {
        let (key, number) = (Bytes::copy_from_slice(self.key), |number: &dyn ToString| Bytes::from(number.to_string()));
        match self.ask {
            Ask::Get => vec!["get".into(), key],
            Ask::Look(Fact::Exists) => vec!["exists".into(), key],
            Ask::Look(Fact::Seconds) => vec!["ttl".into(), key],
            Ask::Look(Fact::Millis) => vec!["pttl".into(), key],
            Ask::Set(value, None) => vec!["set".into(), key, value.to_vec().into()],
            Ask::Set(value, Some(expiry)) => {
                vec!["set".into(), key, value.to_vec().into(), "pxat".into(), number(&expiry)]
            }
            Ask::Add(increment) => vec!["incrby".into(), key, number(&increment)],
            Ask::Delete => vec!["del".into(), key],
            Ask::Expire(expiry) => vec!["pexpireat".into(), key, number(&expiry)],
        }
    }
}
