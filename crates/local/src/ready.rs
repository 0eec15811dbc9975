//! Checks through the client ports whether the nodes of a local mesh are ready.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;

use crate::layout::NodeInfo;
use keyval_client::{Client, ClientError};
use keyval_messages::status::{Nodes, OrderDone, Status};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long one node may take to answer; it may be paused.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The interval at which a mesh that is not ready yet is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Once moves have streamed this many bytes they are paced and may take minutes, so they are not waited for.
const LONG_MOVE_BYTES: u64 = 16 << 20;

/// The reply to `MESH REBALANCE DRYRUN` when every range is where it belongs.
const BALANCED: &str = "nothing would move";

/// A progress report from [`watch`].
pub enum ReadyEvent {
    /// All nodes have reported their ids. Sent again if a node rejoins under a new id.
    Known(Vec<NodeInfo>),
    /// Every node sees all others as up and passes `keyval ctl status`, and the ranges are spread evenly.
    Ready,
    /// The mesh is not ready yet, for this reason.
    Late(String),
}

/// Polls the nodes on a new thread until the mesh is ready or the receiver is dropped.
pub fn watch(nodes: Vec<NodeInfo>, tell: UnboundedSender<ReadyEvent>) {
    thread::spawn(move || look_until_ready(nodes, &tell));
}

fn look_until_ready(mut nodes: Vec<NodeInfo>, tell: &UnboundedSender<ReadyEvent>) {
    // The nodes inherit this environment, so they have the same password.
    let password = keyval_client::password_from_environment();
    let password = password.as_deref();
    let (mut late, mut known) = (Instant::now() + REPORT_INTERVAL, Vec::new());
    loop {
        let missing = (nodes.iter().find_map(|node| other_process_at(node, password)))
            .or_else(|| missing(&mut nodes, password))
            .or_else(|| ask_each(&nodes[..1], password, pending_moves))
            .or_else(|| ask_each(&nodes, password, serious_problem));
        if known != nodes && nodes.iter().all(|node| !node.id.is_empty()) {
            known.clone_from(&nodes);
            if tell.send(ReadyEvent::Known(nodes.clone())).is_err() {
                return;
            }
        }
        let Some(missing) = missing else {
            let _ = tell.send(ReadyEvent::Ready);
            return;
        };
        if Instant::now() > late {
            late += REPORT_INTERVAL;
            if tell.send(ReadyEvent::Late(missing)).is_err() {
                return;
            }
        }
        if tell.is_closed() {
            return;
        }
        thread::sleep(POLL_INTERVAL); // polling interval
    }
}

/// Another keyval may answer at a node's port, while the node is about to exit because the port is taken.
fn other_process_at(node: &NodeInfo, password: Option<&str>) -> Option<String> {
    let server = Client::connect(&node.client, password, REPLY_TIMEOUT).ok()?.text(&["INFO", "server"]).ok()?;
    let pid: u32 = server.lines().find_map(|line| line.strip_prefix("process_id:")?.parse().ok())?;
    (pid != node.pid).then(|| format!("{}: the process {pid} has its port", node.name))
}

/// Returns the first complaint that `check` has about a node.
fn ask_each(
    nodes: &[NodeInfo],
    password: Option<&str>,
    check: fn(&mut Client) -> Result<Option<String>, ClientError>,
) -> Option<String> {
    nodes.iter().find_map(|node| {
        let checked = Client::connect(&node.client, password, REPLY_TIMEOUT).and_then(|mut client| check(&mut client));
        let complaint = checked.unwrap_or_else(|error| Some(error.to_string()))?;
        Some(format!("{}: {complaint}", node.name))
    })
}

/// Why `keyval ctl status` would fail at this node. A mesh that was stopped for a while has an overdue
/// backup, and one that has shrunk has too few drones. Both serve all the same.
fn serious_problem(client: &mut Client) -> Result<Option<String>, ClientError> {
    let status: Status = client.json(&["MESH", "STATUS"])?;
    let lasting = ["backup-overdue", "no-redundancy", "few-drones"];
    let serious =
        status.problems.into_iter().find(|problem| problem.grave && !lasting.contains(&problem.code.as_str()));
    Ok(serious.map(|problem| problem.what))
}

/// The moves that are worth waiting for. The commander is asked too, because progress is reported only with the next heartbeat.
fn pending_moves(client: &mut Client) -> Result<Option<String>, ClientError> {
    if let Some(progress) = client.json::<Status>(&["MESH", "STATUS"])?.progress {
        return Ok((progress.bytes < LONG_MOVE_BYTES).then(|| progress.describe_moved()));
    }
    let planned: OrderDone = client.json(&["MESH", "REBALANCE", "DRYRUN"])?;
    Ok(planned.lines.into_iter().next().filter(|summary| summary != BALANCED))
}

/// Returns why the nodes do not yet form one mesh that serves every range, or `None` if they do. Fills in the ids that the nodes report.
pub fn missing(nodes: &mut [NodeInfo], password: Option<&str>) -> Option<String> {
    let mut seen = Vec::new();
    let mut missing = Vec::new();
    for node in nodes.iter_mut() {
        match look(node, password) {
            Ok((status, roster)) => {
                node.id.clone_from(&status.me.id);
                seen.push((node.name.clone(), status, roster));
            }
            Err(error) => missing.push(format!("{}: {error}", node.name)),
        }
    }
    let ids: BTreeSet<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
    missing.extend(
        seen.iter().filter_map(|(name, status, roster)| Some(format!("{name}: {}", lacks(status, roster, &ids)?))),
    );
    let meshes: BTreeSet<_> = seen.iter().map(|(_, status, _)| &status.mesh).collect();
    if missing.is_empty() && meshes.len() > 1 {
        missing.push("they belong to different meshes".to_owned());
    }
    (!missing.is_empty()).then(|| missing.join("; "))
}

fn look(node: &NodeInfo, password: Option<&str>) -> Result<(Status, Nodes), ClientError> {
    let mut client = Client::connect(&node.client, password, REPLY_TIMEOUT)?;
    Ok((client.json(&["MESH", "STATUS"])?, client.json(&["MESH", "NODES"])?))
}

/// Returns why one node does not yet see a ready mesh of the nodes in `ids`.
pub fn lacks(status: &Status, roster: &Nodes, ids: &BTreeSet<&str>) -> Option<String> {
    if status.mesh.is_none() {
        return Some(format!("{}, has not joined a mesh yet", status.state));
    }
    if status.commander.is_none() {
        return Some("knows no commander".to_owned());
    }
    let up: BTreeSet<&str> =
        roster.nodes.iter().filter(|node| node.state == "up").map(|node| node.id.as_str()).collect();
    let lacking = ids.difference(&up).count();
    if lacking > 0 {
        return Some(format!("does not yet see {lacking} of the nodes as up"));
    }
    (status.ranges.unserved > 0).then(|| format!("{} ranges are not served", status.ranges.unserved))
}
