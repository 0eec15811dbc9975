//! Assigns ports and directories to the nodes of a local mesh, and reads and writes `nodes.json`.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use rand::RngCore;
use rand::rngs::OsRng;
use serde::{Deserialize, Serialize};

use keyval_os::files;
use keyval_os::output::table;

/// Offsets of the other ports from the client port.
const CLUSTER: u16 = 1_000;
const CONSOLE: u16 = 2_000;
/// The default of `cluster.replica_listen`.
const REPLICA: u16 = 3_000;
const PEER: u16 = 10_000;

/// The configuration of a node that is to be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlan {
    /// The node's name.
    pub name: String,
    /// Address of the client port.
    pub client: String,
    /// Address of the cluster port.
    pub cluster: String,
    /// Address of the HTTP console.
    pub console: String,
    /// Address of the peer port.
    pub peer: String,
    /// The peer address that other nodes dial. Differs from `peer` behind a proxy.
    pub announced: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The log file.
    pub log: PathBuf,
    /// Peer addresses to join through; empty for the founder of a new mesh.
    pub join: Vec<String>,
    /// Whether the node founds a mesh if none of `join` belongs to one.
    pub found: bool,
    /// Further settings, as key and value.
    pub settings: Vec<(String, String)>,
    /// The keyval binary to run, if it is not the current one.
    pub program: Option<PathBuf>,
}

/// A running node, as listed in `nodes.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's name.
    pub name: String,
    /// The node's id; empty until the node has reported it.
    pub id: String,
    /// The process id.
    pub pid: u32,
    /// Address of the client port.
    pub client: String,
    /// Address of the cluster port.
    pub cluster: String,
    /// Address of the HTTP console.
    pub console: String,
    /// Address of the peer port.
    pub peer: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The log file.
    pub log: PathBuf,
}

/// Configures `count` nodes and creates their parent directory.
///
/// The first node founds the mesh. If the directory held a mesh before, it asks the others first, so that it rejoins them even
/// if its own data was lost.
pub fn lay_out(count: u16, port: u16, dir: &Path) -> Result<Vec<NodePlan>, String> {
    let last = u32::from(port) + u32::from(PEER) + u32::from(count) - 1;
    if last > u32::from(u16::MAX) {
        return Err(format!("--port {port} is too high: the last node's peer port would be {last}"));
    }
    if count > CLUSTER {
        return Err(format!("--nodes {count}: the port ranges would overlap"));
    }
    files::create_directory(dir, files::USUAL).map_err(|error| format!("{}: {error}", dir.display()))?;
    // An absolute path, so that it does not depend on a node's working directory.
    let dir = fs::canonicalize(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let name = |place: u16| format!("node-{}", place + 1);
    let is_new = !(0..count).any(|place| dir.join(name(place)).exists());
    let peer = |place: u16| address(port + PEER + place);
    let node = |place: u16| {
        let others = (0..count).filter(|other| *other != place).map(peer);
        NodePlan {
            name: name(place),
            client: address(port + place),
            cluster: address(port + CLUSTER + place),
            console: address(port + CONSOLE + place),
            peer: peer(place),
            announced: peer(place),
            data_dir: dir.join(name(place)),
            log: dir.join(format!("{}.log", name(place))),
            join: if place == 0 && is_new { Vec::new() } else { others.collect() },
            found: place == 0,
            settings: Vec::new(),
            program: None,
        }
    };
    Ok((0..count).map(node).collect())
}

/// Makes the nodes dial each other at these proxy addresses.
pub fn route_through_proxies(nodes: &mut [NodePlan], proxies: &[String]) {
    let called: BTreeMap<String, &String> = nodes.iter().map(|node| node.peer.clone()).zip(proxies).collect();
    for node in nodes {
        node.announced.clone_from(called[&node.peer]);
        node.join.iter_mut().for_each(|other| other.clone_from(called[other]));
    }
}

/// Whether all ports that `count` nodes would use are free.
pub fn is_free(port: u16, count: u16) -> bool {
    let offsets = [0, CLUSTER, CONSOLE, REPLICA, PEER];
    let mut ports = offsets.iter().flat_map(|offset| (0..count).map(move |place| port + offset + place));
    ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}

/// Reads `nodes.json` from a directory.
pub fn read(dir: &Path) -> Result<Vec<NodeInfo>, String> {
    let path = dir.join("nodes.json");
    let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns a random name for the keys or the directory of one run.
pub fn fresh_name() -> String {
    format!("{:08x}", OsRng.next_u32())
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Writes `nodes.json` atomically.
pub fn write(dir: &Path, nodes: &[NodeInfo]) -> Result<(), String> {
    let path = dir.join("nodes.json");
    let text = serde_json::to_string_pretty(nodes).expect("plain data always has an encoding") + "\n";
    files::replace(&path, text.as_bytes(), files::USUAL).map_err(|error| format!("{}: {error}", path.display()))
}

/// The nodes as a table.
pub fn table_of(nodes: &[NodeInfo]) -> String {
    let mut rows = vec![["name", "id", "pid", "client", "cluster", "console", "peer"].map(str::to_owned).to_vec()];
    rows.extend(nodes.iter().map(|node| {
        let NodeInfo { name, id, pid, client, cluster, console, peer, .. } = node;
        let pid = pid.to_string();
        [name, id, &pid, client, cluster, console, peer].map(Clone::clone).to_vec()
    }));
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_as_documented() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = lay_out(3, 6234, dir.path()).unwrap();
        let third = &nodes[2];
        assert_eq!(
            [&third.client, &third.cluster, &third.console, &third.peer],
            ["127.0.0.1:6236", "127.0.0.1:7236", "127.0.0.1:8236", "127.0.0.1:16236"]
        );
        assert!(third.data_dir.ends_with("node-3") && third.log.ends_with("node-3.log"));
        assert_eq!(third.join, ["127.0.0.1:16234", "127.0.0.1:16235"]);
        assert!(lay_out(2, 60_000, dir.path()).unwrap_err().contains("--port 60000"));
    }

    #[test]
    fn the_first_node_founds_a_new_mesh_and_rejoins_an_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let first = lay_out(2, 6234, dir.path()).unwrap().remove(0);
        assert!(first.join.is_empty());
        fs::create_dir(dir.path().join("node-2")).unwrap();
        let first = lay_out(2, 6234, dir.path()).unwrap().remove(0);
        assert!(first.found && first.join == ["127.0.0.1:16235"]);
    }

    #[test]
    fn nodes_behind_proxies_dial_the_proxies() {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = lay_out(3, 6234, dir.path()).unwrap();
        route_through_proxies(&mut nodes, &["p:1", "p:2", "p:3"].map(str::to_owned));
        assert_eq!((nodes[1].peer.as_str(), nodes[1].announced.as_str()), ("127.0.0.1:16235", "p:2"));
        assert_eq!(nodes[1].join, ["p:1", "p:3"]);
    }

    #[test]
    fn nodes_json_is_an_array_of_what_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeInfo {
            name: "node-1".into(),
            id: "00ab".into(),
            pid: 7,
            client: "127.0.0.1:1".into(),
            cluster: "127.0.0.1:2".into(),
            console: "127.0.0.1:3".into(),
            peer: "127.0.0.1:4".into(),
            data_dir: "d".into(),
            log: "l".into(),
        };
        write(dir.path(), std::slice::from_ref(&node)).unwrap();
        assert_eq!(read(dir.path()).unwrap(), [node]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
