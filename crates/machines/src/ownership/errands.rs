//! Forwards the orders submitted at this node to the current commander, and returns its answers.
//!
//! An order is resent until it is answered or times out, so it survives a change of commander. Most orders are idempotent. For the
//! others, the commander remembers recent order ids and ignores duplicates. A step-down order completes as soon as another node
//! is the commander, so that the successor is not asked to step down too.

use std::time::Duration;

use keyval_messages::ownership::{Order, OwnershipMessage};
use keyval_types::{Instant, NodeId, Term};

use super::Effect;

/// How long an order is retried.
const PATIENCE: Duration = Duration::from_secs(5);

/// The most orders that may be pending at this node.
const MOST: usize = 64;

/// Orders that have not been answered.
#[derive(Debug, Default)]
pub(super) struct Errands {
    list: Vec<Errand>,
}

#[derive(Debug)]
struct Errand {
    /// The id under which the operator expects the answer.
    id: u64,
    /// The id used between nodes.
    number: u64,
    order: Order,
    since: Instant,
    /// The commander, term and time of the last send.
    sent: Option<(NodeId, Term, Instant)>,
    /// When `Errands::run` last checked this order.
    ran: Option<Instant>,
}

/// An order that this node must execute itself, because it is the commander.
pub(super) struct Own {
    pub number: u64,
    pub order: Order,
}

impl Errands {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// When the pending orders must next be checked: at once for a new one, otherwise `pause` after the last check.
    pub fn next(&self, pause: Duration) -> Instant {
        let last = |errand: &Errand| errand.ran.map_or(errand.since, |ran| ran + pause);
        self.list.iter().map(last).min().unwrap_or_default()
    }

    /// Queues an order that was submitted at this node.
    pub fn begin(&mut self, now: Instant, id: u64, number: u64, order: Order, effects: &mut Vec<Effect>) {
        if self.list.len() >= MOST {
            let result = Err(format!("{MOST} requests are already in progress; try again"));
            return effects.push(Effect::Ordered { id, result });
        }
        self.list.push(Errand { id, number, order, since: now, sent: None, ran: None });
    }

    /// Completes an order with the commander's answer.
    pub fn finish(&mut self, number: u64, result: Result<Vec<String>, String>, effects: &mut Vec<Effect>) {
        if let Some(place) = self.list.iter().position(|errand| errand.number == number) {
            effects.push(Effect::Ordered { id: self.list.remove(place).id, result });
        }
    }

    /// Sends the orders that are due and fails those that have timed out. Returns the orders that this node must execute itself.
    pub fn run(
        &mut self,
        now: Instant,
        me: NodeId,
        ruler: Option<(NodeId, Term)>,
        pause: Duration,
        effects: &mut Vec<Effect>,
    ) -> Vec<Own> {
        self.end_passed(ruler, effects);
        self.end_late(now, effects);
        self.list.iter_mut().for_each(|errand| errand.ran = Some(now));
        let mut own = Vec::new();
        let Some((commander, term)) = ruler else { return own };
        for errand in &mut self.list {
            let due = errand.sent.is_none_or(|(to, of, at)| (to, of) != (commander, term) || now.since(at) >= pause);
            if !due {
                continue;
            }
            errand.sent = Some((commander, term, now));
            let (number, order) = (errand.number, errand.order.clone());
            if commander == me {
                own.push(Own { number, order });
            } else {
                effects.push(Effect::Send { to: commander, message: OwnershipMessage::Order { id: number, order } });
            }
        }
        own
    }

    /// Completes the step-down orders whose recipient is no longer the commander.
    fn end_passed(&mut self, ruler: Option<(NodeId, Term)>, effects: &mut Vec<Effect>) {
        let Some((commander, term)) = ruler else { return };
        let passed = |errand: &Errand| {
            let before = errand.sent.is_some_and(|(to, of, _)| of < term && to != commander);
            matches!(errand.order, Order::StepDown { .. }) && before
        };
        for errand in self.list.extract_if(.., |errand| passed(errand)) {
            let line = format!("node {commander} is now the commander, in term {term}");
            effects.push(Effect::Ordered { id: errand.id, result: Ok(vec![line]) });
        }
    }

    fn end_late(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for errand in self.list.extract_if(.., |errand| now.since(errand.since) >= PATIENCE) {
            let reason = match errand.sent {
                None => format!("this node has known no commander for {PATIENCE:?}; nothing was done"),
                Some((to, ..)) => format!(
                    "commander {to} has not answered for {PATIENCE:?}; the request may still be executed, and it is safe to repeat"
                ),
            };
            effects.push(Effect::Ordered { id: errand.id, result: Err(reason) });
        }
    }
}
