//! Brings one quota of this node back under its limit: surveys the heads, and orders evictions from them in rounds.
//!
//! - A survey counts only once every head has answered. The first to answer may have nothing but hot keys.
//! - An order counts as freed memory until it is done or a heartbeat old. So a lost message delays eviction, and no more.
//! - A round asks for the excess divided by the number of replicas, because the other replicas may be asking for the same bytes.
//! - If nothing is evicted for a while, surveys are *forced*: they pass over silent heads and ranges that cannot write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_types::{Eviction, Instant, NodeId, Timing};

use super::plan::Plan;
use super::protocol::{Head, Mail, Message, Offer, Order};
use super::random::Random;
use crate::chain::Quota;

/// A round waits this long for the previous one. After that, it goes ahead without the heads that are still busy.
const ROUND_PATIENCE: Duration = Duration::from_millis(5);
/// After this many surveys without an eviction, the next ones are spaced out.
const MAX_FRUITLESS: u32 = 4;
/// Surveys stay forced for this many times [`patience`].
const FORCED_FACTOR: u32 = 5;

/// How long eviction waits for a silent or blocked head. A failed one has usually been replaced by then.
pub(super) fn patience(timing: &Timing) -> Duration {
    2 * timing.failure_timeout
}

/// The heads of the ranges that this node serves.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Neighbours {
    pub heads: BTreeSet<NodeId>,
    /// The most serving replicas of any of these ranges.
    pub replicas: usize,
}

/// What a campaign needs for one step.
pub(super) struct Surroundings<'a> {
    pub now: Instant,
    pub timing: Timing,
    pub neighbours: &'a Neighbours,
    pub mail: &'a mut Mail,
    pub random: &'a mut Random,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Campaign {
    survey: Option<Survey>,
    /// When the latest survey began.
    surveyed: Instant,
    /// The number of surveys since the last eviction.
    fruitless: u32,
    plan: Plan,
    /// When the survey behind `plan` began.
    planned: Instant,
    orders: BTreeMap<Head, PendingOrder>,
    /// Since when the quota is over its limit without any eviction.
    stalled_since: Option<Instant>,
    forced_until: Instant,
    /// Whether a forced survey has found no key, and none was evicted since.
    is_stuck: bool,
}

#[derive(Clone, Debug)]
struct Survey {
    id: u64,
    is_forced: bool,
    /// When the heads that have not answered are asked again.
    repeat: Instant,
    offers: BTreeMap<Head, Vec<Offer>>,
    /// For each node that has answered, the number of its workers that have not.
    missing: BTreeMap<NodeId, usize>,
}

#[derive(Clone, Copy, Debug)]
struct PendingOrder {
    id: u64,
    sent: Instant,
    policy: Eviction,
    /// The part of the excess that the order stands for.
    bytes: usize,
}

impl Survey {
    fn has_all_of(&self, node: NodeId) -> bool {
        self.missing.get(&node) == Some(&0)
    }
}

impl Campaign {
    /// Whether the heads have nothing to evict, although this node's replicas suggest otherwise.
    pub fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    pub fn on_offers(&mut self, id: u64, (head, workers): (Head, usize), offers: Vec<Offer>) {
        if let Some(survey) = self.survey.as_mut().filter(|survey| survey.id == id)
            && survey.offers.insert(head, offers).is_none()
        {
            let missing = survey.missing.entry(head.0).or_insert(workers);
            *missing = missing.saturating_sub(1);
        }
    }

    pub fn on_done(&mut self, id: u64, head: Head, evicted: usize, is_exhausted: bool) {
        if evicted > 0 {
            (self.stalled_since, self.fruitless, self.is_stuck) = (None, 0, false);
        }
        let Some(order) = self.orders.get(&head).copied().filter(|order| order.id == id) else { return };
        self.orders.remove(&head);
        if is_exhausted {
            self.plan.remove(|policy, other| (policy, other) == (order.policy, head));
        }
    }

    /// Stops counting on the nodes that no longer head any range of this one.
    pub fn on_neighbours(&mut self, neighbours: &Neighbours) {
        self.plan.remove(|_, (node, _)| !neighbours.heads.contains(&node));
    }

    /// Records that nothing is to be evicted now.
    pub fn rest(&mut self) {
        (self.stalled_since, self.fruitless, self.is_stuck) = (None, 0, false);
    }

    /// Works toward freeing `excess` bytes, and `margin` more. Returns when it must be called again.
    pub fn run(&mut self, quota: Quota, (excess, margin): (usize, usize), around: &mut Surroundings<'_>) -> Instant {
        let (now, beat, patience) = (around.now, around.timing.heartbeat_interval(), patience(&around.timing));
        if now >= *self.stalled_since.get_or_insert(now) + patience {
            self.forced_until = now + patience * FORCED_FACTOR;
        }
        self.close_survey(around);
        if now >= self.planned + patience {
            self.plan = Plan::default();
        }
        self.orders.retain(|_, order| now < order.sent + beat);
        let ordered = self.orders.values().map(|order| order.bytes).fold(0, usize::saturating_add);
        let is_round_open = self.orders.values().any(|order| now < order.sent + ROUND_PATIENCE);
        if excess >= ordered && !is_round_open {
            self.order(quota, excess - ordered + margin, around);
        }
        let pause = if self.is_stuck { beat } else { ROUND_PATIENCE };
        let may_survey = self.survey.is_none() && (self.fruitless < MAX_FRUITLESS || now >= self.surveyed + pause);
        if may_survey && (self.plan.is_running_out() || now >= self.planned + beat) {
            let (id, is_forced) = (around.random.number(), now < self.forced_until);
            self.survey =
                Some(Survey { id, is_forced, repeat: now, offers: BTreeMap::new(), missing: BTreeMap::new() });
            (self.surveyed, self.fruitless) = (now, self.fruitless.saturating_add(1));
        }
        self.ask(quota, around);
        now + pause
    }

    /// Makes a plan of the survey once it is complete, or drops the survey if it is outdated.
    fn close_survey(&mut self, around: &Surroundings<'_>) {
        let (age, is_forced) = (around.now.since(self.surveyed), around.now < self.forced_until);
        self.survey.take_if(|survey| age >= patience(&around.timing) || is_forced && !survey.is_forced);
        let is_over = |survey: &mut Survey| {
            around.neighbours.heads.iter().all(|node| survey.has_all_of(*node))
                || survey.is_forced && age >= around.timing.heartbeat_interval()
        };
        let Some(mut survey) = self.survey.take_if(is_over) else { return };
        survey.offers.retain(|(node, _), _| around.neighbours.heads.contains(node));
        (self.plan, self.planned) = (Plan::new(&survey.offers), self.surveyed);
        self.is_stuck |= survey.is_forced && self.plan.is_empty() && self.stalled_for_long(around);
    }

    fn stalled_for_long(&self, around: &Surroundings<'_>) -> bool {
        self.stalled_since.is_some_and(|since| around.now >= since + patience(&around.timing))
    }

    fn ask(&mut self, quota: Quota, around: &mut Surroundings<'_>) {
        let Some(survey) = self.survey.as_mut().filter(|survey| around.now >= survey.repeat) else { return };
        survey.repeat = around.now + around.timing.heartbeat_interval();
        let message = Message::Survey { quota, id: survey.id, is_forced: survey.is_forced };
        for node in around.neighbours.heads.iter().filter(|node| !survey.has_all_of(**node)) {
            around.mail.broadcast(*node, &message);
        }
    }

    fn order(&mut self, quota: Quota, bytes: usize, around: &mut Surroundings<'_>) {
        let replicas = around.neighbours.replicas.max(1);
        let bytes = bytes.div_ceil(replicas);
        let Some(round) = self.plan.draw(bytes, |head| !self.orders.contains_key(&head), around.random) else { return };
        let (id, policy, cutoff) = (around.random.number(), round.policy, round.cutoff);
        for (head, keys) in round.shares {
            around.mail.send(head, Message::Order(Order { quota, id, policy, cutoff, keys, bytes }));
            let bytes = round.key_bytes.saturating_mul(keys * replicas);
            self.orders.insert(head, PendingOrder { id, sent: around.now, policy, bytes });
        }
    }
}
