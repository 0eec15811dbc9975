//! Runs the `MESH` commands. Most are answered from local state. Those that change the mesh wait for the commander, and a watch
//! waits for the next event.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use bytes::Bytes;
use keyval_acl::User;
use keyval_dispatch::acl::Clearance;
use keyval_dispatch::mesh::{self, Action};
use keyval_dispatch::{Flags, resolve};
use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{Follower, FollowerProgress, Report};
use keyval_messages::status::ArchiveCheck;
use keyval_types::RangeId;
use tokio::sync::oneshot;

use crate::actors::archive::reader;
use crate::actors::client::{group_orders, setting_orders, shard_log};
use crate::actors::control::{groups, reports, usage};
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::backups;
use crate::actors::state::data_size;
use crate::actors::state::messages::{OrderRequest, VerifyRequest};
use crate::actors::state::node::Node;
use crate::actors::state::security;
use crate::actors::store::flushed;

const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The reply to a `MESH` command.
pub enum Answer {
    Now(Reply),
    Later(Pin<Box<dyn Future<Output = Reply>>>),
}

/// Runs a command that `user` is allowed.
pub fn mesh(node: &Arc<Node>, user: &User, arguments: &[Bytes]) -> Answer {
    let rest = || arguments[2..].to_vec();
    match &arguments.get(1).map(|name| name.to_ascii_uppercase()).unwrap_or_default()[..] {
        b"LOG" => Answer::Later(Box::pin(shard_log::run(node.clone(), rest()))),
        b"FLUSHED" => Answer::Later(Box::pin(flushed::run(node.clone(), rest()))),
        b"MIRROR" => match mirror_report(node, &arguments[2..]) {
            Some(report) => Answer::Later(Box::pin(send_order(node.clone(), MeshOrder::Report(Box::new(report))))),
            None => Answer::Now(errors::syntax()),
        },
        b"WEBHOOK" => match &arguments[2..] {
            [action] if action.eq_ignore_ascii_case(b"test") => {
                let node = node.clone();
                Answer::Later(Box::pin(async move { mesh::order_reply(test_webhook(&node).await) }))
            }
            _ => Answer::Now(errors::syntax()),
        },
        b"SLOWLOG" if arguments[arguments.len() - 1].eq_ignore_ascii_case(b"slowest") => {
            match with_view(node, |view| mesh::answer(view, &arguments[..arguments.len() - 1])) {
                mesh::Answer::Collect(ReportRequest::SlowCommands { count }) => {
                    Answer::Later(Box::pin(reports::collect_slowest(node.clone(), count)))
                }
                _ => Answer::Now(errors::syntax()),
            }
        }
        b"PREFIXES" => match mesh::count_and_rescan(&arguments[2..]) {
            Ok((count, rescan)) => Answer::Later(Box::pin(usage::prefixes(node.clone(), user.clone(), count, rescan))),
            Err(error) => Answer::Now(error),
        },
        b"LOAD" => match mesh::report_count(&arguments[2..]) {
            Ok(count) => Answer::Later(Box::pin(usage::load(node.clone(), count))),
            Err(error) => Answer::Now(error),
        },
        // An administrator's command shows what it exists for, to whoever may run it.
        _ if resolve(arguments).is_ok_and(|spec| spec.flags.has(Flags::ADMIN)) => {
            answer(node, Clearance::Admin, arguments)
        }
        _ => answer(node, Clearance::of(user), arguments),
    }
}

/// Whether this is `MESH MIRROR WRITE`, which concerns only the session.
pub fn asks_to_write(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, name, action] if name.eq_ignore_ascii_case(b"mirror") && action.eq_ignore_ascii_case(b"write"))
}

/// Parses the arguments of `MESH MIRROR REPORT` or `FORGET`. A mirror reports its lag, because its clock may differ from the nodes'.
fn mirror_report(node: &Node, arguments: &[Bytes]) -> Option<Report> {
    let text = |argument: &[u8]| String::from_utf8(argument.to_vec()).ok();
    let (name, progress) = match arguments {
        [action, name] if action.eq_ignore_ascii_case(b"forget") => (name, None),
        [action, name, lag] if action.eq_ignore_ascii_case(b"report") => {
            let reported_ms = node.now().wall_ms;
            let lag_ms = if lag.eq_ignore_ascii_case(b"none") { reported_ms } else { text(lag)?.parse().ok()? };
            (name, Some(FollowerProgress { as_of_ms: reported_ms.saturating_sub(lag_ms), reported_ms, failure: None }))
        }
        _ => return None,
    };
    Some(Report::Progress(Follower::Mirror(text(name)?), progress))
}

fn answer(node: &Arc<Node>, clearance: Clearance, arguments: &[Bytes]) -> Answer {
    if mesh::lists_groups(arguments) {
        let node = node.clone();
        return Answer::Later(Box::pin(async move { mesh::groups_reply(groups::report(&node).await) }));
    }
    if mesh::lists_memory(arguments) {
        let node = node.clone();
        return Answer::Later(Box::pin(async move { mesh::memory_reply(groups::memory_report(&node).await) }));
    }
    let answer = match with_view(node, |view| view.read_with(clearance, |view| mesh::dispatch(view, arguments))) {
        Action::Answer(answer) => answer,
        Action::ChangeGroups(change) => return Answer::Later(Box::pin(send_order(node.clone(), change.to_order()))),
    };
    match answer {
        mesh::Answer::Reply(reply) => Answer::Now(reply),
        mesh::Answer::Order(order) => Answer::Later(Box::pin(send_order(node.clone(), order.into()))),
        mesh::Answer::Verify(range) => Answer::Later(Box::pin(verify(node.clone(), range))),
        mesh::Answer::Check => Answer::Later(Box::pin(check(node.clone()))),
        mesh::Answer::Collect(request) => Answer::Later(Box::pin(reports::collect(node.clone(), request))),
        mesh::Answer::Watch { after } => Answer::Later(Box::pin(watch(node.clone(), clearance, after))),
    }
}

fn resident_memory_problem(node: &Node) -> Option<keyval_messages::status::Problem> {
    let verdict = node.resident.verdict();
    let limit = node.settings.container_share().filter(|_| verdict.is_tight)?;
    let [resident, limit, fragmented] = [verdict.resident, limit, verdict.usage.fragmented].map(|bytes| bytes >> 20);
    Some(keyval_messages::status::Problem {
        code: "memory-overcommitted".into(),
        grave: false,
        what: format!(
            "{} takes {resident} MiB of the {limit} MiB of its container or host, of which {fragmented} MiB are fragmented",
            node.me.name
        ),
        doing: "It frees what it can, and evicts keys or refuses writes rather than grow. Give it more memory, or add a drone."
            .into(),
    })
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
    node_problems.extend(backups::log_gap(node));
    node_problems.extend(backups::unreadable(node));
    node_problems.extend(published.as_ref().and_then(|it| node.health.indexing_problem(&it.dictionary)));
    let settings = node.effective_settings();
    node_problems.extend(settings.memory_warning().map(|warning| keyval_messages::status::Problem {
        code: "memory-overcommitted".into(),
        grave: false,
        what: warning.what,
        doing: warning.advice,
    }));
    node_problems.extend(resident_memory_problem(node));
    let size = data_size::of(node);
    read(&mesh::View {
        now: node.now(),
        me: &node.me,
        published: published.as_deref(),
        leases: Some(&node.health.leases.get()),
        ailing: &node.health.problems.get(),
        progress: node.health.progress.get(),
        forecast: node.health.forecast.get().as_deref(),
        full: &node.health.full.get(),
        evicts: node.evicts(),
        asking,
        idle_meshes: &node.health.idle_meshes.get(),
        security_problems: &node_problems,
        data_size: Some(&size),
        notices: &data_size::notices(node, &size),
        tls: node.tls.as_deref().map(security::tls_status).as_ref(),
        skewed_clocks: &node.health.clocks.get().skewed,
        chronicle: &chronicle,
        clearance: Clearance::Admin,
    })
}

/// Sends an order to the commander, and returns the reply for its result.
pub async fn send_order(node: Arc<Node>, order: MeshOrder) -> Reply {
    let change = group_orders::change_of(&node, &order);
    let checked = match &change {
        Some(change) => group_orders::check(&node, change).await,
        None => setting_orders::check(&node, &order).await,
    };
    if let Err(why) = checked {
        return mesh::order_reply(Err(why));
    }
    if let Some(change) = &change {
        groups::prepare_destination(&node, change).await;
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

/// Sends a test post. Needs no timeout, because each post has its own.
async fn test_webhook(node: &Node) -> Result<Vec<String>, String> {
    let name = &node.me.name;
    if !node.settings.alerts.webhook.is_set() {
        return Err(format!("alerts.webhook is not set on {name}"));
    }
    let not_ready = || format!("{name} belongs to no mesh yet, or is shutting down");
    let (answer, result) = oneshot::channel();
    let tests = node.webhook_tests.get().ok_or_else(not_ready)?;
    tests.try_send(answer).map_err(|_| "too many tests are waiting; try again")?;
    match result.await.map_err(|_| not_ready())? {
        Ok(()) => Ok(vec![format!("alerts.webhook has accepted a test post from {name}")]),
        Err(why) => Err(format!("{name} cannot post to alerts.webhook: {why}")),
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

async fn watch(node: Arc<Node>, clearance: Clearance, after: u64) -> Reply {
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
    with_view(&node, |view| view.read_with(clearance, |view| mesh::watch_reply(view, after)))
}
