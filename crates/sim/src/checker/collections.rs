//! Histories of commands on collections are linearizable.
//!
//! The unit is a pair of keys of one type in one slot, so that commands with two keys are checked too. A history is checked only until
//! its range loses all replicas and starts a new generation. The keys may then have any older state, so clients move to a new pair.

mod json;
mod model;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use super::search::{Failure, Modelled, Span, search};
use super::{CallOutcome, Checker, Fact};
use crate::clock::Time;
use keyval_messages::client::Reply;
use keyval_types::Generation;
use model::Pair;

/// The placeholder for the first of the two keys in the text of [`CollectionCall::command`].
pub const KEY_A: &str = "A";

/// The placeholder for the second of the two keys in the text of a command.
pub const KEY_B: &str = "B";

/// How many preceding commands the report of a violation lists as context.
const REPORTED_CALLS: usize = 12;

/// A command on a pair of collections, and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct CollectionCall {
    /// Identifies the pair of keys that the command works on. Each pair has its own history.
    pub pair: u32,
    /// The command's name and arguments, separated by spaces.
    pub command: String,
    /// Whether the command only reads.
    pub is_read: bool,
    /// What the client learned: a reply, a refusal, or nothing.
    pub came: CallOutcome,
    /// When the command was sent, and the range's generation (which rises when it loses data) at that time.
    pub start: (Time, Generation),
    /// When the client got a reply or gave up, and the range's generation (which rises when it loses data) at that time.
    pub end: (Time, Generation),
}

impl fmt::Display for CollectionCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match &self.came {
            CallOutcome::Answer(reply) => render(reply),
            other => format!("{other:?}"),
        };
        write!(f, "{} from {} to {}: {}", abridge(&self.command), self.start.0, self.end.0, abridge(&outcome))
    }
}

impl Modelled for CollectionCall {
    type State = Pair;

    fn explain(&self, state: &Pair) -> Option<Pair> {
        let CallOutcome::Answer(reply) = &self.came else { return None };
        let mut state = state.clone();
        (state.execute(&self.command) == render(reply)).then_some(state)
    }

    fn apply(&self, state: &Pair) -> Pair {
        let mut state = state.clone();
        state.execute(&self.command);
        state
    }
}

/// Checks that the history of commands on each pair of collection keys is linearizable.
#[derive(Debug, Default)]
pub struct Collections {
    histories: BTreeMap<u32, Vec<CollectionCall>>,
    unfinished: u64,
}

impl Checker for Collections {
    fn name(&self) -> &'static str {
        "collections"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        if let Fact::CollectionCall(call) = fact {
            self.histories.entry(call.pair).or_default().push((*call).clone());
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), String> {
        for history in self.histories.values() {
            match check(history) {
                Ok(()) => {}
                Err(Failure::TooWide) => self.unfinished += 1,
                Err(Failure::Unexplained(index)) => return Err(report(&history[index], history)),
            }
        }
        Ok(())
    }

    fn unfinished(&self) -> u64 {
        self.unfinished
    }
}

fn check(history: &[CollectionCall]) -> Result<(), Failure> {
    let Some(generation) = history.iter().map(|call| call.start.1).min() else { return Ok(()) };
    let spans = history.iter().map(|call| {
        Span::within(generation, &call.came, call.start, call.end).filter(|span| span.end.is_some() || !call.is_read)
    });
    search(history, spans, vec![Pair::default()])
}

fn report(wrong: &CollectionCall, history: &[CollectionCall]) -> String {
    let is_relevant =
        |call: &&CollectionCall| call.start <= wrong.end && *call != wrong && call.came != CallOutcome::Refused;
    let before: Vec<String> = history.iter().filter(is_relevant).map(ToString::to_string).collect();
    let before = &before[before.len().saturating_sub(REPORTED_CALLS)..];
    format!("pair {}: no order explains {wrong}; before it: {}", wrong.pair, before.join("; "))
}

fn abridge(text: &str) -> String {
    text.split(' ').map(|word| format!("{word:.24}")).collect::<Vec<_>>().join(" ")
}

/// Formats a reply for comparison with the reference model: values separated by spaces, maps and sets sorted, errors as their code.
fn render(reply: &Reply) -> String {
    let pair = |(first, second): &(Reply, Reply)| format!("{} {}", render(first), render(second));
    let sorted = |mut items: Vec<String>| {
        items.sort();
        items.join(" ")
    };
    match reply.in_protocol(false) {
        Reply::Error(error) => error.split(' ').next().unwrap_or_default().into(),
        Reply::Bulk(bytes) => model::text(bytes),
        Reply::Null | Reply::NullArray => model::NIL.into(),
        Reply::Array(items) => items.iter().map(render).collect::<Vec<_>>().join(" "),
        Reply::Pairs(pairs) | Reply::NestedMap(pairs) => pairs.iter().map(pair).collect::<Vec<_>>().join(" "),
        Reply::Set(items) => sorted(items.iter().map(render).collect()),
        Reply::Map(pairs) => sorted(pairs.iter().map(pair).collect()),
        Reply::Simple(text) => text.to_string(),
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => number.to_string(),
        Reply::Boolean(value) => u8::from(*value).to_string(),
        Reply::Verbatim(text) | Reply::Decimal(text) => text.clone(),
    }
}
