//! Runs a [`Task`] on several nodes and collects the outcomes. A task is sent once: a lost message is reported as a timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_messages::node::ServiceResponse;
use keyval_messages::ownership::Member;
use keyval_messages::tasks::Task;
use keyval_store::store;
use keyval_types::{NodeId, Version};

use crate::actors::archive::writer;
use crate::actors::state::messages::TaskWanted;
use crate::actors::state::node::{CallError, Node};

const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a task on all these nodes at once. Returns the first failure, after all have finished.
pub async fn run_on(node: &Arc<Node>, targets: Vec<NodeId>, task: Task) -> Result<(), String> {
    let start = |target| (target, actix_rt::spawn(run_on_one(node.clone(), target, task)));
    let mut outcome = Ok(());
    for (target, running) in targets.into_iter().map(start).collect::<Vec<_>>() {
        let result = running.await.unwrap_or_else(|_| Err("the node is shutting down".into()));
        outcome = outcome.and(result.map_err(|why| format!("{}: {why}", node.name_of(target))));
    }
    outcome
}

/// Runs a task for another node, and sends it the outcome.
pub async fn run_for_peer(node: Arc<Node>, TaskWanted { caller, task }: TaskWanted) {
    let result = run_here(&node, task).await;
    if task == Task::Save && result.is_ok() {
        record_save(&node);
    }
    node.respond(caller, ServiceResponse::TaskDone(result));
}

/// Sets the time that `LASTSAVE` reports.
pub fn record_save(node: &Node) {
    node.server.last_save_s.store(node.now().wall_ms / 1000, Ordering::Relaxed);
}

async fn run_on_one(node: Arc<Node>, target: NodeId, task: Task) -> Result<(), String> {
    if target == node.me.id {
        return run_here(&node, task).await;
    }
    let limit = time_limit(&node, task);
    let has_failed =
        |node: &Node| !node.adopted().is_some_and(|it| it.dictionary.member(target).is_some_and(Member::serves));
    let response = tokio::select! {
        biased;
        response = node.call(target, task, limit) => response,
        () = node.wait_until(has_failed) => Err(CallError::Unreachable),
    };
    match response {
        Ok(result) => result,
        Err(CallError::TimedOut) => Err(not_finished(limit)),
        Err(error) => Err(error.to_string()),
    }
}

async fn run_here(node: &Node, task: Task) -> Result<(), String> {
    let limit = time_limit(node, task);
    timeout(limit, run(node, task)).await.unwrap_or_else(|_| Err(not_finished(limit)))
}

fn time_limit(node: &Node, task: Task) -> Duration {
    if task == Task::Save { SAVE_TIMEOUT } else { node.timing().failure_timeout * 2 }
}

fn not_finished(limit: Duration) -> String {
    format!("not finished within {limit:?}")
}

async fn run(node: &Node, task: Task) -> Result<(), String> {
    match task {
        Task::Adopt(version) => adopt(node, version).await,
        Task::Save => writer::save(node).await?,
        Task::Compact => writer::start_compaction(node)?,
    }
    Ok(())
}

/// Waits until every store uses this version of the dictionary, or a later one.
pub async fn adopt(node: &Node, version: Version) {
    node.wait_until(|node| node.observed().is_some_and(|it| it.dictionary.version >= version)).await;
    // The new dictionary is already in each store's mailbox, so a store has applied it once it has handled this later message.
    for store in &node.actors().stores {
        let _ = store.send(store::Input::Timer).await;
    }
}
