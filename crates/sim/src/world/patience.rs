//! The rule `patience`: a client gets `TRYAGAIN`, `CLUSTERDOWN` or `UNCERTAIN` only once its command
//! has waited for `client.park`, or for one of the documented causes.

use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_engine::commands::signal::{is_unavailable, is_uncertain};
use keyval_messages::client::Reply;
use keyval_store::exactly_once;
use keyval_types::{Incarnation, NodeId, RangeId};

use super::{RequestOutcome, World};
use crate::clock::Time;
use crate::network::Host;

/// The share of `client.park` that passes in true time on the fastest clock, rounded down generously.
const FAST_CLOCK_SHARE: f64 = 0.9;

/// What the client's node knew when a request was sent.
#[derive(Clone, Debug)]
pub(super) struct Sending {
    node: NodeId,
    incarnation: Incarnation,
    park: Duration,
    start: Time,
    /// The ranges in which the request may run. None stands for all.
    ranges: Option<Vec<RangeId>>,
    /// None if the node does not number the request's writes, so that any loss gives `UNCERTAIN`.
    restarts: Option<u64>,
}

impl World {
    /// For a request that is sent now. None if the node has no dictionary.
    pub(super) fn sending(&self, at: Host, ranges: Option<Vec<RangeId>>) -> Option<Sending> {
        let process = self.places[at.0].node.as_ref()?;
        let known = &process.known()?.dictionary;
        let (node, incarnation) = process.me();
        let restarts = numbers_writes(known, node).then(|| restarts_in(known, ranges.as_deref()));
        Some(Sending { node, incarnation, park: process.setup.park, start: self.now(), ranges, restarts })
    }

    /// Reports an error that has come early without a cause.
    pub(super) fn check_patience(&mut self, sending: Option<&Sending>, request: &str, outcome: &RequestOutcome) {
        let (Some(sent), RequestOutcome::Reply(reply)) = (sending, outcome) else { return };
        let waited = self.now().since(sent.start);
        if waited < sent.park.mul_f64(FAST_CLOCK_SHARE) && !self.has_cause(sent, reply) {
            let what = format!("{request} got {reply:?} after only {waited:?} of {:?}", sent.park);
            self.checkers.violate(self.queue.now(), "patience", what);
        }
    }

    /// Whether a reply is no error of the mesh, or one that no wait could have avoided.
    fn has_cause(&self, sent: &Sending, reply: &Reply) -> bool {
        let Some(newest) = self.newest_dictionary().filter(|_| is_unavailable(reply) || is_uncertain(reply)) else {
            return true;
        };
        // The replicas forget the replies for a node that has left the roster or was declared dead.
        if !newest.roster.contains_key(&sent.node) || newest.is_dead(sent.node, sent.incarnation) {
            return true;
        }
        // A range that restarts loses its reply log, and so the order of the commands in doubt.
        !numbers_writes(newest, sent.node) || sent.restarts != Some(restarts_in(newest, sent.ranges.as_deref()))
    }
}

fn numbers_writes(dictionary: &Dictionary, node: NodeId) -> bool {
    exactly_once::needs_numbers(dictionary) && dictionary.roster.contains_key(&node)
}

/// A number that rises when one of these ranges restarts, also in a recovery that loses no data.
fn restarts_in(dictionary: &Dictionary, ranges: Option<&[RangeId]>) -> u64 {
    let chains = dictionary.ranges().filter(|(range, _)| ranges.is_none_or(|ranges| ranges.contains(range)));
    chains.map(|(range, chain)| dictionary.shard_with(range).generation_of(range, chain).0 - 1).sum()
}
