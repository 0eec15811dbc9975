//! A range that restarts empty after losing all its replicas really is empty (guard G23 in docs/internals/protocol.md). The restart begins a new
//! generation. Every node must drop its replica of an older one, or clients could read data that the mesh has declared lost.
//!
//! A merge gives a range the highest generation among the parents, so the check goes on in that
//! one. There it covers only the members of the chain. Another node may have assembled an old copy
//! with the other parents' ranges, which it discards when it joins (guard S5).

use std::collections::BTreeMap;

use super::{Checker, Fact, ReplicaView};
use crate::clock::Time;
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, Generation, RangeId, Stamp};

/// Checks that after a range has restarted empty, none of its replicas still has a write from before the restart.
#[derive(Debug, Default)]
pub struct FreshGeneration {
    last: BTreeMap<RangeId, (Generation, Epoch)>,
    /// For each range that last restarted empty: the generation that the restart began, and the last epoch before it.
    started_empty: BTreeMap<RangeId, (Generation, Epoch)>,
}

impl Checker for FreshGeneration {
    fn name(&self) -> &'static str {
        "fresh_generation"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Agreed { range, dictionary, .. } => {
                self.on_chain(*range, dictionary.chain(*range), dictionary.shard_with(*range).base().epoch);
            }
            Fact::Answered { range, newest, copies, .. } => {
                return copies.iter().try_for_each(|copied| self.check_replica(*range, newest, copied));
            }
            _ => {}
        }
        Ok(())
    }
}

impl FreshGeneration {
    /// Notes a range's new chain. `first_epoch` is the one in which its shard came from a split or merge.
    fn on_chain(&mut self, range: RangeId, chain: &Chain, first_epoch: Epoch) {
        let Chain { generation, epoch, revived, .. } = chain;
        let Some((known, before)) = self.last.insert(range, (*generation, *epoch)) else { return };
        if first_epoch == *epoch {
            // A split or merge restarts nothing, even if it raises the generation.
            return;
        }
        let has_missed_regroup = first_epoch > before;
        if *generation == known.next() && revived.is_none() && !has_missed_regroup {
            self.started_empty.insert(range, (*generation, before));
        } else if *generation > known {
            // The range restarted from a surviving copy, or the checker missed one of its restarts, so it may hold old writes.
            self.started_empty.remove(&range);
        }
    }

    fn check_replica(&self, range: RangeId, newest: &Chain, copied: &ReplicaView) -> Result<(), String> {
        let (Some(copy), Some((generation, before))) = (copied.progress, self.started_empty.get(&range)) else {
            return Ok(());
        };
        let is_member = copy.epoch == newest.epoch && newest.replica(copied.node, copied.life).is_some();
        let follows_restart = copy.generation == *generation || copy.generation > *generation && is_member;
        if !follows_restart || copy.applied == Stamp::default() || copy.applied.epoch > *before {
            return Ok(());
        }
        Err(format!(
            "range {range}: generation {generation} started empty after epoch {before}, but {:?} in \
             incarnation {} has a copy of it that ends with write {}",
            copied.node, copied.life, copy.applied
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::same_dictionary::tests::dictionary;
    use super::*;
    use keyval_dictionary::Dictionary;
    use keyval_store::store::Progress;
    use keyval_types::{Incarnation, NodeId, Sequence};

    #[test]
    fn an_old_replica_is_a_violation_unless_the_generation_was_recovered_from_it() {
        let run = |revived: Option<NodeId>, applied: (u64, u64)| {
            let (mut checker, mut agreed, range) = (FreshGeneration::default(), dictionary(2), RangeId(0));
            let see = |checker: &mut FreshGeneration, agreed: &Dictionary| {
                checker.observe(Time(1), &Fact::Agreed { range, dictionary: agreed, copies: &[] }).unwrap();
            };
            see(&mut checker, &agreed);
            let old = agreed.chain(range).epoch;
            let chain = Arc::make_mut(&mut agreed.chains[0]);
            (chain.generation, chain.epoch, chain.revived) = (chain.generation.next(), old.next(), revived);
            see(&mut checker, &agreed);
            let applied = Stamp { epoch: Epoch(old.0 + applied.0), sequence: Sequence(applied.1) };
            let chain = agreed.chain(range);
            let progress =
                Progress { epoch: chain.epoch, generation: chain.generation, applied, clean: Sequence(0), backlog: 0 };
            let (node, life) = (NodeId(1), Incarnation(1));
            let copies = [ReplicaView { node, life, progress: Some(progress), digest: None }];
            let fact = Fact::Answered { node, life, range, chain, newest: chain, copies: &copies, others: vec![] };
            checker.observe(Time(2), &fact)
        };
        assert!(run(None, (0, 7)).unwrap_err().contains("started empty"));
        assert_eq!(run(None, (1, 7)), Ok(()));
        assert_eq!(run(Some(NodeId(1)), (0, 7)), Ok(()));
    }

    /// Range 0 restarts empty in epoch 2 and generation 2, and range 1 does not. In epoch 3, a merge
    /// gives both this generation. Also returns their chain.
    fn after_a_merge(generation: u64) -> (FreshGeneration, Chain) {
        let founded = Chain::clone(dictionary(2).chain(RangeId(0)));
        let restarted = Chain { epoch: Epoch(2), generation: Generation(2), ..founded.clone() };
        let merged = Chain { epoch: Epoch(3), generation: Generation(generation), ..founded.clone() };
        let mut checker = FreshGeneration::default();
        checker.on_chain(RangeId(0), &founded, Epoch(0));
        checker.on_chain(RangeId(1), &founded, Epoch(0));
        checker.on_chain(RangeId(0), &restarted, Epoch(0));
        checker.on_chain(RangeId(0), &merged, merged.epoch);
        checker.on_chain(RangeId(1), &merged, merged.epoch);
        (checker, merged)
    }

    #[test]
    fn a_merge_neither_ends_the_check_of_a_range_nor_begins_one() {
        let member = NodeId(1);
        let other = NodeId(2);
        for merged in 2..=4 {
            let (checker, chain) = after_a_merge(merged);
            let check = |range: u16, node: NodeId, (epoch, generation): (u64, u64), written_in: u64| {
                let progress = Progress {
                    epoch: Epoch(epoch),
                    generation: Generation(generation),
                    applied: Stamp { epoch: Epoch(written_in), sequence: Sequence(7) },
                    clean: Sequence(0),
                    backlog: 0,
                };
                let copy = ReplicaView { node, life: Incarnation(1), progress: Some(progress), digest: None };
                checker.check_replica(RangeId(range), &chain, &copy)
            };
            assert!(check(0, member, (3, merged), 1).is_err(), "a member has an old write in generation {merged}");
            assert!(check(0, other, (2, 2), 1).is_err(), "a node that has missed the merge has an old write");
            assert_eq!(check(0, member, (3, merged), 2), Ok(()), "the write is from after the restart");
            assert_eq!(check(0, member, (1, 1), 1), Ok(()), "the node has not learnt of the restart");
            assert_eq!(check(1, member, (3, merged), 1), Ok(()), "the range has not restarted");
            if merged > 2 {
                assert_eq!(check(0, other, (3, merged), 1), Ok(()), "an inexact copy outside the chain");
            }
        }
    }
}
