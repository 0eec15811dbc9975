//! A range is declared lost and restarted, as a new generation, only after every process that served it has exited (guard G22 in
//! docs/internals/protocol.md). While one is alive, even if partitioned, paused or silent, no acknowledged write may be lost.
//!
//! The exception is a mesh that gives up on silent replicas after a timeout (guard G24). Such a replica may still be running, and
//! `one_active_head` checks that it no longer answers. The same holds for a silent replica of a range that recovers from the archive of
//! a restarted replica (guard G27).

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{Cause, Chain, Replica};
use keyval_types::{Incarnation, NodeId, RangeId};

/// Checks that a range is declared lost and restarted only after every process that served it has exited.
#[derive(Debug, Default)]
pub struct Losses {
    alive: BTreeSet<(NodeId, Incarnation)>,
    last: BTreeMap<RangeId, Chain>,
    /// The incarnations that were on the roster while silent replicas could be given up.
    expendable: BTreeSet<(NodeId, Incarnation)>,
}

impl Checker for Losses {
    fn name(&self) -> &'static str {
        "losses"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Started { node, life, .. } => drop(self.alive.insert((*node, *life))),
            Fact::Ended { node, life } => drop(self.alive.remove(&(*node, *life))),
            Fact::Published { published, .. } if published.dictionary.presumed_dead_after().is_some() => {
                let roster = published.dictionary.roster.values();
                self.expendable.extend(roster.map(|member| (member.node.id, member.node.incarnation)));
            }
            Fact::Agreed { range, dictionary, .. } => return self.on_agreed(*range, dictionary),
            _ => {}
        }
        Ok(())
    }
}

impl Losses {
    fn on_agreed(&mut self, range: RangeId, dictionary: &Dictionary) -> Result<(), String> {
        let chain = dictionary.chain(range);
        let Some(old) = self.last.insert(range, Chain::clone(chain)) else { return Ok(()) };
        if chain.generation <= old.generation || dictionary.presumed_dead_after().is_some() {
            return Ok(());
        }
        // A replica may have been given up just before the replication factor rose.
        let was_given_up = |replica: &Replica| {
            self.expendable.contains(&(replica.node, replica.incarnation))
                && dictionary.is_dead(replica.node, replica.incarnation)
        };
        let is_running =
            |replica: &Replica| self.alive.contains(&(replica.node, replica.incarnation)) && !was_given_up(replica);
        if matches!(chain.cause, Cause::Recalled { .. })
            && chain.epoch == old.epoch.next()
            && old.serving().all(is_running)
        {
            return Err(format!(
                "range {range} was recovered while all its replicas still run: {old:?} was followed by {chain:?}"
            ));
        }
        let Cause::BegunAnew { lost, .. } = &chain.cause else { return Ok(()) };
        // The checker may have missed versions of the chain, so it takes the last serving replicas from the chain's own `lost` list.
        let mut served = old.holders.iter().filter(|replica| lost.contains(&replica.node));
        match served.find(|replica| is_running(replica)) {
            Some(alive) => Err(format!(
                "range {range} got a new generation while {:?} still runs as incarnation {}: {old:?} was followed by {chain:?}",
                alive.node, alive.incarnation
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::same_dictionary::tests::{dictionary, published};
    use super::*;
    use keyval_messages::ownership::{Command, GiveUp};
    use keyval_types::Term;

    #[test]
    fn a_new_generation_while_a_replica_still_runs_is_found() {
        let run = |ends: bool, give_up| {
            let mut checker = Losses::default();
            let (node, life, range) = (NodeId(1), Incarnation(1), RangeId(0));
            let mut agreed = dictionary(2);
            agreed.settings.give_up = give_up;
            checker.observe(Time(0), &Fact::Started { node, life, term: Term(1) }).unwrap();
            checker.observe(Time(1), &Fact::Agreed { range, dictionary: &agreed, copies: &[] }).unwrap();
            if ends {
                checker.observe(Time(2), &Fact::Ended { node, life }).unwrap();
            }
            let chain = Arc::make_mut(&mut agreed.chains[0]);
            chain.generation = chain.generation.next();
            chain.cause = Cause::BegunAnew { from: None, lost: vec![node], damaged: Vec::new() };
            checker.observe(Time(3), &Fact::Agreed { range, dictionary: &agreed, copies: &[] })
        };
        assert_eq!(run(true, GiveUp::Never), Ok(()));
        assert!(run(false, GiveUp::Never).unwrap_err().contains("got a new generation while"));
        assert_eq!(run(false, GiveUp::After(std::time::Duration::from_secs(9))), Ok(()));
    }

    #[test]
    fn a_running_replica_is_excused_only_if_it_could_have_been_given_up() {
        let run = |earlier_factor: u8, key: &str, value: &str| {
            let mut checker = Losses::default();
            let (node, life, range) = (NodeId(1), Incarnation(1), RangeId(0));
            let earlier = published(2, |published| {
                let settings = &mut Arc::make_mut(&mut published.dictionary).settings;
                (settings.give_up, settings.factor) = (GiveUp::ByCopies, earlier_factor);
            });
            let mut agreed = Dictionary::clone(&earlier.dictionary);
            checker.observe(Time(0), &Fact::Started { node, life, term: Term(1) }).unwrap();
            checker.observe(Time(1), &Fact::Published { node, life, published: &earlier }).unwrap();
            checker.observe(Time(1), &Fact::Agreed { range, dictionary: &agreed, copies: &[] }).unwrap();
            agreed.apply(&Command::Configure { key: key.into(), value: value.into() });
            assert!(agreed.is_changing_lease_terms());
            agreed.apply(&Command::Bury { node, incarnation: life, cause: Cause::Expired(node) });
            let chain = Arc::make_mut(&mut agreed.chains[0]);
            chain.generation = chain.generation.next();
            chain.cause = Cause::BegunAnew { from: None, lost: vec![node], damaged: Vec::new() };
            checker.observe(Time(2), &Fact::Agreed { range, dictionary: &agreed, copies: &[] })
        };
        assert_eq!(run(1, "replication.factor", "2"), Ok(()));
        assert!(run(2, "failure_timeout", "1s").is_err());
        assert!(run(2, "replication.factor", "1").is_err());
    }
}
