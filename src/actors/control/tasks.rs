//! Runs a [`Task`] on several nodes and collects the outcomes. A task is sent once: a lost message is reported as a timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_machines::store;
use keyval_messages::node::ControlMessage;
use keyval_messages::ownership::{Member, OwnershipMessage};
use keyval_messages::tasks::Task;
use keyval_types::{NodeId, Version};
use tokio::sync::oneshot;

use crate::actors::archive::writer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;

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
pub fn on_task(node: &Arc<Node>, from: NodeId, id: u64, task: Task) {
    let node = node.clone();
    actix_rt::spawn(async move {
        let result = limited(&node, task, run(&node, task)).await;
        if task == Task::Save && result.is_ok() {
            record_save(&node);
        }
        let _ = node.send(from, ControlMessage::Ownership(OwnershipMessage::TaskDone { id, result }));
    });
}

pub fn on_task_done(node: &Node, id: u64, result: Result<(), String>) {
    if let Some(reply) = lock(&node.server.tasks).remove(&id) {
        let _ = reply.send(result);
    }
}

/// Sets the time that `LASTSAVE` reports.
pub fn record_save(node: &Node) {
    node.server.last_save_s.store(node.now().wall_ms / 1000, Ordering::Relaxed);
}

async fn run_on_one(node: Arc<Node>, target: NodeId, task: Task) -> Result<(), String> {
    if target == node.me.id {
        return limited(&node, task, run(&node, task)).await;
    }
    let id = node.server.last_task_id.fetch_add(1, Ordering::Relaxed);
    let result = limited(&node, task, ask(&node, target, id, task)).await;
    lock(&node.server.tasks).remove(&id);
    result
}

async fn ask(node: &Node, target: NodeId, id: u64, task: Task) -> Result<(), String> {
    const UNREACHABLE: &str = "the node is unreachable";
    let (reply, result) = oneshot::channel();
    lock(&node.server.tasks).insert(id, reply);
    node.send(target, ControlMessage::Ownership(OwnershipMessage::Task { id, task })).map_err(|_| UNREACHABLE)?;
    let has_failed =
        |node: &Node| !node.adopted().is_some_and(|it| it.dictionary.member(target).is_some_and(Member::serves));
    tokio::select! {
        biased;
        result = result => result.unwrap_or_else(|_| Err(UNREACHABLE.into())),
        () = node.wait_until(has_failed) => Err(UNREACHABLE.into()),
    }
}

async fn limited(node: &Node, task: Task, work: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let limit = if task == Task::Save { SAVE_TIMEOUT } else { node.timing().failure_timeout * 2 };
    timeout(limit, work).await.unwrap_or_else(|_| Err(format!("not finished within {limit:?}")))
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
