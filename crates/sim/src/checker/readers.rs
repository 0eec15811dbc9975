//! Where any member is read, each that can be has all that was acknowledged: at any true instant, whether somebody reads or not.
//!
//! What a member has and does not know to be clean it does not tell, but asks its head; so having it is enough.

use std::collections::BTreeMap;

use super::{Checker, Fact, View};
use crate::clock::Time;
use keyval_machines::dictionary::LEAP;
use keyval_machines::store::Progress;
use keyval_types::{Generation, RangeId, Sequence};

/// Who can be read has every acknowledged write.
#[derive(Debug, Default)]
pub struct Readers {
    clean: BTreeMap<(RangeId, Era), Sequence>,
}

/// How many takeovers there have been, and the generation: after either a range starts over.
type Era = (u64, Generation);

fn era(progress: &Progress) -> Era {
    (progress.epoch.0 / LEAP, progress.generation)
}

impl Checker for Readers {
    fn name(&self) -> &'static str {
        "readers"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let (Fact::Sample(views) | Fact::Quiet(views)) = fact else { return Ok(()) };
        let heads = |view: &View, range| view.answers.contains(&range);
        for view in *views {
            for (range, progress) in view.reads.iter().filter(|(range, _)| heads(view, *range)) {
                let clean = self.clean.entry((*range, era(progress))).or_default();
                *clean = progress.clean.max(*clean);
            }
        }
        for view in *views {
            for (range, progress) in &view.reads {
                let clean = self.clean.get(&(*range, era(progress))).copied().unwrap_or_default();
                if progress.applied.sequence < clean {
                    return Err(format!(
                        "{:?} can be read for range {range} and has it up to {}, but all up to {clean} was acknowledged",
                        view.node, progress.applied
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_types::{Epoch, Incarnation, NodeId, Stamp};

    #[test]
    fn one_that_can_be_read_and_lacks_a_write_is_found() {
        let view = |node, heads: &[u16], applied, clean| {
            let applied = Stamp { epoch: Epoch(1), sequence: Sequence(applied) };
            let (clean, generation) = (Sequence(clean), Generation(1));
            let progress = Progress { epoch: Epoch(1), generation, applied, clean, backlog: 0 };
            View {
                node: NodeId(node),
                life: Incarnation(1),
                published: None,
                answers: heads.iter().copied().map(RangeId).collect(),
                reads: vec![(RangeId(3), progress)],
                queues: vec![],
                copies: Default::default(),
            }
        };
        let mut checker = Readers::default();
        let mut look = |views: &[View]| checker.observe(Time(0), &Fact::Sample(views));
        // What is dirty, at the head or at the other, is not told by either.
        assert_eq!(look(&[view(1, &[3], 9, 7), view(2, &[], 7, 5)]), Ok(()));
        let lacks = look(&[view(1, &[3], 9, 8), view(2, &[], 7, 7)]).unwrap_err();
        assert!(lacks.contains("n2 can be read for range 3") && lacks.contains("up to 8"), "{lacks}");
        // The head has gone, and what it had acknowledged has not.
        assert!(look(&[view(2, &[], 7, 7)]).is_err());
    }
}
