//! Feeds the learner, and orders the changes that it decides on.
//!
//! Dissolving a group cannot wait, so it has a task of its own, apart from the one that waits for size estimates.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_control::following::Follower;
use keyval_control::groups::{Candidate, GroupChange, GroupsReport, Situation, Weigher};
use keyval_control::spread::{Decision, Spreader, review_shard_size};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::ServiceResponse;
use keyval_messages::node::load::{GroupsRequest, GroupsStatus};
use keyval_types::Instant;
use tokio::sync::oneshot;

use super::{INTERVAL, following, last_report, policy, reporting, size};
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::groups::GroupsInput;
use crate::actors::state::messages::{Caller, OrderRequest};
use crate::actors::state::node::Node;

const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a report is reused while the table stays the same.
const REPORT_AGE: Duration = Duration::from_millis(250);

/// What the commander remembers of the loads during its term.
#[derive(Default)]
struct Reviewers {
    weigher: Weigher,
    follower: Follower,
    spreader: Spreader,
}

/// Handles the messages about groups and follows the table, on every node. On the commander it also reviews the learned groups,
/// the footprints, where the clients are, and whether a packed mesh should spread.
pub async fn watch(node: Arc<Node>) {
    let mut reported = (Instant::default(), 0);
    let mut reviewers = Reviewers::default();
    loop {
        let changed = node.changed();
        node.groups.inbox.take().into_iter().for_each(|input| on_input(&node, input));
        review(&node, &mut reported, &mut reviewers);
        tokio::select! {
            biased;
            () = changed => {}
            _ = timeout(INTERVAL, node.groups.inbox.arrival()) => {}
        }
    }
}

fn on_input(node: &Arc<Node>, input: GroupsInput) {
    match input {
        GroupsInput::Status(from, GroupsStatus { load, evidence }) => {
            lock(&node.groups.learner).record(node.now().instant, from, load, evidence.into());
        }
        GroupsInput::Request(caller, GroupsRequest::Report) => {
            let json = last_report(node).map(|report| serde_json::to_string(&report));
            let json = json.transpose().expect("plain data always has an encoding");
            node.respond(caller, ServiceResponse::GroupsReport(json));
        }
        GroupsInput::Request(caller, GroupsRequest::Load) => {
            actix_rt::spawn(send_load(node.clone(), caller));
        }
    }
}

async fn send_load(node: Arc<Node>, caller: Caller) {
    let Some(published) = node.published() else { return };
    let (load, _) = reporting::measure(&node, &published.dictionary, false).await;
    node.respond(caller, ServiceResponse::Load(load));
}

/// `reported` has the time and the table version of the last report.
fn review(node: &Node, reported: &mut (Instant, u64), reviewers: &mut Reviewers) {
    let Some(published) = node.published() else { return };
    let (now, dictionary, mut learner) = (node.now().instant, &*published.dictionary, lock(&node.groups.learner));
    learner.observe(now, dictionary.groups());
    if !published.commanding {
        learner.step_down();
        *reviewers = Reviewers::default();
        *lock(&node.groups.report) = None;
        return;
    }
    let mut changes = learner.review(now, Situation::new(dictionary, policy(node)));
    changes.extend(reviewers.weigher.review(now, dictionary, learner.loads()));
    changes.extend(review_shard_size(dictionary, learner.loads()));
    match reviewers.spreader.review(now, dictionary, learner.loads()) {
        Some(Decision::Spread(reason)) => changes.push(GroupChange::Spread(reason)),
        Some(Decision::SpreadUrgently(reason)) => changes.push(GroupChange::SpreadUrgently(reason)),
        Some(Decision::StayPacked(text)) => node.observe_event(Event {
            kind: EventKind::Noticed,
            term: published.term,
            version: dictionary.version,
            node: None,
            ranges: Vec::new(),
            text,
        }),
        None => {}
    }
    let moves = following::review(node, &published, learner.loads(), &mut reviewers.follower);
    for order in changes.iter().map(GroupChange::to_order).chain(moves) {
        // A change that has no effect is repeated, so the answer is not needed.
        offer(&node.actors().orders, OrderRequest { order, answer: oneshot::channel().0 });
    }
    let version = dictionary.groups().version();
    if now.since(reported.0) >= REPORT_AGE || version != reported.1 {
        *reported = (now, version);
        let report = GroupsReport::of_commander(dictionary, policy(node), &learner);
        *lock(&node.groups.report) = Some(Arc::new(report));
    }
}

/// Looks for new groups once a second, while this node is the commander.
pub async fn learn(node: Arc<Node>) {
    loop {
        node.wait_until(Node::is_commander).await;
        sleep(INTERVAL).await; // polling interval
        let Some(published) = node.published() else { continue };
        let candidates = lock(&node.groups.learner).candidates(Situation::new(&published.dictionary, policy(&node)));
        for candidate in candidates {
            examine(&node, &candidate).await;
        }
    }
}

/// Estimates a candidate's size, and orders its change. If the estimate fails, the learner offers the candidate again.
async fn examine(node: &Node, candidate: &Candidate) {
    let Some(bytes) = size::estimate(node, &candidate.families, &candidate.examples).await else { return };
    let Some(published) = node.published().filter(|published| published.commanding) else { return };
    let situation = Situation::new(&published.dictionary, policy(node));
    let change = lock(&node.groups.learner).decide(node.now().instant, situation, candidate, bytes);
    let Some(change) = change else { return };
    if let Some(refusal) = refusal_of(node, &change).await {
        lock(&node.groups.learner).refuse(node.now().instant, candidate, format!("The group was refused: {refusal}."));
    }
}

/// Orders a change and waits for its outcome. Returns the reason if it was refused.
async fn refusal_of(node: &Node, change: &GroupChange) -> Option<String> {
    let (answer, result) = oneshot::channel();
    offer(&node.actors().orders, OrderRequest { order: change.to_order(), answer });
    timeout(ORDER_TIMEOUT, result).await.ok()?.ok()?.err().map(|why| why.to_string())
}
