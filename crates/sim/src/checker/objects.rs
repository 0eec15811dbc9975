//! Every key of which clients do more than set and read is one object: some single order of all that was done to it, an order
//! that time agrees with, explains each answer.
//!
//! The `search` module finds that order. A history that is too wide to search is *unfinished*, which is counted. Clients avoid
//! that: they move to a new key before long, and as soon as a few outcomes are unknown.
//!
//! Generations are seen as in `registers`: each is a history of its own. The first begins with nothing, for the key is new. A
//! later one begins with nothing, or with what some former holder had. That may be more than any order explains: a head that
//! is cut off carries out what it cannot answer, on a copy that the others have left behind. So what was left is taken to be
//! any one value, until an answer tells more of it. An operation during which the generation changed may belong to either
//! side, or its effect is lost with the older, so its answer is not looked at; one that was never answered may take effect in
//! any generation from its own on.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::search::{Failure, Modelled, Span, search};
use super::{Checker, Fact};
use crate::clock::Time;
use keyval_messages::client::Reply;
use keyval_types::Generation;

#[cfg(test)]
mod tests;

/// So many operations before a wrong answer are told with it.
const TOLD: usize = 12;

/// What a client asked of an object, and what it learnt.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// Which object: its number, and how often its key was changed for a new one.
    pub key: (u32, u32),
    /// What was asked.
    pub asked: Asked,
    /// What came of it.
    pub came: Came,
    /// When it was asked, and in which generation of the range.
    pub start: (Time, Generation),
    /// When that was known, and in which generation of the range.
    pub end: (Time, Generation),
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = |text: String| text.chars().take(60).collect::<String>();
        let (asked, came) = (short(format!("{:?}", self.asked)), short(format!("{:?}", self.came)));
        write!(f, "{asked} from {} to {}, generation {}: {came}", self.start.0, self.end.0, self.start.1)
    }
}

/// What can be asked of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    /// `GET`
    Get,
    /// `SET`
    Set(Bytes),
    /// `SET` with `NX`
    SetIfNone(Bytes),
    /// `SETNX`, which answers otherwise.
    SetOnce(Bytes),
    /// `SET` with `IFEQ`
    Swap {
        /// What it has to hold.
        old: Bytes,
        /// What it then holds.
        new: Bytes,
    },
    /// `GETSET`
    Exchange(Bytes),
    /// `GETDEL`
    Take,
    /// `DEL`
    Delete,
    /// `INCR`
    Count,
    /// `APPEND`
    Append(Bytes),
}

impl Asked {
    /// The command, on this key.
    pub fn words(&self, key: &Bytes) -> Vec<Bytes> {
        let word = |text: &'static str| Bytes::from_static(text.as_bytes());
        match self {
            Self::Get => vec![word("GET"), key.clone()],
            Self::Set(new) => vec![word("SET"), key.clone(), new.clone()],
            Self::SetIfNone(new) => vec![word("SET"), key.clone(), new.clone(), word("NX")],
            Self::SetOnce(new) => vec![word("SETNX"), key.clone(), new.clone()],
            Self::Swap { old, new } => vec![word("SET"), key.clone(), new.clone(), word("IFEQ"), old.clone()],
            Self::Exchange(new) => vec![word("GETSET"), key.clone(), new.clone()],
            Self::Take => vec![word("GETDEL"), key.clone()],
            Self::Delete => vec![word("DEL"), key.clone()],
            Self::Count => vec![word("INCR"), key.clone()],
            Self::Append(more) => vec![word("APPEND"), key.clone(), more.clone()],
        }
    }
}

/// What is known of an outcome.
#[derive(Clone, Debug, PartialEq)]
pub enum Came {
    /// This answer.
    Answer(Reply),
    /// It may have taken effect, or may yet.
    Unknown,
    /// It surely has not, and never will.
    Refused,
}

/// What no order explains.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Fault {
    /// This answer.
    #[error("no order of what was done explains {0}")]
    Wrong(Box<Call>),
    /// Perhaps: it would take too long to tell.
    #[error("too many possible orders to check")]
    Unfinished,
}

/// Every key of which clients do more than set and read is a linearizable object.
#[derive(Debug, Default)]
pub struct Objects {
    histories: BTreeMap<(u32, u32), Vec<Call>>,
    unfinished: u64,
}

impl Checker for Objects {
    fn name(&self) -> &'static str {
        "objects"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        if let Fact::Called(call) = fact {
            self.histories.entry(call.key).or_default().push((*call).clone());
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), String> {
        for history in self.histories.values() {
            match judge(history) {
                Ok(()) => {}
                Err(Fault::Unfinished) => self.unfinished += 1,
                Err(Fault::Wrong(wrong)) => return Err(told(&wrong, history)),
            }
        }
        Ok(())
    }

    fn unfinished(&self) -> u64 {
        self.unfinished
    }
}

/// What is wrong, and what was done shortly before.
fn told(wrong: &Call, history: &[Call]) -> String {
    let mut before: Vec<&Call> = history.iter().filter(|call| call.start <= wrong.end && *call != wrong).collect();
    before.sort_by_key(|call| call.end);
    let before: Vec<String> = before[before.len().saturating_sub(TOLD)..].iter().map(ToString::to_string).collect();
    let (object, era) = wrong.key;
    format!("object {object}, key {era}: no order explains {wrong}; before it: {}", before.join("; "))
}

/// Checks the history of one key, which nobody had used before.
///
/// # Errors
/// When no order explains an answer, or when that would take too long to tell.
pub fn judge(history: &[Call]) -> Result<(), Fault> {
    let generations: BTreeSet<Generation> = history.iter().map(|call| call.start.1).collect();
    let first = generations.first().copied();
    generations.into_iter().try_for_each(|generation| {
        let mut begins = vec![Held::Nothing];
        begins.extend((Some(generation) != first).then_some(Held::Left));
        judge_from(history, generation, begins)
    })
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    Nothing,
    /// Some value of a former generation.
    Left,
    Value(Bytes),
}

fn judge_from(history: &[Call], generation: Generation, begins: Vec<Held>) -> Result<(), Fault> {
    let spans = history.iter().map(|call| {
        Span::within(generation, &call.came, call.start, call.end)
            .filter(|span| span.end.is_some() || call.asked != Asked::Get)
    });
    search(history, spans, begins).map_err(|failure| match failure {
        Failure::Unexplained(index) => Fault::Wrong(Box::new(history[index].clone())),
        Failure::TooWide => Fault::Unfinished,
    })
}

impl Modelled for Call {
    type State = Held;

    fn explain(&self, held: &Held) -> Option<Held> {
        let Came::Answer(answer) = &self.came else { return None };
        explain(held, &self.asked, answer)
    }

    fn apply(&self, held: &Held) -> Held {
        carry_out(held, &self.asked).0
    }
}

/// What is held after an operation that was answered so; none if that cannot be.
fn explain(held: &Held, asked: &Asked, answer: &Reply) -> Option<Held> {
    if *held == Held::Left {
        return explain_left(asked, answer);
    }
    let (after, would_be) = carry_out(held, asked);
    match (answer, would_be) {
        // In which words an error is told is looked at elsewhere.
        (Reply::Error(_), Reply::Error(_)) => Some(after),
        (answer, would_be) => (*answer == would_be).then_some(after),
    }
}

/// The same, if some value was left that nothing is known of.
fn explain_left(asked: &Asked, answer: &Reply) -> Option<Held> {
    let value = |bytes: &Bytes| Some(Held::Value(bytes.clone()));
    match (asked, answer) {
        (Asked::Get, Reply::Bulk(bytes)) => value(bytes),
        (Asked::Set(new) | Asked::Swap { new, .. }, Reply::Simple(_)) => value(new),
        (Asked::Exchange(new), Reply::Bulk(_)) => value(new),
        (Asked::Take, Reply::Bulk(_)) | (Asked::Delete, Reply::Integer(1)) => Some(Held::Nothing),
        (Asked::SetIfNone(_) | Asked::Swap { .. }, Reply::Null) => Some(Held::Left),
        (Asked::SetOnce(_), Reply::Integer(0)) | (Asked::Count, Reply::Error(_)) => Some(Held::Left),
        (Asked::Count, Reply::Integer(number)) => value(&Bytes::from(number.to_string())),
        (Asked::Append(more), Reply::Integer(length)) if *length > more.len() as i64 => Some(Held::Left),
        _ => None,
    }
}

/// What one node alone would make of it: the definition of an object.
fn carry_out(held: &Held, asked: &Asked) -> (Held, Reply) {
    let value = |bytes: &Bytes| Held::Value(bytes.clone());
    let told = match held {
        Held::Value(bytes) => Reply::Bulk(bytes.clone()),
        Held::Nothing | Held::Left => Reply::Null,
    };
    let none = *held == Held::Nothing;
    match asked {
        Asked::Get => (held.clone(), told),
        Asked::Set(new) => (value(new), Reply::ok()),
        Asked::SetIfNone(new) if none => (value(new), Reply::ok()),
        Asked::SetIfNone(_) => (held.clone(), Reply::Null),
        Asked::SetOnce(new) if none => (value(new), Reply::Integer(1)),
        Asked::SetOnce(_) => (held.clone(), Reply::Integer(0)),
        // Of what was left nobody knows whether it is equal; that it is does the most.
        Asked::Swap { old, new } if *held == value(old) || *held == Held::Left => (value(new), Reply::ok()),
        Asked::Swap { .. } => (held.clone(), Reply::Null),
        Asked::Exchange(new) => (value(new), told),
        Asked::Take => (Held::Nothing, told),
        Asked::Delete => (Held::Nothing, Reply::Integer(i64::from(!none))),
        Asked::Count => count(held),
        Asked::Append(more) => append(held, more),
    }
}

fn count(held: &Held) -> (Held, Reply) {
    let number = match held {
        Held::Nothing => Some(0),
        Held::Left => None,
        Held::Value(bytes) => integer(bytes),
    };
    match number.and_then(|number| number.checked_add(1)) {
        Some(sum) => (Held::Value(Bytes::from(sum.to_string())), Reply::Integer(sum)),
        None => (held.clone(), Reply::error("ERR")),
    }
}

/// A number as it is told, and in no other spelling.
fn integer(bytes: &Bytes) -> Option<i64> {
    let number: i64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == &bytes[..]).then_some(number)
}

fn append(held: &Held, more: &Bytes) -> (Held, Reply) {
    let before: &[u8] = match held {
        Held::Value(bytes) => bytes,
        Held::Nothing => &[],
        Held::Left => return (Held::Left, Reply::Null),
    };
    let after = Bytes::from([before, more].concat());
    let length = after.len() as i64;
    (Held::Value(after), Reply::Integer(length))
}
