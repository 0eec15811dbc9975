//! Grants leases: immediately as a chain member, and after a quorum round as the commander.
//!
//! A member's grant is a promise not to take over as head. Promises are stored by grantee and passed on with every adoption, so that a
//! new head waits them out (G13).
//!
//! The commander's grant asserts that no other commander exists. It answers only requests that arrived before the confirming round
//! began. Otherwise a deposed commander could keep renewing leases forever.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Effect;
use super::facts::Life;
use super::holding::member_lease;
use crate::dictionary::Dictionary;
use keyval_messages::heartbeat::AskId;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, Timing};

/// The most confirmation rounds in flight at once.
const ROUNDS: usize = 4;

/// A request for a lease, with the incarnation that sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub incarnation: Incarnation,
    pub ask: AskId,
}

/// The promises that this node has made, and the lease requests that wait for a quorum round.
#[derive(Debug, Default)]
pub(super) struct Giving {
    /// For each head, until when this node has promised not to take over the ranges that they share.
    promises: BTreeMap<NodeId, Instant>,
    /// Each node's newest request that arrived after the last round began.
    waiting: BTreeMap<NodeId, Asked>,
    /// The rounds in flight, by number, each with the requests that arrived before it began.
    rounds: BTreeMap<u64, Round>,
    number: u64,
    last_round: Option<Instant>,
    /// Whether a waiting request is urgent, so that the next round must not wait for the next heartbeat interval.
    hurried: bool,
    /// The incarnations granted a lease in this term. A node's first request is urgent, because its ranges are unavailable until the grant.
    granted: BTreeSet<Life>,
}

#[derive(Debug)]
struct Round {
    begun: Instant,
    asked: BTreeMap<NodeId, Asked>,
}

impl Giving {
    /// Promises `head` not to take over before `until`.
    pub fn promise(&mut self, head: NodeId, until: Instant) {
        let promised = self.promises.entry(head).or_insert(until);
        *promised = until.max(*promised);
    }

    /// The unexpired promises. They bind this node whatever the dictionary says by now.
    pub fn promises(&mut self, now: Instant) -> BTreeMap<NodeId, Instant> {
        self.promises.retain(|_, until| now < *until);
        self.promises.clone()
    }

    /// Drops all commander state. Called when this node becomes commander or steps down.
    pub fn forget_reign(&mut self) {
        self.waiting.clear();
        self.rounds.clear();
        self.granted.clear();
        self.hurried = false;
    }

    /// Queues a request to the commander for the next round.
    pub fn on_ask(&mut self, from: NodeId, asked: Asked) {
        self.hurried |= !self.granted.contains(&(from, asked.incarnation));
        self.waiting.insert(from, asked);
    }

    /// Queues a request as urgent, because the sender's chains have changed. The request may have been granted before.
    pub fn hurry(&mut self, from: NodeId, asked: Asked) {
        self.hurried = true;
        self.waiting.insert(from, asked);
    }

    /// Starts a quorum round for all waiting requests.
    pub fn confirm(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.waiting.is_empty() || self.rounds.len() >= ROUNDS {
            return;
        }
        self.number += 1;
        self.last_round = Some(now);
        self.hurried = false;
        self.rounds.insert(self.number, Round { begun: now, asked: std::mem::take(&mut self.waiting) });
        effects.push(Effect::Confirm { ask: self.number });
    }

    /// Ends a confirmed round, and returns the requests that may now be granted.
    pub fn on_confirmed(&mut self, number: u64) -> BTreeMap<NodeId, Asked> {
        let asked = self.rounds.remove(&number).map(|round| round.asked).unwrap_or_default();
        self.granted.extend(asked.iter().map(|(node, asked)| (*node, asked.incarnation)));
        asked
    }

    /// Ends an unconfirmed round. Its requests wait for the next one, unless newer requests have replaced them.
    pub fn on_again(&mut self, number: u64) {
        for (node, asked) in self.rounds.remove(&number).map(|round| round.asked).unwrap_or_default() {
            self.waiting.entry(node).or_insert(asked);
        }
    }

    /// Abandons rounds that have timed out, and starts an urgent round if one is due.
    pub fn on_timer(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let lost = |round: &Round| round.begun + patience(timing) <= now;
        let lost: Vec<u64> = self.rounds.iter().filter(|(_, round)| lost(round)).map(|(number, _)| *number).collect();
        lost.into_iter().for_each(|number| self.on_again(number));
        if self.hurry_at(timing).is_some_and(|at| at <= now) {
            self.confirm(now, effects);
        }
    }

    /// When `on_timer` next has work to do.
    pub fn deadline(&self, timing: &Timing) -> Option<Instant> {
        let lost = self.rounds.values().map(|round| round.begun + patience(timing)).min();
        lost.into_iter().chain(self.hurry_at(timing)).min()
    }

    fn hurry_at(&self, timing: &Timing) -> Option<Instant> {
        let wanted = self.hurried && !self.waiting.is_empty() && self.rounds.len() < ROUNDS;
        wanted.then(|| self.last_round.map_or(Instant(0), |last| last + pace(timing)))
    }
}

/// How long a grant at this dictionary's version binds its grantor.
///
/// Builds below feature level 8 hold a lease for a full T. They cannot use a grant from level 8 on, because they never apply its version.
pub(super) fn promise_length(dictionary: &Dictionary) -> Duration {
    let timing = &dictionary.settings.timing;
    let may_have_older_holders = dictionary.feature_level() < FeatureLevel::BATCHED_FORWARDING;
    timing.giver(if may_have_older_holders { timing.lease() } else { member_lease(timing) })
}

/// The least time between urgent rounds: T/160. It is short because ranges with a single replica are unavailable meanwhile.
fn pace(timing: &Timing) -> Duration {
    timing.beat() / 32
}

/// A round that takes longer than this (T) is considered lost.
fn patience(timing: &Timing) -> Duration {
    timing.failure_timeout
}
