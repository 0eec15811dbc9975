//! At any instant at most one node can answer for a range, and that node is the serving head in its own version of the chain, with
//! the incarnation listed there. A loading replica never serves reads.

use std::collections::BTreeMap;

use super::{Checker, Fact, View};
use crate::clock::Time;
use keyval_messages::ownership::ReplicaState;
use keyval_types::{NodeId, RangeId};

/// Checks that at most one node can answer for a range at any instant.
#[derive(Debug, Default)]
pub struct OneActiveHead;

impl Checker for OneActiveHead {
    fn name(&self) -> &'static str {
        "one_active_head"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Answered { node, range, others, .. } if !others.is_empty() => {
                Err(format!("{node:?} answered for range {range} while {others:?} could"))
            }
            Fact::Sample(views) | Fact::Quiet(views) => check_exclusive(views),
            _ => Ok(()),
        }
    }
}

fn check_exclusive(views: &[View]) -> Result<(), String> {
    let mut heads: BTreeMap<RangeId, NodeId> = BTreeMap::new();
    for view in views {
        for range in &view.answers {
            if let Some(other) = heads.insert(*range, view.node) {
                return Err(format!("{other:?} and {:?} can both answer for range {range}", view.node));
            }
        }
    }
    Ok(())
}

/// Checks that a node that replies is, in its own version of the chain, a serving replica with its current incarnation. It must
/// also be the head, unless it only serves a replica read.
#[derive(Debug, Default)]
pub struct AuthorizedReplies;

impl Checker for AuthorizedReplies {
    fn name(&self) -> &'static str {
        "authorized_replies"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let (node, life, range, chain, only_reads) = match fact {
            Fact::Answered { node, life, range, chain, .. } => (node, life, range, chain, false),
            Fact::Read { node, life, range, chain } => (node, life, range, chain, true),
            _ => return Ok(()),
        };
        match chain.replica(*node, *life) {
            Some(replica) if replica.state == ReplicaState::Loading => {
                Err(format!("{node:?} answered for range {range} while Loading"))
            }
            Some(_) if only_reads => Ok(()),
            Some(_) if chain.head().is_some_and(|head| head.node == *node) => Ok(()),
            Some(_) => Err(format!("{node:?} answered for range {range}, whose head is another: {chain:?}")),
            None => {
                Err(format!("{node:?} answered for range {range} and is not listed with incarnation {life}: {chain:?}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::same_dictionary::tests::dictionary;
    use super::*;
    use keyval_dictionary::Dictionary;
    use keyval_types::Incarnation;

    fn view(node: u64, answers: &[u16]) -> View {
        View {
            node: NodeId(node),
            life: Incarnation(1),
            published: None,
            answers: answers.iter().copied().map(RangeId).collect(),
            reads: vec![],
            queues: vec![],
            copies: Default::default(),
        }
    }

    #[test]
    fn two_nodes_that_can_answer_for_one_range_are_found() {
        let sample = |views: &[View]| OneActiveHead.observe(Time(0), &Fact::Sample(views));
        assert!(sample(&[view(1, &[1, 2]), view(2, &[3])]).is_ok());
        assert!(sample(&[view(1, &[1, 2]), view(2, &[2, 3])]).unwrap_err().contains("range 2"));
    }

    #[test]
    fn replies_from_unlisted_or_loading_replicas_are_found() {
        let answered = |node, life, dictionary: &Dictionary| {
            let (node, life) = (NodeId(node), Incarnation(life));
            let (range, others, newest) = (RangeId(0), vec![], dictionary.chain(RangeId(0)));
            let fact = Fact::Answered { node, life, range, chain: newest, newest, copies: &[], others };
            AuthorizedReplies.observe(Time(0), &fact)
        };
        let mut known = dictionary(2);
        assert!(answered(1, 1, &known).is_ok());
        assert!(answered(1, 2, &known).unwrap_err().contains("not listed"));
        assert!(answered(2, 1, &known).unwrap_err().contains("not listed"));
        let read =
            Fact::Read { node: NodeId(2), life: Incarnation(1), range: RangeId(0), chain: known.chain(RangeId(0)) };
        assert!(AuthorizedReplies.observe(Time(0), &read).unwrap_err().contains("not listed"));
        std::sync::Arc::make_mut(&mut known.chains[0]).holders[0].state = ReplicaState::Loading;
        assert!(answered(1, 1, &known).unwrap_err().contains("Loading"));
    }
}
