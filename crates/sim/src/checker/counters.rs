//! `INCR` is linearizable: no two replies are equal, and a command that finished before another started got the lower number.

use std::collections::BTreeMap;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_types::Generation;

/// A successful `INCR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Increment {
    /// Identifies the counter key that was incremented.
    pub key: u32,
    /// The value that `INCR` returned.
    pub number: u64,
    /// When the command was sent, and the range's generation (which rises when it loses data) at that time.
    pub start: (Time, Generation),
    /// When the reply arrived, and the range's generation (which rises when it loses data) at that time.
    pub end: (Time, Generation),
}

/// Two `INCR` replies that contradict each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct CounterConflict {
    /// A description of the contradiction.
    pub what: String,
    /// The two `INCR` commands whose replies contradict each other.
    pub pair: [Increment; 2],
}

/// Checks that the `INCR` replies of each counter are linearizable.
#[derive(Debug, Default)]
pub struct Counters {
    histories: BTreeMap<(u32, Generation), Vec<Increment>>,
}

impl Checker for Counters {
    fn name(&self) -> &'static str {
        "counters"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            // Ignore an `INCR` during which the range lost its data (a new generation): it may have run before or after the loss.
            Fact::Counted(counted) if counted.start.1 == counted.end.1 => {
                self.histories.entry((counted.key, counted.start.1)).or_default().push(**counted);
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), String> {
        self.histories.iter_mut().try_for_each(|((key, generation), history)| {
            judge(history).map_err(|why| format!("counter {key}, generation {generation}: {why}"))
        })
    }
}

/// Checks the replies of one counter, and sorts `history` by value.
///
/// # Errors
/// Fails if two replies contradict each other.
pub fn judge(history: &mut [Increment]) -> Result<(), CounterConflict> {
    history.sort_by_key(|counted| counted.number);
    if let Some(pair) = history.windows(2).find(|pair| pair[0].number == pair[1].number) {
        let what = format!("{} was returned at {} and at {}", pair[0].number, pair[0].end.0, pair[1].end.0);
        return Err(CounterConflict { what, pair: [pair[0], pair[1]] });
    }
    // No command may start after one that returned a higher number has finished.
    let mut latest: Option<Increment> = None;
    for counted in history {
        if let Some(lower) = latest.filter(|latest| counted.end.0 < latest.start.0) {
            let what = format!(
                "{} was returned at {}, before the command that returned {} was sent",
                counted.number, counted.end.0, lower.number
            );
            return Err(CounterConflict { what, pair: [*counted, lower] });
        }
        latest = latest.filter(|latest| latest.start.0 >= counted.start.0).or(Some(*counted));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(number: u64, start: u64, end: u64) -> Increment {
        Increment { key: 1, number, start: (Time(start), Generation(0)), end: (Time(end), Generation(0)) }
    }

    #[test]
    fn duplicate_and_decreasing_replies_are_found() {
        assert!(judge(&mut [counted(1, 0, 2), counted(3, 1, 5), counted(2, 1, 9)]).is_ok());
        assert!(judge(&mut [counted(1, 0, 2), counted(1, 3, 5)]).unwrap_err().what.contains("was returned at"));
        assert!(
            judge(&mut [counted(2, 0, 2), counted(1, 3, 5)])
                .unwrap_err()
                .what
                .contains("before the command that returned 1 was sent")
        );
    }
}
