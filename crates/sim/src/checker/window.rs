//! At any instant, a node's archive has the acknowledged writes of the ranges that it serves: all of them in `through` mode, and
//! all that are older than the window in `behind` mode. That bounds the loss in a power failure, however many nodes fail.
//!
//! Only sequence numbers are compared here, not the epoch of the last archived write or the keys.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::acknowledged::{Era, era};
use super::{Checker, Fact};
use crate::clock::Time;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::ownership::Chain;
use keyval_types::{RangeId, Sequence};

/// How long the checker remembers when writes were acknowledged. Of the older records it keeps only the newest.
const RETENTION: Duration = Duration::from_secs(10);

/// The sequence number up to which a range's writes were fully replicated, with the era (takeovers and generation) it belongs to.
type Clean = (Era, Sequence);

/// Checks that no archive lags further behind the acknowledged writes than its mode (`through` or `behind`) allows.
#[derive(Debug, Default)]
pub struct ArchiveWindow {
    /// For each range, how far its writes were acknowledged over time: one entry for each reply that showed a higher position.
    answered: BTreeMap<RangeId, VecDeque<(Time, Clean)>>,
}

impl Checker for ArchiveWindow {
    fn name(&self) -> &'static str {
        "window"
    }

    fn observe(&mut self, at: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Answered { node, range, copies, .. } => {
                if let Some(mine) = copies.iter().find(|copy| copy.node == *node).and_then(|copy| copy.progress) {
                    self.record(at, *range, (era(mine.epoch, mine.generation), mine.clean));
                }
                Ok(())
            }
            Fact::Archived { node, range, chain, kept, owed } => {
                self.check(*range, chain, *kept, *owed).map_err(|what| format!("at {node:?} {what}"))
            }
            _ => Ok(()),
        }
    }
}

impl ArchiveWindow {
    fn record(&mut self, at: Time, range: RangeId, clean: Clean) {
        let answered = self.answered.entry(range).or_default();
        if answered.back().is_none_or(|(_, known)| *known < clean) {
            answered.push_back((at, clean));
        }
        while answered.get(1).is_some_and(|(then, _)| *then + RETENTION < at) {
            answered.pop_front();
        }
    }

    fn check(&self, range: RangeId, chain: &Chain, kept: Option<ArchivedCopy>, owed: Time) -> Result<(), String> {
        let last = self.answered.get(&range).into_iter().flatten().rfind(|(then, _)| *then <= owed);
        let Some((then, (of, clean))) = last.copied() else { return Ok(()) };
        let has = kept.filter(|copy| copy.whole).map_or(Sequence(0), |copy| copy.applied.sequence);
        if of != era(chain.epoch, chain.generation) || clean <= has {
            return Ok(());
        }
        Err(format!(
            "range {range} acknowledged writes up to {clean} at {then}, but its archive has {kept:?}: {chain:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::same_dictionary::tests::dictionary;
    use super::*;
    use keyval_store::store::Archiving;
    use keyval_types::Stamp;

    #[test]
    fn the_window_that_is_checked_is_the_one_that_was_set() {
        let window = Duration::from_millis(300);
        assert_eq!(Archiving::within(window).window(), Some(window));
    }

    #[test]
    fn an_archive_that_lacks_writes_older_than_the_window_is_found() {
        let (mut checker, agreed, range) = (ArchiveWindow::default(), dictionary(2), RangeId(0));
        let chain = agreed.chain(range);
        for (at, clean) in [(10, 3), (20, 5), (30, 5)] {
            checker.record(Time(at), range, (era(chain.epoch, chain.generation), Sequence(clean)));
        }
        let is_valid = |sequence, whole, owed| {
            let applied = Stamp { epoch: chain.epoch, sequence: Sequence(sequence) };
            checker
                .check(range, chain, Some(ArchivedCopy { applied, whole, ..ArchivedCopy::default() }), Time(owed))
                .is_ok()
        };
        assert!(is_valid(0, false, 9) && is_valid(3, true, 19) && is_valid(5, true, 40));
        assert!(!is_valid(2, true, 19) && !is_valid(3, true, 20) && !is_valid(5, false, 40));
    }
}
