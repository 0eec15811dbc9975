//! Performs the [`ServerAction`] of a command such as `CONFIG`, `SAVE` or `SHUTDOWN`.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_dispatch::server::ServerAction;
use keyval_messages::client::Reply;
use keyval_messages::config::ConfigChange;
use keyval_messages::node::clients::ControlClients;
use keyval_messages::node::figures::GetFigures;
use keyval_messages::ownership::Order;
use keyval_messages::tasks::Task;
use keyval_types::{NodeId, Version};

use super::mesh_clients;
use super::script_orders::{send_order, uncertain};
use crate::actors::control::tasks;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::node::Node;
use crate::actors::state::{info, mesh_figures};

/// How long `CONFIG SET` waits for the commander. Longer than the ownership state machine's own timeout for the request.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Background work, such as a `SAVE`, that must finish before the command replies.
pub type Pending = Pin<Box<dyn Future<Output = Result<(), Reply>>>>;

/// Starts an action for a client of an endpoint.
pub fn start(node: &Arc<Node>, endpoint: Endpoint, action: ServerAction) -> Option<Pending> {
    let node = node.clone();
    match action {
        ServerAction::Configure(changes) => return Some(Box::pin(configure(node, changes))),
        ServerAction::FailOver(primary, changes) => {
            return Some(Box::pin(async move {
                configure(node.clone(), changes).await?;
                // The failover has happened, also if the old primary does not answer.
                let _ = mesh_clients::control(node, vec![primary], ControlClients::Disconnect).await;
                Ok(())
            }));
        }
        ServerAction::Pause(control) => {
            // Like a node of a Redis Cluster, a cluster port pauses only its own node.
            let peers = if endpoint == Endpoint::Client { node.serving_peers() } else { Vec::new() };
            let nodes = peers.into_iter().chain([node.me.id]).collect();
            return Some(Box::pin(mesh_clients::control(node, nodes, control)));
        }
        ServerAction::ResetStats => {
            info::reset_stats(&node);
            if node.reports_on_mesh(endpoint) {
                return Some(Box::pin(async move {
                    mesh_figures::survey(&node, GetFigures { resets: true, with_commands: false }).await;
                    Ok(())
                }));
            }
        }
        ServerAction::ResetCommandLog(kind) => node.activity.logs.reset_command_log(kind),
        ServerAction::ResetLatency(events) => node.activity.logs.reset_latency(&events),
        ServerAction::Save(targets) => {
            let refusal = |why| Reply::error(format!("ERR SAVE failed on {why}"));
            return Some(Box::pin(async move { save(&node, targets).await.map_err(refusal) }));
        }
        ServerAction::SaveInBackground(targets) => {
            if !node.server.is_saving.swap(true, Ordering::SeqCst) {
                actix_rt::spawn(save_in_background(node, targets));
            }
        }
        ServerAction::Compact(targets) => compact(node, targets),
        ServerAction::PurgeMemory => node.resident.request_purge(),
        ServerAction::ShutDown => {
            node.server.shutdown_requested.notify_one();
            // `SHUTDOWN` never replies. The connection closes when the process exits.
            return Some(Box::pin(std::future::pending()));
        }
    }
    None
}

async fn configure(node: Arc<Node>, changes: Vec<ConfigChange>) -> Result<(), Reply> {
    let committed = async {
        let version = Version(send_order(&node, Order::Config(changes)).await?);
        tasks::adopt(&node, version).await;
        Ok(version)
    };
    let version = timeout(COMMIT_TIMEOUT, committed).await;
    let version = version.unwrap_or_else(|_| Err(uncertain("the commander did not reply in time")))?;
    // Wait until the other nodes have applied the change, because the client's next command may run on any of them. A node that
    // does not answer in time applies it when it catches up.
    let _ = tasks::run_on(&node, node.serving_peers(), Task::Adopt(version)).await;
    Ok(())
}

async fn save(node: &Arc<Node>, targets: Vec<NodeId>) -> Result<(), String> {
    tasks::run_on(node, targets, Task::Save).await?;
    tasks::record_save(node);
    node.server.has_background_save_failed.store(false, Ordering::SeqCst);
    Ok(())
}

async fn save_in_background(node: Arc<Node>, targets: Vec<NodeId>) {
    if let Err(why) = save(&node, targets).await {
        tracing::warn!("BGSAVE failed on {why}");
        node.server.has_background_save_failed.store(true, Ordering::SeqCst);
    }
    node.server.is_saving.store(false, Ordering::SeqCst);
}

fn compact(node: Arc<Node>, targets: Vec<NodeId>) {
    if node.server.is_requesting_compaction.swap(true, Ordering::SeqCst) {
        return;
    }
    actix_rt::spawn(async move {
        if let Err(why) = tasks::run_on(&node, targets, Task::Compact).await {
            tracing::warn!("BGREWRITEAOF failed on {why}");
        }
        node.server.is_requesting_compaction.store(false, Ordering::SeqCst);
    });
}
