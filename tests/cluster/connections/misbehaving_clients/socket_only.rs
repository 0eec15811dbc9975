//! A node that takes the place of a Redis server with `port 0`.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use keyval_messages::client::Reply;

use crate::copying::rdb::connect;
use crate::mesh::{Mesh, binary, until};
use crate::placement::pinned::plan;

const PATIENCE: Duration = Duration::from_secs(60);

/// A node's process, which is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn keyval(arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).output().expect("keyval starts")
}

/// The TCP ports on which a process listens.
fn listening_ports(pid: u32) -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let files = fs::read_dir(format!("/proc/{pid}/fd")).expect("the process runs").flatten();
    let targets = files.filter_map(|file| fs::read_link(file.path()).ok());
    let targets: BTreeSet<String> = targets.map(|target| target.display().to_string()).collect();
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let mut ports = BTreeSet::new();
    for line in tables.iter().flat_map(|table| table.lines().skip(1)) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, address, _, state, _, _, _, _, _, inode, ..] = fields[..] else { panic!("{line}") };
        if state == LISTEN && targets.contains(&format!("socket:[{inode}]")) {
            let port = address.rsplit_once(':').expect("a port").1;
            ports.insert(u16::from_str_radix(port, 16).expect("a hexadecimal port"));
        }
    }
    ports
}

#[test]
fn a_converted_port_0_opens_no_port_to_clients_and_the_tools_use_the_socket() {
    let place = Mesh::without_nodes(plan(1, 1));
    let path = |name| place.folder().join(name).to_str().expect("text").to_owned();
    let [conf, toml, socket, keys] = ["redis.conf", "keyval.toml", "redis.sock", "keys.jsonl"].map(path);
    fs::write(&conf, format!("port 0\nunixsocket {socket}\ndir {}\n", place.folder().display())).expect("a file");
    let converted = keyval(&["config", "from-redis", &conf]);
    assert!(converted.status.success(), "{converted:?}");
    let settings = String::from_utf8_lossy(&converted.stdout);
    assert_eq!(settings.matches("\nlisten = \"off\"\n").count(), 2, "{settings}");
    fs::write(&toml, &*settings).expect("a file");

    let ports = [2000, 10_000].map(|offset| place.first_port() + offset);
    let [console, peer] = ports.map(|port| format!("127.0.0.1:{port}"));
    let mut command = Command::new(binary());
    command.args(["node", "--config", &toml, "--console", &console, "--peer", &peer]).stderr(Stdio::null());
    let node = Process(command.spawn().expect("a node starts"));
    let ctl = |arguments: &[&str]| keyval(&[&["ctl", "--at", socket.as_str()], arguments].concat());
    until("the socket serves", PATIENCE, || ctl(&["status"]).status.success());
    assert_eq!(listening_ports(node.0.id()), BTreeSet::from(ports));
    let nodes: serde_json::Value = serde_json::from_slice(&ctl(&["--json", "nodes"]).stdout).expect("JSON");
    assert_eq!(nodes["nodes"][0]["cluster"], "", "no cluster port is announced");

    // An import would otherwise send its keys to the cluster ports.
    let mut client = connect(&socket);
    client.call(&["SET", "key", "value"]).expect("a reply");
    assert!(ctl(&["export", &keys]).status.success());
    client.call(&["FLUSHALL"]).expect("a reply");
    let import = ctl(&["import", &keys]);
    assert!(import.status.success(), "{import:?}");
    assert_eq!(client.call(&["DBSIZE"]).expect("a reply"), Reply::Integer(1));
}
