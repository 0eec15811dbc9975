//! Collects a report from every node, for `MESH TOP`, `MESH SLOWLOG` and `MESH HOTKEYS`. A request is sent once.

use std::sync::Arc;
use std::time::Duration;

use crate::actors::runtime::sync::lock;
use keyval_dispatch::mesh::{self, MAX_REPORT_ENTRIES};
use keyval_messages::activity::KeyReport;
use keyval_messages::client::Reply;
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::ServiceResponse;
use keyval_messages::node::traces::{GetSlowest, TracedCommand};
use keyval_messages::status::NodeName;
use keyval_types::NodeId;

use crate::actors::state::activity;
use crate::actors::state::messages::ReportWanted;
use crate::actors::state::node::Node;
use crate::actors::store::key_scan;

/// How long to wait for another node's report, in case that node is frozen or unreachable.
pub(super) const TIMEOUT: Duration = Duration::from_millis(900);

/// The most bytes of command arguments in one slow log report. The report shares a connection with heartbeats, and must not delay them.
const MAX_SLOW_LOG_BYTES: usize = 256 << 10;

/// Requests a report from all nodes on the roster at once, and combines them into one reply. Without a roster, only this node reports.
pub async fn collect(node: Arc<Node>, request: ReportRequest) -> Reply {
    // An entry can only be folded if the one that it has waited for is known, however far down that is.
    let asked = match request {
        ReportRequest::SlowCommands { .. } => ReportRequest::SlowCommands { count: MAX_REPORT_ENTRIES },
        other => other,
    };
    let results = ask_all(&node, |target| report_of(node.clone(), target, asked)).await;
    mesh::reports_reply(request, results)
}

/// Like [`collect`], for the slowest commands of the last day.
pub async fn collect_slowest(node: Arc<Node>, count: u16) -> Reply {
    let results = ask_all(&node, |target| slowest_of(node.clone(), target, MAX_REPORT_ENTRIES)).await;
    mesh::reports_reply(ReportRequest::SlowCommands { count }, results)
}

/// Runs `ask` for all nodes on the roster at once, or for this node alone if there is none.
pub(super) async fn ask_all<T: 'static, F>(node: &Node, ask: impl Fn(NodeId) -> F) -> Vec<(NodeName, Result<T, String>)>
where
    F: Future<Output = Result<T, String>> + 'static,
{
    let members = match node.published() {
        Some(published) => published.dictionary.roster.values().map(|member| member.node.clone()).collect(),
        None => vec![node.me.clone()],
    };
    let asked: Vec<_> = members.iter().map(|member| actix_rt::spawn(ask(member.id))).collect();
    let mut results = Vec::new();
    for (member, result) in members.into_iter().zip(asked) {
        let result = result.await.unwrap_or_else(|_| Err("the asked node is shutting down".into()));
        results.push((NodeName { id: member.id.to_string(), name: member.name }, result));
    }
    results
}

async fn slowest_of(node: Arc<Node>, target: NodeId, count: u16) -> Result<String, String> {
    if target == node.me.id || node.published().is_none() {
        return Ok(own_slowest(&node, count));
    }
    node.call(target, GetSlowest { count }, TIMEOUT).await.map_err(|error| error.to_string())
}

/// This node's slowest commands of the last day, in JSON.
pub fn own_slowest(node: &Node, count: u16) -> String {
    let count = usize::from(count.min(MAX_REPORT_ENTRIES));
    let mut entries: Vec<_> = lock(&node.activity.traces.slowest).entries().iter().take(count).cloned().collect();
    entries.iter_mut().for_each(|entry| node.activity.logs.add_waiters(entry));
    serde_json::to_string(&within_limit(entries)).expect("plain data always has an encoding")
}

/// Sends this node's report (activity, slow log or keys) to the node that asked for it.
pub async fn send_report(node: Arc<Node>, ReportWanted { caller, request }: ReportWanted) {
    let json = own_report(&node, request).await;
    node.respond(caller, ServiceResponse::Report(json));
}

async fn report_of(node: Arc<Node>, target: NodeId, request: ReportRequest) -> Result<String, String> {
    if target == node.me.id {
        return Ok(own_report(&node, request).await);
    }
    node.call(target, request, TIMEOUT).await.map_err(|error| error.to_string())
}

async fn own_report(node: &Arc<Node>, request: ReportRequest) -> String {
    let limited = |count: u16| usize::from(count.min(MAX_REPORT_ENTRIES));
    let json = match request {
        ReportRequest::Activity => serde_json::to_string(&activity::activity(node)),
        ReportRequest::SlowCommands { count } => {
            serde_json::to_string(&within_limit(activity::slow_commands(node, limited(count))))
        }
        ReportRequest::Keys { count, rescan } => {
            let (findings, scanning) = key_scan::findings(node, rescan).await;
            let large = findings.large.iter().take(limited(count)).cloned().collect();
            serde_json::to_string(&KeyReport { hot: activity::hot_keys(node, limited(count)), large, scanning })
        }
    };
    json.expect("plain data always has an encoding")
}

/// Drops the last commands that exceed [`MAX_SLOW_LOG_BYTES`].
fn within_limit(mut commands: Vec<TracedCommand>) -> Vec<TracedCommand> {
    let mut bytes = 0;
    commands.retain(|TracedCommand { command, .. }| {
        bytes += command.arguments.iter().map(String::len).sum::<usize>() + command.client_name.len();
        bytes <= MAX_SLOW_LOG_BYTES
    });
    commands
}
