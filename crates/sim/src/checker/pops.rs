//! A job queue with blocking pops delivers each element once.
//!
//! An element is popped only if its push was not refused, and at most once. When the queue is empty at the end, every acknowledged
//! element has been popped, except one for each pop that ended without a known outcome. A range that lost all its replicas starts a
//! new generation, in which elements may be missing or be back.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_types::Generation;

/// An outcome that a client of the job queue has observed. A `Generation` is that of the queue's range, and rises when it loses data.
#[derive(Clone, Copy, Debug)]
pub enum QueueEvent {
    /// The push of this element was acknowledged. The range had this generation when the push was sent.
    Pushed(u64, Generation),
    /// The push of an element was not applied.
    Refused(u64),
    /// This element was popped. The range had these generations when the pop began and when it ended.
    Popped(u64, Generation, Generation),
    /// A pop ended without a known outcome, so it may have consumed an element. The range had this generation then.
    Unknown(Generation),
    /// At the end of the run the queue is empty and no pop is running. The range has this generation.
    Drained(Generation),
}

/// Checks that no element of the job queue is popped twice, and none is lost.
#[derive(Debug, Default)]
pub struct Pops {
    pushed: BTreeMap<u64, Generation>,
    refused: BTreeSet<u64>,
    /// For each popped element, the range's generation when its last pop began. After a loss of data an element may be popped again.
    popped: BTreeMap<u64, Generation>,
    unknown: BTreeMap<Generation, usize>,
}

impl Checker for Pops {
    fn name(&self) -> &'static str {
        "pops"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Queue(event) = fact else { return Ok(()) };
        match *event {
            QueueEvent::Pushed(element, generation) => _ = self.pushed.insert(element, generation),
            QueueEvent::Refused(element) => _ = self.refused.insert(element),
            QueueEvent::Popped(element, start, end) => {
                if self.popped.insert(element, start) == Some(end) && start == end {
                    return Err(format!("element {element} was popped twice"));
                }
            }
            QueueEvent::Unknown(generation) => *self.unknown.entry(generation).or_default() += 1,
            QueueEvent::Drained(generation) => return self.check_none_lost(generation),
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), String> {
        let refused = self.refused.iter().find(|element| self.popped.contains_key(element));
        refused.map_or(Ok(()), |element| Err(format!("element {element} was popped although its push was refused")))
    }
}

impl Pops {
    fn check_none_lost(&self, generation: Generation) -> Result<(), String> {
        let pushed = self.pushed.iter().filter(|(_, pushed_in)| **pushed_in == generation);
        let lost: Vec<u64> = pushed.map(|(element, _)| *element).filter(|it| !self.popped.contains_key(it)).collect();
        match self.unknown.get(&generation).copied().unwrap_or_default() {
            unknown if lost.len() <= unknown => Ok(()),
            unknown => {
                Err(format!("elements {lost:?} reached no client, and only {unknown} pops had no known outcome"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::QueueEvent::{Drained, Popped, Pushed, Refused, Unknown};
    use super::*;

    const FIRST: Generation = Generation(1);
    const SECOND: Generation = Generation(2);

    fn holds(events: &[QueueEvent]) -> bool {
        let mut pops = Pops::default();
        events.iter().all(|event| pops.observe(Time(0), &Fact::Queue(*event)).is_ok()) && pops.finish().is_ok()
    }

    #[test]
    fn a_duplicate_is_found_unless_the_range_was_lost_in_between() {
        assert!(!holds(&[Popped(1, FIRST, FIRST), Popped(1, FIRST, FIRST)]));
        assert!(holds(&[Popped(1, FIRST, FIRST), Popped(1, SECOND, SECOND)]));
        assert!(!holds(&[Popped(1, FIRST, FIRST), Refused(1)]));
    }

    #[test]
    fn a_loss_is_found_unless_a_pop_had_no_outcome_or_the_range_was_lost() {
        assert!(!holds(&[Pushed(1, FIRST), Drained(FIRST)]));
        assert!(holds(&[Pushed(1, FIRST), Unknown(FIRST), Drained(FIRST)]));
        assert!(!holds(&[Pushed(1, FIRST), Pushed(2, FIRST), Unknown(FIRST), Drained(FIRST)]));
        assert!(holds(&[Pushed(1, FIRST), Drained(SECOND)]));
    }
}
