//! Checks that each `UNCERTAIN` of a pipeline or a transaction has one of the documented causes.

use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::client::Reply;
use keyval_store::exactly_once;
use keyval_types::{Generation, Incarnation, NodeId, RangeId};

use super::{RequestOutcome, World};
use crate::checker::exactly_once::check_uncertain;
use crate::clock::Time;
use crate::network::Host;

/// What the node that numbers a request's writes knew when the request was sent.
#[derive(Clone, Debug)]
pub(super) struct Numbering {
    node: NodeId,
    incarnation: Incarnation,
    park: Duration,
    start: Time,
    /// The ranges in which the request may run. None stands for all.
    ranges: Option<Vec<RangeId>>,
    generation: Generation,
}

impl World {
    /// For a request that is sent now. None if the node does not number its writes, so that any loss gives `UNCERTAIN`.
    pub(super) fn numbering(&self, at: Host, ranges: Option<Vec<RangeId>>) -> Option<Numbering> {
        let process = self.places[at.0].node.as_ref()?;
        let known = &process.known()?.dictionary;
        let (node, incarnation) = process.me();
        let generation = generation_in(known, ranges.as_deref());
        let numbering =
            Numbering { node, incarnation, park: process.setup.park, start: self.now(), ranges, generation };
        numbers_writes(known, node).then_some(numbering)
    }

    /// Reports an `UNCERTAIN` without a cause. Replicas may forget the replies for a node that has left the roster or was declared dead.
    pub(super) fn check_cause(&mut self, numbering: Option<&Numbering>, request: &str, outcome: &RequestOutcome) {
        let (Some(sent), Some(newest)) = (numbering, self.newest_dictionary()) else { return };
        let is_uncertain =
            matches!(outcome, RequestOutcome::Reply(Reply::Error(text)) if text.starts_with("UNCERTAIN"));
        if !is_uncertain || !numbers_writes(newest, sent.node) || newest.is_dead(sent.node, sent.incarnation) {
            return;
        }
        let has_new_generation = generation_in(newest, sent.ranges.as_deref()) != sent.generation;
        if let Err(why) = check_uncertain(self.now().since(sent.start), sent.park, has_new_generation) {
            self.checkers.violate(self.queue.now(), "needless_uncertain", format!("{request} got {outcome:?}: {why}"));
        }
    }
}

fn numbers_writes(dictionary: &Dictionary, node: NodeId) -> bool {
    exactly_once::needs_numbers(dictionary) && dictionary.roster.contains_key(&node)
}

/// The sum of the generations of these ranges. It also counts lossless recoveries, which lose the reply log.
fn generation_in(dictionary: &Dictionary, ranges: Option<&[RangeId]>) -> Generation {
    let chains = dictionary.ranges().filter(|(range, _)| ranges.is_none_or(|ranges| ranges.contains(range)));
    Generation(chains.map(|(_, chain)| chain.generation.0).sum())
}
