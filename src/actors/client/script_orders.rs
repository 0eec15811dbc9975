//! Asks the commander to commit changes to the stored scripts and functions, and waits until this node has applied them.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use bytes::Bytes;
use keyval_control::ownership::OrderError;
use keyval_dictionary::scripts::is_loaded;
use keyval_engine::commands::scripting::Sha;
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;
use keyval_messages::response::code_of;
use keyval_messages::scripts::{RestorePolicy, ScriptChange, Scripts};
use keyval_messages::tasks::Task;
use tokio::sync::oneshot;

use crate::actors::control::tasks;
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::cluster_changes::Change;
use crate::actors::state::messages::OrderRequest;
use crate::actors::state::node::Node;

/// How long a script change waits for the commander. Longer than the ownership state machine's own timeout for the request.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a command waits for this node to learn the commander's latest scripts. After that it uses the local copy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after committing scripts cached by `EVAL`; `CACHE_PAUSE_PER_BYTE` is added for each byte. A client that sends a new
/// script with every call thereby causes at most 100 commits and 500 KB of Raft log a second.
const CACHE_PAUSE: Duration = Duration::from_millis(10);
const CACHE_PAUSE_PER_BYTE: Duration = Duration::from_micros(2);

/// The pause before retrying a failed commit of scripts cached by `EVAL`.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Commits a client's change. On the cluster port, it also succeeds if another primary has just made it.
pub(super) async fn commit_for(node: Arc<Node>, endpoint: Endpoint, change: ScriptChange) -> Result<(), Reply> {
    let result = commit(&node, change.clone()).await;
    // Each library that the command names, with the digest that it then has.
    let outcome: Vec<(&String, Option<&String>)> = match &change {
        ScriptChange::AddLibraries { policy: RestorePolicy::Flush, .. } => {
            return result.inspect(|()| node.cluster_changes.confirm_all_libraries());
        }
        ScriptChange::AddLibraries { libraries, .. } => libraries.iter().map(|it| (&it.name, Some(&it.sha))).collect(),
        ScriptChange::DeleteLibrary(name) => vec![(name, None)],
        ScriptChange::Load { .. } | ScriptChange::Cache { .. } | ScriptChange::FlushScripts => return result,
    };
    if let Err(error) = &result {
        if endpoint != Endpoint::Cluster || code_of(error) != Some("ERR") {
            return result;
        }
        catch_up(&node).await;
    }
    let Some(observed) = node.observed() else { return result };
    let libraries = &observed.dictionary.scripts.libraries;
    if outcome.iter().any(|(name, sha)| libraries.get(*name).map(|library| &library.sha) != *sha) {
        return result;
    }
    let confirmed =
        outcome.iter().filter(|(name, _)| node.cluster_changes.confirm(&Change::Library(String::clone(name))));
    if confirmed.count() == outcome.len() { Ok(()) } else { result }
}

/// Commits a change. Returns the error reply if it is refused or its outcome is unknown.
async fn commit(node: &Arc<Node>, change: ScriptChange) -> Result<(), Reply> {
    let is_flush = change == ScriptChange::FlushScripts;
    let result = timeout(COMMIT_TIMEOUT, order_unless_loaded(node, change)).await;
    result.unwrap_or_else(|_| Err(uncertain("the commander did not reply in time")))?;
    if is_flush && let Some(version) = node.observed().map(|observed| observed.dictionary.version) {
        // A node that has not learned of the flush would answer a later `SCRIPT LOAD` by itself, and then lose that script.
        let _ = tasks::run_on(node, node.serving_peers(), Task::Adopt(version)).await;
    }
    Ok(())
}

/// When many clients load the same new script at once, only the first few need the commander.
async fn order_unless_loaded(node: &Node, change: ScriptChange) -> Result<(), Reply> {
    let ScriptChange::Load { sha, .. } = &change else { return order(node, Some(change)).await };
    let is_stored = || node.observed().is_some_and(|it| it.dictionary.scripts.scripts.get(sha).is_some_and(is_loaded));
    let was_stored = is_stored();
    let _permit = node.scripts.loads.acquire().await;
    // The change of a script that was already stored renews it.
    if !was_stored && is_stored() { Ok(()) } else { order(node, Some(change)).await }
}

/// Waits until this node knows every change that the commander has received so far, if there is a commander.
pub(super) async fn catch_up(node: &Node) {
    if node.adopted().is_some_and(|adopted| adopted.commander.is_some()) {
        let _ = timeout(CATCH_UP_TIMEOUT, order(node, None)).await;
    }
}

/// Caches a script sent with `EVAL`, so that `EVALSHA` finds it, and commits it to the dictionary in the background.
pub(super) fn cache(node: &Node, sha: Sha, source: Bytes, committed: &Scripts) {
    lock(&node.scripts.uncommitted).insert(sha, source, committed);
    node.scripts.has_uncommitted.notify_one();
}

/// Starts the task that commits the node's uncommitted scripts for as long as the node runs.
pub fn start_committing(node: &Arc<Node>) {
    let (thread, node) = (&node.actors().threads[0], node.clone());
    thread.spawn(async move {
        actix_rt::spawn(commit_cache(node));
    });
}

async fn commit_cache(node: Arc<Node>) {
    loop {
        let batch = lock(&node.scripts.uncommitted).to_change();
        let Some((change, bytes)) = batch else {
            node.scripts.has_uncommitted.notified().await;
            continue;
        };
        let pause = match commit(&node, change.clone()).await {
            Ok(()) => {
                lock(&node.scripts.uncommitted).remove(&change);
                CACHE_PAUSE
            }
            Err(_) => RETRY_PAUSE,
        };
        sleep(pause + CACHE_PAUSE_PER_BYTE * bytes as u32).await; // deliberate delay: the rate limit
    }
}

async fn order(node: &Node, change: Option<ScriptChange>) -> Result<(), Reply> {
    let revision = send_order(node, Order::Scripts(change)).await?;
    node.wait_until(|node| node.observed().is_some_and(|it| it.dictionary.scripts.revision >= revision)).await;
    Ok(())
}

/// Asks the commander for a change, and returns the revision or dictionary version that it replies with.
pub(super) async fn send_order(node: &Node, order: impl Into<MeshOrder>) -> Result<u64, Reply> {
    let (_permit, (answer, result)) = (node.scripts.orders.acquire().await, oneshot::channel());
    if !offer(&node.actors().orders, OrderRequest { order: order.into(), answer }) {
        return Err(Reply::error("TRYAGAIN this node is overloaded"));
    }
    let lines = result.await.map_err(|_| uncertain("this node is shutting down"))?.map_err(|error| match error {
        OrderError::Refused(why) => Reply::error(why),
        OrderError::Unanswered(why) => uncertain(&why),
    })?;
    Ok(lines.first().and_then(|line| line.parse().ok()).unwrap_or_default())
}

pub(super) fn uncertain(why: &str) -> Reply {
    Reply::error(format!("UNCERTAIN {why}"))
}
