//! Whenever the power might go off, the archive of a node has all that was acknowledged of the ranges that it serves: in `through` up to
//! that instant, in `behind` up to one window before. So no more can be lost, whoever else ends with it.
//!
//! Only sequences are compared here: neither the epoch of the last write in an archive, nor its keys.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::acknowledged::{Era, era};
use super::{Checker, Fact};
use crate::clock::Time;
use keyval_messages::archive::Archived;
use keyval_messages::ownership::Chain;
use keyval_types::{RangeId, Sequence};

/// Of answers that are older the newest alone is remembered.
const REMEMBERED: Duration = Duration::from_secs(10);

/// How far the writes of a range were clean.
type Clean = (Era, Sequence);

/// No more is missing in an archive than its mode allows.
#[derive(Debug, Default)]
pub struct Window {
    /// When more of each range was first answered with, and up to where.
    answered: BTreeMap<RangeId, VecDeque<(Time, Clean)>>,
}

impl Checker for Window {
    fn name(&self) -> &'static str {
        "window"
    }

    fn observe(&mut self, at: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Answered { node, range, copies, .. } => {
                if let Some(mine) = copies.iter().find(|copy| copy.node == *node).and_then(|copy| copy.progress) {
                    self.note(at, *range, (era(mine.epoch, mine.generation), mine.clean));
                }
                Ok(())
            }
            Fact::Archived { node, range, chain, kept, owed } => {
                self.look(*range, chain, *kept, *owed).map_err(|what| format!("at {node:?} {what}"))
            }
            _ => Ok(()),
        }
    }
}

impl Window {
    fn note(&mut self, at: Time, range: RangeId, clean: Clean) {
        let answered = self.answered.entry(range).or_default();
        if answered.back().is_none_or(|(_, known)| *known < clean) {
            answered.push_back((at, clean));
        }
        while answered.get(1).is_some_and(|(then, _)| *then + REMEMBERED < at) {
            answered.pop_front();
        }
    }

    fn look(&self, range: RangeId, chain: &Chain, kept: Option<Archived>, owed: Time) -> Result<(), String> {
        let last = self.answered.get(&range).into_iter().flatten().rfind(|(then, _)| *then <= owed);
        let Some((then, (of, clean))) = last.copied() else { return Ok(()) };
        let has = kept.filter(|copy| copy.whole).map_or(Sequence(0), |copy| copy.applied.sequence);
        if of != era(chain.epoch, chain.generation) || clean <= has {
            return Ok(());
        }
        Err(format!(
            "range {range} was answered with all up to {clean} at {then}, and its archive has {kept:?}: {chain:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::same_dictionary::tests::dictionary;
    use super::*;
    use keyval_machines::store::Archiving;
    use keyval_types::Stamp;

    #[test]
    fn the_window_that_is_checked_is_the_one_that_was_set() {
        let window = Duration::from_millis(300);
        assert_eq!(Archiving::within(window).window(), Some(window));
    }

    #[test]
    fn an_archive_that_lacks_what_is_older_than_the_window_is_found() {
        let (mut checker, agreed, range) = (Window::default(), dictionary(2), RangeId(0));
        let chain = agreed.chain(range);
        for (at, clean) in [(10, 3), (20, 5), (30, 5)] {
            checker.note(Time(at), range, (era(chain.epoch, chain.generation), Sequence(clean)));
        }
        let is_lawful = |sequence, whole, owed| {
            let applied = Stamp { epoch: chain.epoch, sequence: Sequence(sequence) };
            checker.look(range, chain, Some(Archived { applied, whole, ..Archived::default() }), Time(owed)).is_ok()
        };
        assert!(is_lawful(0, false, 9) && is_lawful(3, true, 19) && is_lawful(5, true, 40));
        assert!(!is_lawful(2, true, 19) && !is_lawful(3, true, 20) && !is_lawful(5, false, 40));
    }
}
