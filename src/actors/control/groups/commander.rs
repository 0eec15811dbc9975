//! Feeds the learner, and orders the changes that follow from the nodes' loads alone.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_control::following::Follower;
use keyval_control::ownership;
use keyval_control::weigher::Weigher;
use keyval_dictionary::groups::{GroupChange, GroupsReport};
use keyval_messages::node::ServiceResponse;
use keyval_messages::node::load::{GroupsRequest, GroupsStatus};
use keyval_types::Instant;
use tokio::sync::oneshot;

use super::{INTERVAL, following, last_report, reporting};
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::groups::GroupsInput;
use crate::actors::state::messages::{Caller, OrderRequest};
use crate::actors::state::node::Node;

/// How long a report is reused while the table stays the same.
const REPORT_AGE: Duration = Duration::from_millis(250);

/// What the commander remembers of the loads during its term.
#[derive(Default)]
struct Reviewers {
    weigher: Weigher,
    follower: Follower,
}

/// Handles the messages about groups and follows the table, on every node. On the commander it also
/// reviews the footprints and where the clients are.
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
            offer(&node.actors().ownership, ownership::Input::Load(from, Box::new(load.clone())));
            lock(&node.groups.learner).record(node.now().instant, from, load, evidence);
        }
        GroupsInput::Request(caller, GroupsRequest::Report) => {
            let json = last_report(node).map(|report| serde_json::to_string(&report));
            let json = json.transpose().expect("plain data always has an encoding");
            node.respond(caller, ServiceResponse::GroupsReport(json));
        }
        GroupsInput::Request(caller, GroupsRequest::Load) => {
            actix_rt::spawn(send_load(node.clone(), caller));
        }
        GroupsInput::KeyUsesWanted(caller) => {
            let now = node.now().instant;
            let mut uses = Vec::new();
            for worker in &node.activity.workers {
                // A copy, so that the worker does not wait for the merge.
                let keys = lock(&worker.recent_keys).clone();
                keys.merge_into(now, &mut uses);
            }
            node.respond(caller, ServiceResponse::KeyUses(uses));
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
    let footprints = reviewers.weigher.review(now, dictionary, learner.loads(), &learner.backlogs());
    let moves = following::review(node, &published, learner.loads(), &mut reviewers.follower);
    for order in footprints.iter().map(GroupChange::to_order).chain(moves) {
        // A change that has no effect is repeated, so the answer is not needed.
        offer(&node.actors().orders, OrderRequest { order, answer: oneshot::channel().0 });
    }
    let version = dictionary.groups().version();
    if now.since(reported.0) >= REPORT_AGE || version != reported.1 {
        *reported = (now, version);
        let report = GroupsReport::of_commander(dictionary, node.settings.groups.auto, &learner);
        *lock(&node.groups.report) = Some(Arc::new(report));
    }
}
