//! `keyval init --check`: whether the prepared hosts have become one healthy mesh.

use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, read_secret};
use keyval_control::backups::FullStatus;
use keyval_os::output::escape_controls;
use keyval_tls::{Connector, ConnectorOptions};

use super::directory::{Directory, file};
use super::host::Host;
use crate::config::ADMINISTRATOR;
use crate::ctl::readiness_obstacles;

const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Node {
    host: Host,
    address: String,
    has_backup_schedule: bool,
}

struct Login {
    tls: Connector,
    user: Option<String>,
    password: String,
}

/// Waits until every host is healthy, and returns a summary.
pub(super) fn run(directory: &Directory, wait: Duration) -> Result<String, String> {
    let mut nodes = Vec::new();
    for host in directory.hosts()? {
        let settings = directory.settings_of(&host)?;
        let address = host.with_port(settings.client.listen.port());
        nodes.push(Node { host, address, has_backup_schedule: settings.backup.plan().is_some() });
    }
    let login = login(directory)?;
    let started = Instant::now();
    loop {
        match examine(&nodes, &login) {
            Ok(summary) => return Ok(summary),
            Err(faults) if started.elapsed() >= wait => return Err(format!("the mesh is not ready: {faults}")),
            Err(_) => thread::sleep(POLL_INTERVAL), // polling interval
        }
    }
}

fn login(directory: &Directory) -> Result<Login, String> {
    let ca = directory.path(file::CA);
    let options = ConnectorOptions { ca: Some(&ca), cert: None, key: None, name: None };
    let tls = Connector::new(options).map_err(|error| error.to_string())?;
    let user = directory.has(file::ADMINISTRATOR_PASSWORD).then(|| ADMINISTRATOR.to_owned());
    let path = directory.path(if user.is_some() { file::ADMINISTRATOR_PASSWORD } else { file::PASSWORD });
    let password = read_secret(&path).map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(Login { tls, user, password })
}

/// A summary of the mesh, or the problems of its hosts.
fn examine(nodes: &[Node], login: &Login) -> Result<String, String> {
    let mut faults = Vec::new();
    let mut statuses = Vec::new();
    for node in nodes {
        let client = Client::connect_as(
            Some(&login.tls),
            &node.address,
            login.user.clone(),
            Some(&login.password),
            REPLY_TIMEOUT,
        );
        match client.and_then(|mut client| client.json::<FullStatus>(&["MESH", "STATUS"])) {
            Ok(full) => {
                faults.extend(fault_of(node, &full).map(|fault| format!("{}: {fault}", node.host)));
                statuses.push(full);
            }
            Err(error) => faults.push(format!("{}: {error}", node.host)),
        }
    }
    if !faults.is_empty() {
        return Err(faults.join("; "));
    }
    let FullStatus { status, backup, .. } = &statuses[0];
    if statuses.iter().any(|other| other.status.mesh != status.mesh) {
        return Err("the hosts belong to different meshes; compare `keyval ctl nodes` on each".into());
    }
    if status.nodes.up < nodes.len() {
        return Err(format!(
            "{} hosts are prepared, but the mesh has {} nodes that are up",
            nodes.len(),
            status.nodes.up
        ));
    }
    let mut summary = format!("The mesh is healthy. Its {} hosts accept TLS and the password.\n", nodes.len());
    if let Some(last) = backup.as_ref().and_then(|backup| backup.last.as_ref()) {
        let place = format!("{}, by {}", last.location, last.node);
        summary += &format!("The last backup is {}. It has {} keys.\n", escape_controls(&place), last.keys);
    }
    Ok(summary)
}

fn fault_of(node: &Node, FullStatus { status, backup, .. }: &FullStatus) -> Option<String> {
    let is_serious = |problem: &&keyval_messages::status::Problem| problem.grave || problem.code == "backup-failed";
    if let Some(problem) = status.problems.iter().find(is_serious) {
        return Some(format!("{}  [{}]", problem.what, problem.code));
    }
    if let Some(obstacle) = readiness_obstacles(status).into_iter().next() {
        return Some(obstacle);
    }
    let has_backup = backup.as_ref().is_some_and(|backup| backup.last.is_some());
    (node.has_backup_schedule && !has_backup).then(|| "no backup is complete yet".into())
}
