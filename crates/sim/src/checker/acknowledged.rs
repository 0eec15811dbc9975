//! Every serving replica has every acknowledged write.
//!
//! When a head replies, each running replica that serves in the newest committed chain must have all writes that the head knows to
//! be clean (fully replicated). This is checked on each reply, on each new chain (a promoted replica must be complete), and when the
//! mesh is idle. The check starts over when a range has lost all its replicas and gets a new generation, which `losses` checks, and
//! after an operator's forced takeover.

use std::collections::BTreeMap;

use super::{Checker, Fact, ReplicaView};
use crate::clock::Time;
use keyval_dictionary::TAKE_OVER_JUMP;
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, Generation, RangeId, Sequence};

/// Checks that every serving replica has every acknowledged write.
#[derive(Debug, Default)]
pub struct Acknowledged {
    clean: BTreeMap<RangeId, (Era, Sequence)>,
}

/// The number of forced takeovers so far, and the range's generation. Either may lose writes, so sequence numbers are comparable only
/// while both stay the same.
pub(super) type Era = (u64, Generation);

pub(super) fn era(epoch: Epoch, generation: Generation) -> Era {
    (epoch.0 / TAKE_OVER_JUMP, generation)
}

impl Checker for Acknowledged {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Answered { node, range, newest, copies, .. } => {
                let mine = copies.iter().find(|copy| copy.node == *node).and_then(|copy| copy.progress);
                let known = self.clean.entry(*range).or_default();
                if let Some(mine) = mine {
                    *known = (*known).max((era(mine.epoch, mine.generation), mine.clean));
                }
                self.check(*range, newest, copies)
            }
            Fact::Agreed { range, dictionary, copies } => self.check(*range, dictionary.chain(*range), copies),
            Fact::Quiet(views) => {
                let newest = views.iter().filter_map(|view| view.published.as_ref());
                let Some(newest) = newest.max_by_key(|it| it.dictionary.version) else { return Ok(()) };
                newest.dictionary.ranges().try_for_each(|(range, chain)| {
                    let copies: Vec<ReplicaView> = views.iter().map(|view| view.replica(range)).collect();
                    self.check(range, chain, &copies)
                })
            }
            _ => Ok(()),
        }
    }
}

impl Acknowledged {
    fn check(&self, range: RangeId, chain: &Chain, copies: &[ReplicaView]) -> Result<(), String> {
        let Some((known, clean)) = self.clean.get(&range).copied() else { return Ok(()) };
        if known != era(chain.epoch, chain.generation) || clean == Sequence(0) {
            return Ok(());
        }
        for replica in chain.serving() {
            // Skip a replica whose process has exited: it stays in the chain until the mesh detects the failure.
            let is_same_process = |copy: &&ReplicaView| copy.node == replica.node && copy.life == replica.incarnation;
            let Some(copy) = copies.iter().find(is_same_process) else { continue };
            let has = copy.progress.filter(|progress| progress.generation == chain.generation);
            if has.is_none_or(|progress| progress.applied.sequence < clean) {
                let has = has.map_or("no copy".into(), |progress| format!("it up to {}", progress.applied));
                return Err(format!(
                    "range {range} acknowledged writes up to {clean}, but the serving replica {:?} has {has}: {chain:?}",
                    replica.node
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use keyval_store::store::Progress;
    use std::sync::Arc;

    use super::super::same_dictionary::tests::dictionary;
    use super::*;
    use keyval_messages::ownership::{Replica, ReplicaState};
    use keyval_types::{Epoch, Incarnation, NodeId, Stamp};

    fn copy(node: u64, applied: u64, clean: u64) -> ReplicaView {
        let progress = Progress {
            epoch: Epoch(1),
            generation: Generation(1),
            applied: Stamp { epoch: Epoch(1), sequence: Sequence(applied) },
            clean: Sequence(clean),
            backlog: 0,
        };
        ReplicaView { node: NodeId(node), life: Incarnation(1), progress: Some(progress), digest: None }
    }

    /// A chain for range 0 with two serving replicas and one that is loading.
    fn chain() -> Chain {
        let mut chain = Chain::clone(dictionary(3).chain(RangeId(0)));
        chain.generation = Generation(1);
        for (node, state) in [(2, ReplicaState::Serving), (3, ReplicaState::Loading)] {
            chain.holders.push(Replica { node: NodeId(node), incarnation: Incarnation(1), state });
        }
        chain
    }

    fn answered(checker: &mut Acknowledged, copies: &[ReplicaView]) -> Result<(), String> {
        let newest = chain();
        let (node, life, others) = (NodeId(1), Incarnation(1), vec![]);
        let fact = Fact::Answered { node, life, range: RangeId(0), chain: &newest, newest: &newest, copies, others };
        checker.observe(Time(0), &fact)
    }

    #[test]
    fn a_serving_replica_that_lacks_an_acknowledged_write_is_found() {
        let mut checker = Acknowledged::default();
        assert_eq!(answered(&mut checker, &[copy(1, 9, 7), copy(2, 7, 5), copy(3, 1, 0)]), Ok(()));
        let lacks = answered(&mut checker, &[copy(1, 9, 8), copy(2, 7, 7)]).unwrap_err();
        assert!(lacks.contains("writes up to 8") && lacks.contains("serving replica n2"), "{lacks}");
        // The node is running but has no replica.
        let none = ReplicaView { progress: None, ..copy(2, 0, 0) };
        assert!(answered(&mut checker, &[copy(1, 9, 8), none]).unwrap_err().contains("no copy"));
        // The node has restarted. Detecting that is up to the mesh, so it is no violation.
        let other = ReplicaView { life: Incarnation(2), ..copy(2, 0, 0) };
        assert_eq!(answered(&mut checker, &[copy(1, 9, 8), other]), Ok(()));
    }

    #[test]
    fn a_replica_that_is_promoted_with_missing_writes_is_found() {
        let mut checker = Acknowledged::default();
        answered(&mut checker, &[copy(1, 9, 9), copy(2, 9, 9)]).unwrap();
        let mut agreed = dictionary(3);
        let mut promoted = chain();
        promoted.holders[2].state = ReplicaState::Serving;
        agreed.chains[0] = Arc::new(promoted);
        let observe = |checker: &mut Acknowledged, third| {
            let copies = [copy(1, 9, 9), copy(2, 9, 9), copy(3, third, 0)];
            checker.observe(Time(1), &Fact::Agreed { range: RangeId(0), dictionary: &agreed, copies: &copies })
        };
        assert_eq!(observe(&mut checker, 9), Ok(()));
        assert!(observe(&mut checker, 8).is_err());
        // A range that has lost all its replicas gets a new generation, in which older writes may be missing.
        Arc::make_mut(&mut agreed.chains[0]).generation = Generation(2);
        let copies = [copy(3, 0, 0)];
        let fact = Fact::Agreed { range: RangeId(0), dictionary: &agreed, copies: &copies };
        assert_eq!(checker.observe(Time(2), &fact), Ok(()));
    }
}
