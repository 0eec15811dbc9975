//! With replica reads on, every replica that can serve reads has all acknowledged writes at every instant, whether or not a client
//! reads.
//!
//! Having a write is enough, even if the replica does not know yet that it is fully replicated: it forwards reads of such keys to
//! the head.

use std::collections::BTreeMap;

use super::{Checker, Fact, View};
use crate::clock::Time;
use keyval_dictionary::TAKE_OVER_JUMP;
use keyval_store::store::Progress;
use keyval_types::{Generation, RangeId, Sequence};

/// Checks that every readable replica has every acknowledged write.
#[derive(Debug, Default)]
pub struct Readers {
    clean: BTreeMap<(RangeId, Era), Sequence>,
}

/// The number of forced takeovers so far, and the range's generation. Either may lose writes, so the check starts over when one
/// changes.
type Era = (u64, Generation);

fn era(progress: &Progress) -> Era {
    (progress.epoch.0 / TAKE_OVER_JUMP, progress.generation)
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
                        "{:?} serves reads of range {range} with writes up to {}, but writes up to {clean} were acknowledged",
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
    fn a_readable_replica_that_lacks_a_write_is_found() {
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
        let mut check = |views: &[View]| checker.observe(Time(0), &Fact::Sample(views));
        // A replica may lack writes that the head has applied but not acknowledged yet.
        assert_eq!(check(&[view(1, &[3], 9, 7), view(2, &[], 7, 5)]), Ok(()));
        let lacks = check(&[view(1, &[3], 9, 8), view(2, &[], 7, 7)]).unwrap_err();
        assert!(lacks.contains("n2 serves reads of range 3") && lacks.contains("up to 8"), "{lacks}");
        // The checker remembers acknowledged writes after the head is gone.
        assert!(check(&[view(2, &[], 7, 7)]).is_err());
    }
}
