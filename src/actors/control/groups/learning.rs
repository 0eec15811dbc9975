//! Answers the learner's questions about keys, and orders the changes that it decides on.
//!
//! Dissolving a group cannot wait for the estimate of another, so each has a task of its own.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Doubt, GroupChange, Questions, Situation};
use tokio::sync::oneshot;

use super::{INTERVAL, exchange, policy, prepare_destination, size};
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::messages::OrderRequest;
use crate::actors::state::node::Node;

const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The most decisions that follow from one estimate.
const MAX_DECISIONS: usize = 8;

/// Looks for new groups once a second, while this node is the commander.
pub async fn learn(node: Arc<Node>) {
    loop {
        node.wait_until(Node::is_commander).await;
        sleep(INTERVAL).await; // polling interval
        let Some(published) = node.published() else { continue };
        let situation = situation(&node, &published.dictionary);
        let questions = lock(&node.groups.learner).prepare(node.now().instant, situation);
        if let Some(questions) = questions {
            answer(&node, &published.dictionary, questions).await;
        }
        for _ in 0..MAX_DECISIONS {
            if !order_next(&node).await {
                break;
            }
        }
    }
}

fn situation<'a>(node: &Node, dictionary: &'a Dictionary) -> Situation<'a> {
    let will_spread = node.health.forecast.get().is_some_and(|forecast| forecast.will_spread.is_some());
    Situation::new(dictionary, policy(node), will_spread)
}

/// If the estimate fails, the learner asks again in the next round.
async fn answer(node: &Node, dictionary: &Dictionary, Questions { patterns, examples }: Questions) {
    let Some(sizes) = size::estimate(node, &patterns, &examples).await else { return };
    let drones = dictionary.drones().filter(|drone| drone.serves()).map(|drone| drone.node.id);
    let uses = exchange::key_uses(node, drones).await;
    lock(&node.groups.learner).answer(node.now().instant, dictionary.groups(), sizes, uses);
}

/// Orders the learner's next changes. Returns whether it had any.
async fn order_next(node: &Arc<Node>) -> bool {
    let Some(published) = node.published().filter(|published| published.commanding) else { return false };
    let situation = situation(node, &published.dictionary);
    let changes = lock(&node.groups.learner).decide(node.now().instant, situation);
    let has_changes = !changes.is_empty();
    for change in changes {
        prepare_destination(node, &change).await;
        if let Some(refusal) = refusal_of(node, &change).await {
            lock(&node.groups.learner).refuse(node.now().instant, change, format!("The group was refused: {refusal}."));
            break;
        }
    }
    has_changes
}

/// Orders a change and waits for its outcome. Returns the reason if it was refused.
async fn refusal_of(node: &Node, change: &GroupChange) -> Option<String> {
    let (answer, result) = oneshot::channel();
    offer(&node.actors().orders, OrderRequest { order: change.to_order(), answer });
    timeout(ORDER_TIMEOUT, result).await.ok()?.ok()?.err().map(|why| why.to_string())
}

/// Reviews the learned groups four times a second, while this node is the commander.
pub async fn review(node: Arc<Node>) {
    loop {
        node.wait_until(Node::is_commander).await;
        sleep(INTERVAL / 4).await; // polling interval
        let Some(published) = node.published() else { continue };
        let situation = situation(&node, &published.dictionary);
        let doubts = lock(&node.groups.learner).review(node.now().instant, situation);
        for doubt in doubts {
            examine(&node, &published.dictionary, doubt).await;
        }
    }
}

/// If the measurement fails or the order is lost, the learner doubts the group again.
async fn examine(node: &Node, dictionary: &Dictionary, doubt: Doubt) {
    let exists = usize::from(doubt.range.0) < dictionary.chains.len();
    let head = exists.then(|| dictionary.head_of(doubt.range)).flatten().map(|head| head.node.id);
    let uses = exchange::key_uses(node, head.into_iter()).await;
    let Some(sizes) = size::measure(node, dictionary, doubt.keys_to_measure(&uses)).await else { return };
    let change = lock(&node.groups.learner).conclude(doubt, &uses, sizes);
    if let Some(change) = change {
        offer(&node.actors().orders, OrderRequest { order: change.to_order(), answer: oneshot::channel().0 });
    }
}
