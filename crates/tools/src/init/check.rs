//! `keyval init --check`: whether the prepared hosts have become one healthy mesh.

use std::thread;
use std::time::{Duration, Instant};

use keyval_client::ClientError;
use keyval_control::backups::FullStatus;
use keyval_messages::status::Nodes;
use keyval_os::output::escape_controls;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::directory::{Directory, file};
use super::host::Host;
use super::login::Login;
use crate::ctl::readiness_obstacles;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Node {
    host: Host,
    address: String,
    has_backup_schedule: bool,
    /// The one in the host's folder.
    certificate: CertificateDer<'static>,
    /// Whether the default user is meant to log in.
    accepts_password: bool,
}

impl Node {
    fn of(directory: &Directory, host: Host) -> Result<Self, String> {
        let path = directory.path(host.file(file::CERTIFICATE));
        let certificate =
            CertificateDer::from_pem_file(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let users = directory.read(host.file(file::USERS)).unwrap_or_default();
        let is_disabled = |line: &str| line.starts_with("user default ") && line.split(' ').any(|rule| rule == "off");
        Ok(Self {
            address: directory.address_of(&host)?,
            has_backup_schedule: directory.settings_of(&host)?.backup.plan().is_some(),
            certificate,
            accepts_password: !users.lines().any(is_disabled),
            host,
        })
    }

    /// The node's status and roster, if it is as its folder says.
    fn examine(&self, login: &Login) -> Result<(FullStatus, Nodes), String> {
        let text = |error: ClientError| error.to_string();
        let mut client = login.connect(&self.address).map_err(text)?;
        let full: FullStatus = client.json(&["MESH", "STATUS"]).map_err(text)?;
        if let Some(fault) = fault_of(self, &full) {
            return Err(fault);
        }
        if self.accepts_password {
            login
                .connect_with_password(&self.address)
                .map_err(|error| format!("the file {}: {error}", file::PASSWORD))?;
        }
        let presented = login.certificate_at(&self.address).map_err(|error| error.to_string())?;
        if presented.as_ref() != Some(&self.certificate) {
            return Err(
                "it presents another certificate than its folder has; --commands shows how to install that".into()
            );
        }
        Ok((full, client.json(&["MESH", "NODES"]).map_err(text)?))
    }
}

/// Waits until every host is healthy, and returns a summary.
pub(super) fn run(directory: &Directory, wait: Duration) -> Result<String, String> {
    let nodes = directory.hosts()?.into_iter().map(|host| Node::of(directory, host)).collect::<Result<Vec<_>, _>>()?;
    let former_hosts = directory.former_hosts();
    let login = Login::read(directory)?;
    let started = Instant::now();
    loop {
        match examine(&nodes, &former_hosts, &login) {
            Ok(summary) => return Ok(summary),
            Err(faults) if started.elapsed() >= wait => return Err(format!("the mesh is not ready: {faults}")),
            Err(_) => thread::sleep(POLL_INTERVAL), // polling interval
        }
    }
}

/// A summary of the mesh, or the problems of its hosts.
fn examine(nodes: &[Node], former_hosts: &[Host], login: &Login) -> Result<String, String> {
    let mut faults = Vec::new();
    let mut statuses = Vec::new();
    let mut roster = Vec::new();
    for node in nodes {
        match node.examine(login) {
            Ok((full, listed)) => {
                statuses.push(full);
                roster = listed.nodes;
            }
            Err(fault) => faults.push(format!("{}: {fault}", node.host)),
        }
    }
    for host in former_hosts.iter().filter(|host| roster.iter().any(|node| host.has_address(&node.client))) {
        faults.push(format!("{host} is still in the mesh; `--retire {host}` takes it out"));
    }
    if !faults.is_empty() {
        return Err(faults.join("; "));
    }
    let FullStatus { status, backup, shards, .. } = &statuses[0];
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
    let login = if nodes[0].accepts_password { "the password" } else { "its users; the default user is off" };
    let mut summary = format!("The mesh is healthy. Its {} hosts accept TLS and {login}.\n", nodes.len());
    if let Some(last) = backup.as_ref().and_then(|backup| backup.last.as_ref()) {
        let place = format!("{}, by {}", last.location, last.node);
        summary += &format!("The last backup is {}. It has {} keys.\n", escape_controls(&place), last.keys);
    }
    let idle = roster.iter().filter(|node| node.role == "drone" && node.holds == 0);
    let idle: Vec<&str> = idle.map(|node| node.name.as_str()).collect();
    if !idle.is_empty() && shards.as_ref().is_some_and(|shards| shards.spread.to_string() == "never") {
        summary += &format!(
            "Without data, because placement.spread is never: {}. Such a host takes over when another fails. To use its memory, \
             run `keyval ctl config set placement.spread auto`. To give it a copy, raise replication.factor.\n",
            escape_controls(&idle.join(", "))
        );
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
