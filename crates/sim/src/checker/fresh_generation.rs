//! A range that restarts empty after losing all its replicas really is empty (guard G23 in docs/internals/protocol.md). The restart begins a new
//! generation. Every node must drop its replica of an older one, or clients could read data that the mesh has declared lost.

use std::collections::BTreeMap;

use super::{Checker, Fact, ReplicaView};
use crate::clock::Time;
use keyval_control::dictionary::Dictionary;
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
            Fact::Agreed { range, dictionary, .. } => self.on_agreed(*range, dictionary),
            Fact::Answered { range, copies, .. } => {
                return copies.iter().try_for_each(|copied| self.check_replica(*range, copied));
            }
            _ => {}
        }
        Ok(())
    }
}

impl FreshGeneration {
    fn on_agreed(&mut self, range: RangeId, dictionary: &Dictionary) {
        let Chain { generation, epoch, revived, .. } = &**dictionary.chain(range);
        let Some((known, before)) = self.last.insert(range, (*generation, *epoch)) else { return };
        // A merge gives a range the highest generation among the parents.
        let is_merged = dictionary.shard(range).base().epoch > before;
        if *generation == known.next() && revived.is_none() && !is_merged {
            self.started_empty.insert(range, (*generation, before));
        } else if *generation > known {
            // The range restarted from a surviving copy, or the checker missed one of its restarts, so it may hold old writes.
            self.started_empty.remove(&range);
        }
    }

    fn check_replica(&self, range: RangeId, copied: &ReplicaView) -> Result<(), String> {
        let (Some(copy), Some((generation, before))) = (copied.progress, self.started_empty.get(&range)) else {
            return Ok(());
        };
        if copy.generation != *generation || copy.applied == Stamp::default() || copy.applied.epoch > *before {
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
    use keyval_machines::store::Progress;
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
}
