//! Waits until the messages that have left a node have reached the nodes of their subscribers.
//!
//! The links between nodes are independent, so a message from one node can overtake an earlier message from another. A session
//! prevents that with a *flush* of the node that its earlier messages left from, the *source*:
//!
//! ```text
//! session's node ── Request ──> source ── messages, Marker ──> subscriber's node
//! session's node <── Report ─── source <────── Receipt ─────── subscriber's node
//! ```
//!
//! - A marker goes only to the nodes that were sent a message since their last marker.
//! - A peer has one unanswered request and one unanswered marker at a time. The flushes that begin meanwhile share the next.
//! - Nobody waits for a peer that is suspected or disconnected, or that has been silent for [`Mesh::patience`](super::Mesh::patience).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_messages::node::{BrokerMessage, FlushStep};
use keyval_types::{Instant, NodeId};

use super::{Broker, Effect, MESSAGES};

/// A silent peer is asked again at most this often per patience. A source has no timer, so only a new request makes it notice that
/// a subscriber's node has been silent for too long.
const REPEATS_PER_PATIENCE: u32 = 16;

/// Reports and markers follow the published messages, on the connection that the peer has dialled.
fn send(peer: NodeId, step: FlushStep) -> Effect {
    match step {
        FlushStep::Request(_) | FlushStep::Receipt(_) => Effect::Request(peer, BrokerMessage::Flush(step)),
        FlushStep::Report(_) | FlushStep::Marker(_) => Effect::Respond(peer, BrokerMessage::Flush(step)),
    }
}

/// A flush that has begun, for [`Broker::unflushed_for`].
#[derive(Clone, Copy, Debug)]
pub struct Flush {
    number: u64,
    /// None for all nodes.
    source: Option<NodeId>,
    deadline: Instant,
}

/// The requests to one peer and its reports, or the markers and its receipts. An answer covers all flushes up to its number.
#[derive(Debug, Default)]
struct Exchange {
    /// The numbers of flushes, with `answered <= sent <= wanted`.
    wanted: u64,
    sent: u64,
    answered: u64,
    sent_at: Instant,
    /// Since when this node has been waiting for an answer.
    silent_since: Instant,
}

impl Exchange {
    /// The number to send now, if any.
    fn take_due(&mut self, now: Instant, patience: Duration) -> Option<u64> {
        if self.wanted == self.sent {
            return None;
        }
        if self.answered == self.sent {
            self.silent_since = now;
        } else if now < self.silent_since + patience || now < self.sent_at + patience / REPEATS_PER_PATIENCE {
            return None;
        }
        (self.sent, self.sent_at) = (self.wanted, now);
        Some(self.sent)
    }

    fn on_answer(&mut self, now: Instant, number: u64) {
        if self.answered < number && number <= self.sent {
            (self.answered, self.silent_since) = (number, now);
        }
    }

    fn owes(&self, number: u64) -> bool {
        self.answered < number.min(self.wanted)
    }
}

/// A peer's request that has no report yet.
#[derive(Clone, Copy, Debug)]
struct PendingReport {
    /// The number in the request.
    requested: u64,
    /// The number of the flush that it has begun on this node.
    number: u64,
}

#[derive(Debug, Default)]
pub(super) struct Flushes {
    /// The number of this node's latest flush.
    latest: u64,
    /// The peers that were sent a published message since the latest flush of this node's messages.
    unmarked: BTreeSet<NodeId>,
    markers: BTreeMap<NodeId, Exchange>,
    requests: BTreeMap<NodeId, Exchange>,
    reports: BTreeMap<NodeId, PendingReport>,
}

impl Flushes {
    /// Records that a peer is sent a published message.
    pub fn note_message(&mut self, peer: NodeId) {
        self.unmarked.insert(peer);
    }

    /// The connection that this node has dialled has ended, and with it the requests on it.
    pub fn forget_link(&mut self, peer: NodeId) {
        self.requests.remove(&peer);
    }

    /// The connection that the peer has dialled has ended, so the messages on it have arrived or never will.
    pub fn forget_listener(&mut self, peer: NodeId) {
        self.unmarked.remove(&peer);
        self.markers.remove(&peer);
        self.reports.remove(&peer);
    }

    /// Makes the latest flush cover the messages that this node has sent.
    fn mark(&mut self) {
        for peer in std::mem::take(&mut self.unmarked) {
            self.markers.entry(peer).or_default().wanted = self.latest;
        }
    }
}

impl Broker {
    /// Begins a flush of the messages that have left `source`, or any node if that is None. Returns None if there is nothing to wait for.
    pub fn flush(&mut self, now: Instant, source: Option<NodeId>, effects: &mut Vec<Effect>) -> Option<Flush> {
        if !self.peers.mesh().is_enabled || !self.has_subscribers() && self.knows_peers(now) {
            return None;
        }
        self.begin_flush(now, source, effects)
    }

    /// Begins to wait for the invalidations that other nodes have sent to this one, which their reports follow.
    pub fn flush_invalidations(&mut self, now: Instant, effects: &mut Vec<Effect>) -> Option<Flush> {
        self.peers.mesh().is_enabled.then(|| self.begin_flush(now, None, effects)).flatten()
    }

    fn begin_flush(&mut self, now: Instant, source: Option<NodeId>, effects: &mut Vec<Effect>) -> Option<Flush> {
        self.flushes.latest += 1;
        let flush = Flush { number: self.flushes.latest, source, deadline: now + self.peers.mesh().patience };
        if flush.covers(self.me) {
            self.flushes.mark();
        }
        for peer in self.peers.reachable().filter(|peer| flush.covers(*peer)) {
            self.flushes.requests.entry(peer).or_default().wanted = flush.number;
        }
        self.advance_flushes(now, effects);
        self.unflushed_for(now, flush).map(|_| flush)
    }

    /// The longest remaining wait for a flush. None if the wait is over.
    pub fn unflushed_for(&self, now: Instant, flush: Flush) -> Option<Duration> {
        let markers = self.flushes.markers.iter().filter(|_| flush.covers(self.me));
        let requests = self.flushes.requests.iter().filter(|(peer, _)| flush.covers(**peer));
        let left = self.unanswered_for(now, flush.number, markers.chain(requests))?;
        (now < flush.deadline).then(|| left.min(flush.deadline.since(now)))
    }

    /// Takes a peer's step of a flush. A request proves that the mesh has the feature level, even if this node has yet to learn that.
    pub(super) fn on_flush_step(&mut self, now: Instant, peer: NodeId, step: FlushStep, effects: &mut Vec<Effect>) {
        let flushes = &mut self.flushes;
        let answer = |exchanges: &mut BTreeMap<NodeId, Exchange>, number: u64| {
            if let Some(exchange) = exchanges.get_mut(&peer) {
                exchange.on_answer(now, number);
            }
        };
        match step {
            FlushStep::Request(requested) => {
                flushes.latest += 1;
                flushes.mark();
                flushes.reports.insert(peer, PendingReport { requested, number: flushes.latest });
            }
            FlushStep::Report(number) => answer(&mut flushes.requests, number),
            FlushStep::Marker(number) => effects.push(send(peer, FlushStep::Receipt(number))),
            FlushStep::Receipt(number) => answer(&mut flushes.markers, number),
        }
        self.advance_flushes(now, effects);
    }

    /// Sends the requests, markers and reports that are due.
    pub(super) fn advance_flushes(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let patience = self.peers.mesh().patience;
        for (peer, exchange) in &mut self.flushes.requests {
            effects.extend(exchange.take_due(now, patience).map(|number| send(*peer, FlushStep::Request(number))));
        }
        for (peer, exchange) in &mut self.flushes.markers {
            effects.extend(exchange.take_due(now, patience).map(|number| send(*peer, FlushStep::Marker(number))));
        }
        let mut reports = std::mem::take(&mut self.flushes.reports);
        reports.retain(|requester, report| {
            // The requester needs no marker, because the report itself follows its messages.
            let others = self.flushes.markers.iter().filter(|(peer, _)| *peer != requester);
            let is_due = self.unanswered_for(now, report.number, others).is_none();
            effects.extend(is_due.then(|| send(*requester, FlushStep::Report(report.requested))));
            !is_due
        });
        self.flushes.reports = reports;
    }

    fn unanswered_for<'a>(
        &self,
        now: Instant,
        number: u64,
        exchanges: impl Iterator<Item = (&'a NodeId, &'a Exchange)>,
    ) -> Option<Duration> {
        let owing = exchanges.filter(|(peer, exchange)| exchange.owes(number) && self.peers.mesh().up.contains(*peer));
        self.time_left(now, owing.map(|(_, exchange)| exchange.silent_since))
    }

    fn has_subscribers(&self) -> bool {
        MESSAGES.iter().any(|topic| !self.listeners[*topic as usize].is_empty())
    }
}

impl Flush {
    fn covers(self, node: NodeId) -> bool {
        self.source.is_none_or(|source| source == node)
    }
}

#[cfg(test)]
mod tests;
