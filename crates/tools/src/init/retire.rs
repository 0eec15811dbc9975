//! `keyval init --retire`: takes a host out of the running mesh without giving up any data or copy.

use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, ClientError};
use keyval_dispatch::mesh::{drain_warning, drop_warning};
use keyval_messages::status::Nodes;
use keyval_os::output::{complain, escape_controls};

use super::directory::Directory;
use super::host::Host;
use super::login::Login;
use crate::mesh_settings;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// For how long the mesh may refuse or not answer, as it does while it elects a commander or a new host joins.
const PATIENCE: Duration = Duration::from_secs(60);

const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Returns once the roster has no node of this host. A drain may take any time.
pub(super) fn run(directory: &Directory, host: &Host) -> Result<String, String> {
    if !directory.former_hosts().contains(host) {
        return Err(format!("{host} is no former host of {directory}; begin with --remove or --replace"));
    }
    let login = Login::read(directory)?;
    let addresses = directory.hosts()?.iter().map(|it| directory.address_of(it)).collect::<Result<Vec<_>, _>>()?;
    let mut progressed = Instant::now();
    let mut reported = Instant::now();
    for address in addresses.iter().cycle() {
        match login.connect(address).and_then(|mut client| advance(&mut client, host)) {
            Ok(None) => break,
            Ok(Some(ranges)) => {
                progressed = Instant::now();
                if reported.elapsed() >= REPORT_INTERVAL {
                    reported = progressed;
                    complain(format_args!("{host} is draining, and still holds {ranges} ranges"));
                }
            }
            Err(error) if progressed.elapsed() >= PATIENCE => {
                return Err(format!("{host} is still in the mesh: {}", escape_controls(&error.to_string())));
            }
            Err(_) => {}
        }
        thread::sleep(POLL_INTERVAL); // polling interval
    }
    Ok(format!("{host} has left the mesh.\n"))
}

/// Orders what is due. Returns how many ranges the host still holds, or None once it has left.
fn advance(client: &mut Client, host: &Host) -> Result<Option<usize>, ClientError> {
    let Nodes { nodes, .. } = client.json(&["MESH", "NODES"])?;
    if !nodes.iter().any(|node| node.me && node.state == "up") {
        return Err(ClientError::Refused("the asked node is not in a mesh".into()));
    }
    let Some(node) = nodes.iter().find(|node| host.has_address(&node.client)) else { return Ok(None) };
    let (order, warning) = match node.state.as_str() {
        "draining" => return Ok(Some(node.holds)),
        "suspect" => ("DROP", drop_warning(node, &nodes, &client.json(&["MESH", "MAP"])?)),
        _ => ("DRAIN", drain_warning(node, &nodes, mesh_settings::replication_factor(client))),
    };
    if let Some(warning) = warning {
        return Err(ClientError::Refused(warning.replace('\n', " ")));
    }
    client.call(&["MESH", order, &node.id])?;
    Ok(Some(node.holds))
}
