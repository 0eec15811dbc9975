//! An acknowledged command runs exactly once and in its order, a refused one never, and one with an unknown outcome at most once
//! (guards G28 to G30 in docs/internals/protocol.md).
//!
//! Each key belongs to one client, so its history is a sequence, and a model predicts every reply. A write with an unknown outcome may
//! take effect at any time after its place in the sequence.

use std::collections::BTreeSet;

use keyval_messages::client::Reply;

use super::CallOutcome;

/// A command on a key that only one client uses.
#[derive(Clone, Debug)]
pub(crate) enum OwnedCommand {
    Get,
    Incr,
    Append(String),
    SetNx(String),
    Del,
    Push(String),
    Pop,
    Range,
}

/// The elements of a list, or a string as the only element. Empty if the key does not exist.
type Value = Vec<String>;

impl OwnedCommand {
    /// The command's arguments, separated by spaces.
    pub fn line(&self, key: &str) -> String {
        match self {
            Self::Get => format!("GET {key}"),
            Self::Incr => format!("INCR {key}"),
            Self::Append(text) => format!("APPEND {key} {text}"),
            Self::SetNx(text) => format!("SETNX {key} {text}"),
            Self::Del => format!("DEL {key}"),
            Self::Push(text) => format!("RPUSH {key} {text}"),
            Self::Pop => format!("LPOP {key}"),
            Self::Range => format!("LRANGE {key} 0 -1"),
        }
    }

    fn writes(&self) -> bool {
        !matches!(self, Self::Get | Self::Range)
    }

    fn apply(&self, value: &mut Value) -> Reply {
        match self {
            Self::Get => value.first().map_or(Reply::Null, Reply::text),
            Self::Incr => {
                let count = 1 + value.first().map_or(0, |text| text.parse::<i64>().expect("a counter is a number"));
                *value = vec![count.to_string()];
                Reply::Integer(count)
            }
            Self::Append(text) => {
                *value = vec![format!("{}{text}", value.concat())];
                Reply::Integer(value[0].len() as i64)
            }
            Self::SetNx(_) if !value.is_empty() => Reply::Integer(0),
            Self::SetNx(text) | Self::Push(text) => {
                value.push(text.clone());
                Reply::Integer(value.len() as i64)
            }
            Self::Del => Reply::Integer(i64::from(!std::mem::take(value).is_empty())),
            Self::Pop if value.is_empty() => Reply::Null,
            Self::Pop => Reply::text(value.remove(0)),
            Self::Range => Reply::Array(value.iter().map(Reply::text).collect()),
        }
    }
}

/// One explanation of a history so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: Value,
    /// The positions of the writes with an unknown outcome that have not taken effect.
    undecided: Vec<usize>,
}

/// Checks the history of one key, which did not exist before. The cost grows with the factorial of the unknown writes, so a client
/// must stop writing a key after a few.
pub(crate) fn check_history(history: &[(OwnedCommand, CallOutcome)]) -> Result<(), String> {
    let mut states = vec![State::default()];
    for (position, (command, outcome)) in history.iter().enumerate() {
        match outcome {
            CallOutcome::Unknown if command.writes() => states.iter_mut().for_each(|it| it.undecided.push(position)),
            CallOutcome::Unknown | CallOutcome::Refused => {}
            CallOutcome::Answer(reply) => {
                states = with_late_writes(states, history);
                states.retain_mut(|state| command.apply(&mut state.value) == *reply);
            }
        }
        if states.is_empty() {
            return Err(format!("nothing explains the last reply of {:?}", &history[..=position]));
        }
    }
    Ok(())
}

/// The states, and all that follow from them if undecided writes take effect, in any order.
fn with_late_writes(mut open: Vec<State>, history: &[(OwnedCommand, CallOutcome)]) -> Vec<State> {
    let mut found = BTreeSet::new();
    while let Some(state) = open.pop() {
        if !found.insert(state.clone()) {
            continue;
        }
        for index in 0..state.undecided.len() {
            let mut next = state.clone();
            history[next.undecided.remove(index)].0.apply(&mut next.value);
            open.push(next);
        }
    }
    found.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::OwnedCommand::{Append, Del, Get, Incr, Pop, Push, Range, SetNx};
    use super::*;
    use crate::checker::CallOutcome::{Answer, Refused, Unknown};

    fn number(number: i64) -> CallOutcome {
        Answer(Reply::Integer(number))
    }

    fn text(text: &str) -> CallOutcome {
        Answer(Reply::text(text))
    }

    #[test]
    fn an_acknowledged_write_that_ran_twice_or_never_is_found() {
        let holds = |last| check_history(&[(Incr, number(1)), (Get, last)]).is_ok();
        assert_eq!([text("1"), text("2"), Answer(Reply::Null)].map(holds), [true, false, false]);
    }

    #[test]
    fn a_refused_write_that_ran_is_found() {
        let holds = |last| check_history(&[(SetNx("a".into()), Refused), (Del, last)]).is_ok();
        assert_eq!([number(0), number(1)].map(holds), [true, false]);
    }

    #[test]
    fn an_unknown_write_may_run_late_but_only_once() {
        let holds = |last| {
            let [first, second] = ["a", "b"].map(|text| Append(text.into()));
            check_history(&[(first, Unknown), (second, number(1)), (Get, text(last))]).is_ok()
        };
        assert_eq!(["b", "ba", "baa", "ab"].map(holds), [true, true, false, false]);
    }

    #[test]
    fn a_read_that_saw_a_later_write_is_found() {
        let holds = |first| check_history(&[(Get, first), (Incr, Unknown)]).is_ok();
        assert_eq!([Answer(Reply::Null), text("1")].map(holds), [true, false]);
    }

    #[test]
    fn a_pop_that_ran_twice_is_found() {
        let holds = |rest| {
            let [first, second] = ["a", "b"].map(|text| Push(text.into()));
            let rest = Answer(Reply::Array(rest));
            check_history(&[(first, number(1)), (second, number(2)), (Pop, text("a")), (Range, rest)]).is_ok()
        };
        assert_eq!([vec![Reply::text("b")], vec![]].map(holds), [true, false]);
    }
}
