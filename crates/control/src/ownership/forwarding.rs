//! Forwards the administrative requests (*orders*) submitted at this node to the current commander, and returns its answers.
//!
//! An order is resent until it is answered or times out, so it survives a change of commander. Most orders are idempotent. For the
//! others, the commander remembers recent order ids and ignores duplicates. A step-down order completes as soon as another node
//! is the commander, so that the successor is not asked to step down too.

use std::time::Duration;

use keyval_messages::node::{CommanderMessage, MeshOrder};
use keyval_messages::ownership::Order;
use keyval_types::{Instant, NodeId, Term};

use super::{Effect, OrderError};

/// How long an operator's request is resent to the commander before it fails.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);

/// The most operator requests that may wait at this node for the commander's answer.
const MAX_PENDING: usize = 64;

/// The operator requests that were submitted at this node and that the commander has not answered yet.
#[derive(Debug, Default)]
pub(super) struct OrderForwarder {
    orders: Vec<PendingOrder>,
}

#[derive(Debug)]
struct PendingOrder {
    /// The id under which the operator expects the answer.
    id: u64,
    /// The id under which the request is sent to the commander.
    number: u64,
    order: MeshOrder,
    since: Instant,
    /// To which commander, in which term and when the request was last sent.
    sent: Option<(NodeId, Term, Instant)>,
    /// When `OrderForwarder::run` last checked whether this request must be resent.
    checked_at: Option<Instant>,
}

/// An operator's request that this node must execute itself, because it is the commander.
pub(super) struct LocalOrder {
    pub number: u64,
    pub order: MeshOrder,
}

impl OrderForwarder {
    pub fn is_empty(&self) -> bool {
        self.orders.is_empty()
    }

    /// When the pending requests must next be checked for resending: at once for a new one, otherwise `pause` after the last check.
    pub fn next(&self, pause: Duration) -> Instant {
        let last = |pending: &PendingOrder| pending.checked_at.map_or(pending.since, |checked_at| checked_at + pause);
        self.orders.iter().map(last).min().unwrap_or_default()
    }

    /// Queues an operator's request for forwarding to the commander, or refuses it if too many are pending.
    pub fn begin(&mut self, now: Instant, id: u64, number: u64, order: MeshOrder, effects: &mut Vec<Effect>) {
        if self.orders.len() >= MAX_PENDING {
            let result =
                Err(OrderError::Unanswered(format!("{MAX_PENDING} requests are already in progress; try again")));
            return effects.push(Effect::Ordered { id, result });
        }
        self.orders.push(PendingOrder { id, number, order, since: now, sent: None, checked_at: None });
    }

    /// Completes an operator's request with the commander's answer.
    pub fn finish(&mut self, number: u64, result: Result<Vec<String>, String>, effects: &mut Vec<Effect>) {
        if let Some(index) = self.orders.iter().position(|pending| pending.number == number) {
            let result = result.map_err(OrderError::Refused);
            effects.push(Effect::Ordered { id: self.orders.remove(index).id, result });
        }
    }

    /// Sends the operator requests that are due and fails those that have timed out. Returns those that this node, as commander,
    /// must execute itself.
    pub fn run(
        &mut self,
        now: Instant,
        me: NodeId,
        leadership: Option<(NodeId, Term)>,
        pause: Duration,
        effects: &mut Vec<Effect>,
    ) -> Vec<LocalOrder> {
        self.complete_step_downs(leadership, effects);
        self.fail_timed_out(now, effects);
        self.orders.iter_mut().for_each(|pending| pending.checked_at = Some(now));
        let mut own = Vec::new();
        let Some((commander, term)) = leadership else { return own };
        for pending in &mut self.orders {
            let due = pending
                .sent
                .is_none_or(|(to, sent_term, at)| (to, sent_term) != (commander, term) || now.since(at) >= pause);
            if !due {
                continue;
            }
            pending.sent = Some((commander, term, now));
            let (number, order) = (pending.number, pending.order.clone());
            if commander == me {
                own.push(LocalOrder { number, order });
            } else {
                let message = CommanderMessage::Order { id: number, order };
                effects.push(Effect::SendToCommander { to: commander, message });
            }
        }
        own
    }

    /// Reports success for each step-down request whose recipient is no longer the commander.
    fn complete_step_downs(&mut self, leadership: Option<(NodeId, Term)>, effects: &mut Vec<Effect>) {
        let Some((commander, term)) = leadership else { return };
        let passed = |pending: &PendingOrder| {
            let before = pending.sent.is_some_and(|(to, sent_term, _)| sent_term < term && to != commander);
            matches!(pending.order, MeshOrder::Admin(Order::StepDown { .. })) && before
        };
        for pending in self.orders.extract_if(.., |pending| passed(pending)) {
            let line = format!("node {commander} is now the commander, in term {term}");
            effects.push(Effect::Ordered { id: pending.id, result: Ok(vec![line]) });
        }
    }

    fn fail_timed_out(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for pending in self.orders.extract_if(.., |pending| now.since(pending.since) >= ORDER_TIMEOUT) {
            let reason = match pending.sent {
                None => format!("this node has known no commander for {ORDER_TIMEOUT:?}; nothing was done"),
                Some((to, ..)) => format!(
                    "commander {to} has not answered for {ORDER_TIMEOUT:?}; the request may still be executed, and it is safe to repeat"
                ),
            };
            effects.push(Effect::Ordered { id: pending.id, result: Err(OrderError::Unanswered(reason)) });
        }
    }
}
