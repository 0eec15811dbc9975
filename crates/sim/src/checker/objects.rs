//! Histories of *objects* are linearizable. An object is a string key that receives more than `GET` and `SET`, such as `INCR`,
//! `APPEND` and conditional writes.
//!
//! The `search` module looks for a valid order. A history with too many concurrent operations to search is counted as *unfinished*.
//! Clients avoid that by moving to a new key regularly, and as soon as a few outcomes are unknown.
//!
//! A range that loses all its replicas starts a new *generation*, and each is a separate history. In the first, the key starts out
//! missing. In a later one, it starts out missing or with the value from a former replica. No order need explain that value, because a
//! partitioned head applies writes that it cannot acknowledge. So an inherited value matches anything until a reply reveals more
//! about it.
//!
//! An operation that spans a change of generation may belong to either one, or be lost with the older, so its reply is ignored. An
//! operation without a reply may take effect in its own generation or any later one.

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

/// How many preceding operations the report of a violation lists as context.
const REPORTED_CALLS: usize = 12;

/// A client's command on an object (a string key under test), with its timing and outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// Identifies the key: the number of the object under test, and how often clients have moved it to a fresh key.
    pub key: (u32, u32),
    /// The command that the client sent.
    pub asked: ObjectCommand,
    /// What the client learned: a reply, a refusal, or nothing.
    pub came: CallOutcome,
    /// When the command was sent, and the range's generation (which rises when it loses data) at that time.
    pub start: (Time, Generation),
    /// When the client got a reply or gave up, and the range's generation (which rises when it loses data) at that time.
    pub end: (Time, Generation),
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = |text: String| text.chars().take(60).collect::<String>();
        let (asked, came) = (short(format!("{:?}", self.asked)), short(format!("{:?}", self.came)));
        write!(f, "{asked} from {} to {}, generation {}: {came}", self.start.0, self.end.0, self.start.1)
    }
}

/// The string commands that clients send to an object (a key whose history is checked for linearizability).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectCommand {
    /// Reads the value with `GET`.
    Get,
    /// Writes this value with `SET`.
    Set(Bytes),
    /// Writes this value with `SET ... NX`, only if the key is missing.
    SetIfNone(Bytes),
    /// Writes this value with `SETNX`, which is like `SET ... NX` but replies with an integer.
    SetOnce(Bytes),
    /// Compares and swaps the value with `SET ... IFEQ`.
    Swap {
        /// The value that the key must have.
        old: Bytes,
        /// The value to set.
        new: Bytes,
    },
    /// Writes this value and returns the old one, with `GETSET`.
    Exchange(Bytes),
    /// Deletes the key and returns its value, with `GETDEL`.
    Take,
    /// Deletes the key with `DEL`.
    Delete,
    /// Increments the value with `INCR`.
    Count,
    /// Appends these bytes with `APPEND`.
    Append(Bytes),
}

impl ObjectCommand {
    /// The name and arguments of this command for `key`.
    pub fn arguments(&self, key: &Bytes) -> Vec<Bytes> {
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

/// The outcome of a command, as far as its client knows.
#[derive(Clone, Debug, PartialEq)]
pub enum CallOutcome {
    /// The command ran and returned this reply.
    Answer(Reply),
    /// The command may have taken effect, or may still do so.
    Unknown,
    /// The command was not applied and never will be.
    Refused,
}

/// Why a history could not be shown to be linearizable.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CheckError {
    /// No sequential order of the operations can produce the reply that this call got.
    #[error("no order of what was done explains {0}")]
    Wrong(Box<Call>),
    /// The history is too expensive to check.
    #[error("too many possible orders to check")]
    Unfinished,
}

/// Checks that the history of each object (a string key under test) is linearizable.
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
            match check(history) {
                Ok(()) => {}
                Err(CheckError::Unfinished) => self.unfinished += 1,
                Err(CheckError::Wrong(wrong)) => return Err(report(&wrong, history)),
            }
        }
        Ok(())
    }

    fn unfinished(&self) -> u64 {
        self.unfinished
    }
}

/// Describes a call whose reply is not linearizable, and the calls shortly before it.
fn report(wrong: &Call, history: &[Call]) -> String {
    let mut before: Vec<&Call> = history.iter().filter(|call| call.start <= wrong.end && *call != wrong).collect();
    before.sort_by_key(|call| call.end);
    let before: Vec<String> =
        before[before.len().saturating_sub(REPORTED_CALLS)..].iter().map(ToString::to_string).collect();
    let (object, era) = wrong.key;
    format!("object {object}, key {era}: no order explains {wrong}; before it: {}", before.join("; "))
}

/// Checks the history of one key that did not exist before.
///
/// # Errors
/// Fails if no order explains a reply, or if the search would take too long.
pub fn check(history: &[Call]) -> Result<(), CheckError> {
    let generations: BTreeSet<Generation> = history.iter().map(|call| call.start.1).collect();
    let first = generations.first().copied();
    generations.into_iter().try_for_each(|generation| {
        let mut initial = vec![KeyState::Missing];
        initial.extend((Some(generation) != first).then_some(KeyState::Inherited));
        check_generation(history, generation, initial)
    })
}

/// The state of a key in the model.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyState {
    Missing,
    /// The key has an unknown value that survived when the range lost its replicas and restarted.
    Inherited,
    Value(Bytes),
}

fn check_generation(history: &[Call], generation: Generation, initial: Vec<KeyState>) -> Result<(), CheckError> {
    let spans = history.iter().map(|call| {
        Span::within(generation, &call.came, call.start, call.end)
            .filter(|span| span.end.is_some() || call.asked != ObjectCommand::Get)
    });
    search(history, spans, initial).map_err(|failure| match failure {
        Failure::Unexplained(index) => CheckError::Wrong(Box::new(history[index].clone())),
        Failure::TooWide => CheckError::Unfinished,
    })
}

impl Modelled for Call {
    type State = KeyState;

    fn explain(&self, state: &KeyState) -> Option<KeyState> {
        let CallOutcome::Answer(answer) = &self.came else { return None };
        explain(state, &self.asked, answer)
    }

    fn apply(&self, state: &KeyState) -> KeyState {
        execute(state, &self.asked).0
    }
}

/// The state after a command that returned `answer`. None if the command cannot return that in this state.
fn explain(state: &KeyState, asked: &ObjectCommand, answer: &Reply) -> Option<KeyState> {
    if *state == KeyState::Inherited {
        return explain_inherited(asked, answer);
    }
    let (after, would_be) = execute(state, asked);
    match (answer, would_be) {
        // The model ignores the text of an error, which other tests check.
        (Reply::Error(_), Reply::Error(_)) => Some(after),
        (answer, would_be) => (*answer == would_be).then_some(after),
    }
}

/// The state after a command that returned `answer`, on a key whose value is unknown because it survived a restart of the range.
fn explain_inherited(asked: &ObjectCommand, answer: &Reply) -> Option<KeyState> {
    let value = |bytes: &Bytes| Some(KeyState::Value(bytes.clone()));
    match (asked, answer) {
        (ObjectCommand::Get, Reply::Bulk(bytes)) => value(bytes),
        (ObjectCommand::Set(new) | ObjectCommand::Swap { new, .. }, Reply::Simple(_)) => value(new),
        (ObjectCommand::Exchange(new), Reply::Bulk(_)) => value(new),
        (ObjectCommand::Take, Reply::Bulk(_)) | (ObjectCommand::Delete, Reply::Integer(1)) => Some(KeyState::Missing),
        (ObjectCommand::SetIfNone(_) | ObjectCommand::Swap { .. }, Reply::Null) => Some(KeyState::Inherited),
        (ObjectCommand::SetOnce(_), Reply::Integer(0)) | (ObjectCommand::Count, Reply::Error(_)) => {
            Some(KeyState::Inherited)
        }
        (ObjectCommand::Count, Reply::Integer(number)) => value(&Bytes::from(number.to_string())),
        (ObjectCommand::Append(more), Reply::Integer(length)) if *length > more.len() as i64 => {
            Some(KeyState::Inherited)
        }
        _ => None,
    }
}

/// The sequential specification of a string key: the state after a command, and the command's reply.
fn execute(state: &KeyState, asked: &ObjectCommand) -> (KeyState, Reply) {
    let value = |bytes: &Bytes| KeyState::Value(bytes.clone());
    let current = match state {
        KeyState::Value(bytes) => Reply::Bulk(bytes.clone()),
        KeyState::Missing | KeyState::Inherited => Reply::Null,
    };
    let none = *state == KeyState::Missing;
    match asked {
        ObjectCommand::Get => (state.clone(), current),
        ObjectCommand::Set(new) => (value(new), Reply::ok()),
        ObjectCommand::SetIfNone(new) if none => (value(new), Reply::ok()),
        ObjectCommand::SetIfNone(_) => (state.clone(), Reply::Null),
        ObjectCommand::SetOnce(new) if none => (value(new), Reply::Integer(1)),
        ObjectCommand::SetOnce(_) => (state.clone(), Reply::Integer(0)),
        // An unknown (inherited) value may or may not equal `old`. Assume that it does: the search also tries skipping the swap.
        ObjectCommand::Swap { old, new } if *state == value(old) || *state == KeyState::Inherited => {
            (value(new), Reply::ok())
        }
        ObjectCommand::Swap { .. } => (state.clone(), Reply::Null),
        ObjectCommand::Exchange(new) => (value(new), current),
        ObjectCommand::Take => (KeyState::Missing, current),
        ObjectCommand::Delete => (KeyState::Missing, Reply::Integer(i64::from(!none))),
        ObjectCommand::Count => count(state),
        ObjectCommand::Append(more) => append(state, more),
    }
}

fn count(state: &KeyState) -> (KeyState, Reply) {
    let number = match state {
        KeyState::Missing => Some(0),
        KeyState::Inherited => None,
        KeyState::Value(bytes) => integer(bytes),
    };
    match number.and_then(|number| number.checked_add(1)) {
        Some(sum) => (KeyState::Value(Bytes::from(sum.to_string())), Reply::Integer(sum)),
        None => (state.clone(), Reply::error("ERR")),
    }
}

/// Parses an integer in canonical form only, as Redis does.
fn integer(bytes: &Bytes) -> Option<i64> {
    let number: i64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == &bytes[..]).then_some(number)
}

fn append(state: &KeyState, more: &Bytes) -> (KeyState, Reply) {
    let before: &[u8] = match state {
        KeyState::Value(bytes) => bytes,
        KeyState::Missing => &[],
        KeyState::Inherited => return (KeyState::Inherited, Reply::Null),
    };
    let after = Bytes::from([before, more].concat());
    let length = after.len() as i64;
    (KeyState::Value(after), Reply::Integer(length))
}
