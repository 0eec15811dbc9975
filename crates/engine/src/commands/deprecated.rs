//! A classification of common commands that keyval 0.1.0 exported. The server does not use it: see [`Call`](super::Call).

#![allow(deprecated)]

use bytes::Bytes;

use super::expiry::Unit;
use crate::keyspace::Entry;
use crate::resp::{glance, glance_for, integer};

/// The longest has so many words.
const WORDS: usize = 5;

/// What is asked about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub enum Ask<'a> {
    /// What does it hold?
    Get,
    /// What is known about it? That is no use of the key.
    Look(Fact),
    /// It shall hold this, until then if it is to end (milliseconds since 1970).
    Set(&'a [u8], Option<u64>),
    /// So much shall be added to the number that it holds.
    Add(i64),
    /// It shall be gone.
    Delete,
    /// It shall end then, which is still to come (milliseconds since 1970).
    Expire(u64),
}

impl Ask<'_> {
    /// Whether it may change its key.
    #[inline]
    pub fn writes(self) -> bool {
        !matches!(self, Self::Get | Self::Look(_))
    }
}

/// What is told about a key by a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub enum Fact {
    /// Whether it is there.
    Exists,
    /// In how many seconds it ends.
    Seconds,
    /// In how many milliseconds.
    Millis,
}

impl Fact {
    /// The number for a key whose time has not come, or for none.
    pub fn of(self, entry: Option<Entry<'_>>, wall_ms: u64) -> i64 {
        match self {
            Self::Exists => entry.is_some().into(),
            Self::Seconds => Unit::EX.expiry_of(entry, wall_ms),
            Self::Millis => Unit::PX.expiry_of(entry, wall_ms),
        }
    }
}

/// One of these commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub struct Brief<'a> {
    /// As it stands in the table.
    pub name: &'static str,
    /// The key.
    pub key: &'a [u8],
    /// What is asked about it.
    pub ask: Ask<'a>,
}

/// What these words are, if they are one of these commands in one of its simple forms. None says nothing about them.
#[inline]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub fn brief<'a>(words: &[&'a [u8]], wall_ms: u64) -> Option<Brief<'a>> {
    let [name, key, rest @ ..] = words else { return None };
    let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
    let (name, ask) = match rest {
        [] if is("get") => ("get", Ask::Get),
        [value] if is("set") => ("set", Ask::Set(value, None)),
        // That is what nearly all ranges are told of a longer one.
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

/// The same of the command that the input begins with, where it lies; and how many bytes it takes.
#[inline(always)]
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub fn brief_at(input: &[u8], wall_ms: u64) -> Option<(Brief<'_>, usize)> {
    if let Some(([key], length)) = glance_for(input, b"get") {
        return Some((Brief { name: "get", key, ask: Ask::Get }, length));
    }
    if let Some(([key, value], length)) = glance_for(input, b"set") {
        return Some((Brief { name: "set", key, ask: Ask::Set(value, None) }, length));
    }
    let glance = glance(input)?;
    Some((brief(glance.words(), wall_ms)?, glance.length))
}

/// The same of words that were taken out of the input.
#[deprecated(note = "every single-range command takes the fast path; use the command table")]
pub fn brief_of(words: &[Bytes], wall_ms: u64) -> Option<Brief<'_>> {
    let mut slices = [&[][..]; WORDS];
    let slices = slices.get_mut(..words.len())?;
    slices.iter_mut().zip(words).for_each(|(slice, word)| *slice = word);
    brief(slices, wall_ms)
}

/// The end of a key that lives on from here.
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
