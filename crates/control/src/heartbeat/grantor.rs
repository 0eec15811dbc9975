//! Grants leases: at once as a member of a chain, and as the commander only after a quorum has confirmed its leadership (a
//! *round*).
//!
//! A member's grant is a promise not to take over as head. Promises are stored by grantee and passed on with every adoption, so that a
//! new head waits them out (guard G13 in docs/internals/protocol.md).
//!
//! A grant by the commander asserts that no other commander exists. It answers only requests that arrived before the confirming
//! round began. Otherwise a deposed commander could keep renewing leases forever.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Effect;
use super::lease_holder::member_lease;
use super::topology::NodeIncarnation;
use keyval_dictionary::Dictionary;
use keyval_messages::heartbeat::LeaseRequestId;
use keyval_types::{Incarnation, Instant, NodeId, Timing};

/// The most leadership confirmations (Raft ReadIndex rounds) that the commander has in flight at once.
const MAX_ROUNDS: usize = 4;

/// A request for a lease, with the incarnation that sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseRequest {
    pub incarnation: Incarnation,
    pub id: LeaseRequestId,
}

/// The granting side of leases: until when this node must not replace each head that it gave a lease, and, on the commander, the
/// lease requests that wait for a quorum to confirm its leadership.
#[derive(Debug, Default)]
pub(super) struct Grantor {
    /// For each head, until when this node has promised not to take over the ranges that they share.
    promises: BTreeMap<NodeId, Instant>,
    /// Each node's newest lease request that arrived after the last leadership confirmation (ReadIndex round) began.
    waiting: BTreeMap<NodeId, LeaseRequest>,
    /// The leadership confirmations in flight, by number, each with the lease requests that arrived before it began.
    rounds: BTreeMap<u64, Round>,
    last_round_number: u64,
    last_round: Option<Instant>,
    /// Whether a waiting lease request is urgent, so that leadership must be confirmed before the next heartbeat interval.
    is_urgent: bool,
    /// The incarnations granted a lease in this term. A node's first request is urgent, because its ranges are unavailable until
    /// the grant.
    granted: BTreeSet<NodeIncarnation>,
}

#[derive(Debug)]
struct Round {
    started: Instant,
    requests: BTreeMap<NodeId, LeaseRequest>,
}

impl Grantor {
    /// Records that this node has granted `head` a lease, and so must not replace it as head before `until`.
    pub fn promise(&mut self, head: NodeId, until: Instant) {
        let promised = self.promises.entry(head).or_insert(until);
        *promised = until.max(*promised);
    }

    /// For each head with an unexpired lease from this node, until when this node must not replace it, even if the chain has
    /// changed since.
    pub fn promises(&mut self, now: Instant) -> BTreeMap<NodeId, Instant> {
        self.promises.retain(|_, until| now < *until);
        self.promises.clone()
    }

    /// Drops all commander state. Called when this node becomes commander or steps down.
    pub fn reset_commander_state(&mut self) {
        self.waiting.clear();
        self.rounds.clear();
        self.granted.clear();
        self.is_urgent = false;
    }

    /// On the commander: queues a lease request until a quorum next confirms this node's leadership.
    pub fn on_request(&mut self, from: NodeId, request: LeaseRequest) {
        self.is_urgent |= !self.granted.contains(&(from, request.incarnation));
        self.waiting.insert(from, request);
    }

    /// Queues a lease request as urgent, because the sender's chains have changed and need a new lease. The request may have been
    /// granted before.
    pub fn on_urgent_request(&mut self, from: NodeId, request: LeaseRequest) {
        self.is_urgent = true;
        self.waiting.insert(from, request);
    }

    /// Asks a quorum to confirm this node's leadership, once for all waiting lease requests.
    pub fn start_round(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.waiting.is_empty() || self.rounds.len() >= MAX_ROUNDS {
            return;
        }
        self.last_round_number += 1;
        self.last_round = Some(now);
        self.is_urgent = false;
        self.rounds.insert(self.last_round_number, Round { started: now, requests: std::mem::take(&mut self.waiting) });
        effects.push(Effect::Confirm { ask: self.last_round_number });
    }

    /// Handles a successful leadership confirmation, and returns the lease requests that may now be granted.
    pub fn on_confirmed(&mut self, number: u64) -> BTreeMap<NodeId, LeaseRequest> {
        let requests = self.rounds.remove(&number).map(|round| round.requests).unwrap_or_default();
        self.granted.extend(requests.iter().map(|(node, request)| (*node, request.incarnation)));
        requests
    }

    /// Handles a failed leadership confirmation. Its lease requests wait for the next one, unless newer requests have replaced
    /// them.
    pub fn on_unconfirmed(&mut self, number: u64) {
        for (node, request) in self.rounds.remove(&number).map(|round| round.requests).unwrap_or_default() {
            self.waiting.entry(node).or_insert(request);
        }
    }

    /// Abandons leadership confirmations that have timed out, and starts a new one if an urgent lease request is due.
    pub fn on_timer(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let lost = |round: &Round| round.started + round_timeout(timing) <= now;
        let lost: Vec<u64> = self.rounds.iter().filter(|(_, round)| lost(round)).map(|(number, _)| *number).collect();
        lost.into_iter().for_each(|number| self.on_unconfirmed(number));
        if self.urgent_round_at(timing).is_some_and(|at| at <= now) {
            self.start_round(now, effects);
        }
    }

    /// When `on_timer` next has work to do.
    pub fn deadline(&self, timing: &Timing) -> Option<Instant> {
        let lost = self.rounds.values().map(|round| round.started + round_timeout(timing)).min();
        lost.into_iter().chain(self.urgent_round_at(timing)).min()
    }

    fn urgent_round_at(&self, timing: &Timing) -> Option<Instant> {
        let wanted = self.is_urgent && !self.waiting.is_empty() && self.rounds.len() < MAX_ROUNDS;
        wanted.then(|| self.last_round.map_or(Instant(0), |last| last + urgent_round_interval(timing)))
    }
}

/// How long a replica that grants a lease at this dictionary's version must refrain from replacing the lease's holder as head.
pub(super) fn promise_length(dictionary: &Dictionary) -> Duration {
    let timing = &dictionary.settings.timing;
    timing.for_grantor(member_lease(timing))
}

/// The least time between leadership confirmations for urgent lease requests: 1/160 of the failure timeout. It is short because
/// ranges with a single replica are unavailable until the grant.
fn urgent_round_interval(timing: &Timing) -> Duration {
    timing.heartbeat_interval() / 32
}

/// A leadership confirmation that takes longer than this, one failure timeout, is considered lost.
fn round_timeout(timing: &Timing) -> Duration {
    timing.failure_timeout
}
