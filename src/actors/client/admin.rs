//! Runs the `MESH` commands. Most are answered from local state. Those that change the mesh wait for the commander, and a watch
//! waits for the next event.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use bytes::Bytes;
use keyval_commands::mesh::{self, Action};
use keyval_control::compatibility::Compatibility;
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_messages::status::ArchiveCheck;
use keyval_types::RangeId;
use tokio::sync::oneshot;

use crate::actors::archive::reader;
use crate::actors::client::{group_orders, setting_orders};
use crate::actors::control::{groups, reports};
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::backups;
use crate::actors::state::messages::{OrderRequest, VerifyRequest};
use crate::actors::state::node::Node;
use crate::actors::state::security;

const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The reply to a `MESH` command.
pub enum Answer {
    Now(Reply),
    Later(Pin<Box<dyn Future<Output = Reply>>>),
}

pub fn mesh(node: &Arc<Node>, arguments: &[Bytes]) -> Answer {
    if mesh::lists_groups(arguments) {
        let node = node.clone();
        return Answer::Later(Box::pin(async move { mesh::groups_reply(groups::report(&node).await) }));
    }
    if mesh::lists_memory(arguments) {
        let node = node.clone();
        return Answer::Later(Box::pin(async move { mesh::memory_reply(groups::memory_report(&node).await) }));
    }
    let answer = match with_view(node, |view| mesh::dispatch(view, arguments)) {
        Action::Answer(answer) => answer,
        Action::ChangeGroups(change) => return Answer::Later(Box::pin(send_order(node.clone(), change.to_order()))),
    };
    match answer {
        mesh::Answer::Reply(reply) => Answer::Now(reply),
        mesh::Answer::Order(order) => Answer::Later(Box::pin(send_order(node.clone(), order.into()))),
        mesh::Answer::Verify(range) => Answer::Later(Box::pin(verify(node.clone(), range))),
        mesh::Answer::Check => Answer::Later(Box::pin(check(node.clone()))),
        mesh::Answer::Collect(request) => Answer::Later(Box::pin(reports::collect(node.clone(), request))),
        mesh::Answer::Watch { after } => Answer::Later(Box::pin(watch(node.clone(), after))),
    }
}

/// Calls `read` with this node's view of the mesh.
pub fn with_view<T>(node: &Node, read: impl FnOnce(&mesh::View<'_>) -> T) -> T {
    let published = node.observed();
    let chronicle = lock(&node.events);
    let asking: &[String] = if node.mesh().is_none() { &node.settings.mesh.join } else { &[] };
    let mut node_problems = security::problems(node);
    if let Some(own) = node.mesh() {
        node_problems.extend(node.health.other_meshes.problems(own));
    }
    node_problems.extend(backups::unscheduled(node));
    let settings = node.effective_settings();
    let memory_warning = settings.memory_warning().filter(|_| settings.compatibility >= Compatibility::V0_3);
    node_problems.extend(memory_warning.map(|warning| keyval_messages::status::Problem {
        code: "memory-overcommitted".into(),
        grave: false,
        what: warning.what,
        doing: warning.advice,
    }));
    read(&mesh::View {
        now: node.now(),
        me: &node.me,
        published: published.as_deref(),
        leases: Some(&node.health.leases.get()),
        ailing: &node.health.problems.get(),
        progress: node.health.progress.get(),
        full: &node.health.full.get(),
        evicts: node.evicts(),
        asking,
        idle_meshes: &node.health.idle_meshes.get(),
        security_problems: &node_problems,
        tls: node.tls.as_deref().map(security::tls_status).as_ref(),
        skewed_clocks: &node.health.clocks.get().skewed,
        chronicle: &chronicle,
    })
}

async fn send_order(node: Arc<Node>, order: MeshOrder) -> Reply {
    let change = group_orders::change_of(&node, &order);
    let checked = match &change {
        Some(change) => group_orders::check(&node, change).await,
        None => setting_orders::check(&node, &order).await,
    };
    if let Err(why) = checked {
        return mesh::order_reply(Err(why));
    }
    let (answer, result) = oneshot::channel();
    if !offer(&node.actors().orders, OrderRequest { order: order.clone(), answer }) {
        return mesh::order_reply(Err("this node is overloaded; try again".into()));
    }
    match timeout(ORDER_TIMEOUT, result).await {
        Ok(Ok(result)) => mesh::order_reply(match (result, &change) {
            (Ok(lines), Some(change)) => Ok(group_orders::finish(&node, change, lines).await),
            (Ok(lines), None) => {
                setting_orders::finish(&node, &order).await;
                Ok(lines)
            }
            (Err(why), _) => Err(why.to_string()),
        }),
        Ok(Err(_)) => mesh::order_reply(Err("this node cannot send the order to a commander".into())),
        Err(_) => Reply::error(format!(
            "UNCERTAIN the commander did not reply within {ORDER_TIMEOUT:?}; check before retrying"
        )),
    }
}

/// Verifies the replicas of one range, or of all. Needs no timeout, because the ownership state machine has its own.
async fn verify(node: Arc<Node>, range: Option<RangeId>) -> Reply {
    let (answer, result) = oneshot::channel();
    let ranges = range.map(|range| range.0..range.0 + 1);
    if !offer(&node.actors().verifications, VerifyRequest { ranges, answer }) {
        return mesh::verify_reply(Err("this node is overloaded; try again".into()));
    }
    mesh::verify_reply(result.await.unwrap_or_else(|_| Err("this node is shutting down".into())))
}

/// Checks this node's archive for damage. Has no timeout, because the whole archive must be read.
async fn check(node: Arc<Node>) -> Reply {
    match reader::check(&node) {
        Some(checked) => mesh::check_reply(checked.await.unwrap_or_else(|_| Err("this node is shutting down".into()))),
        None => mesh::check_reply(Ok(ArchiveCheck::default())),
    }
}

async fn watch(node: Arc<Node>, after: u64) -> Reply {
    let news = async {
        loop {
            // Register for the notification before checking for events, so that none is missed in between.
            let recorded = node.event_recorded.notified();
            if with_view(&node, |view| mesh::has_new_events(view, after)) {
                return;
            }
            recorded.await;
        }
    };
    let _ = timeout(mesh::WATCH_TIMEOUT, news).await;
    with_view(&node, |view| mesh::watch_reply(view, after))
}
