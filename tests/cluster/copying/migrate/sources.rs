//! Servers, replicas and clusters to migrate from.

use std::net::TcpListener;
use std::path::Path;

use keyval_messages::client::Reply;

use crate::copying::rdb::TIMEOUT;
use crate::copying::rdb::contents::{Contents, contents};
use crate::copying::rdb::server::Server;
use crate::mesh::until;

pub fn start(program: &Path, options: &[&str]) -> Server {
    let defaults = ["--repl-diskless-sync-delay", "0", "--repl-backlog-size", "32mb"];
    Server::start(program, None, &[&defaults, options].concat()).expect("the server starts")
}

pub fn free_port() -> String {
    TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port").port().to_string()
}

pub fn port(server: &Server) -> &str {
    server.address.rsplit_once(':').expect("a port").1
}

pub fn until_reply_has(server: &Server, command: &[&str], text: &str) {
    until(text, TIMEOUT, || server.client().text(command).is_ok_and(|reply| reply.contains(text)));
}

pub fn start_replica(program: &Path, primary: &Server) -> Server {
    let replica = start(program, &["--replicaof", "127.0.0.1", port(primary)]);
    until_reply_has(&replica, &["INFO", "replication"], "master_link_status:up");
    replica
}

/// Three primaries with a third of the slots each.
pub struct Cluster {
    pub nodes: Vec<Server>,
    first_bus_port: String,
}

impl Cluster {
    pub fn start(program: &Path) -> Self {
        let mut cluster = Self { nodes: Vec::new(), first_bus_port: free_port() };
        for [first, last] in [["0", "5460"], ["5461", "10922"], ["10923", "16383"]] {
            cluster.add(program).client().call(&["CLUSTER", "ADDSLOTSRANGE", first, last]).expect("free slots");
        }
        cluster.nodes.iter().for_each(|node| until_reply_has(node, &["CLUSTER", "INFO"], "cluster_state:ok"));
        cluster
    }

    /// Adds a primary without slots, and waits until all nodes know each other.
    pub fn add(&mut self, program: &Path) -> &Server {
        let bus_port = if self.nodes.is_empty() { self.first_bus_port.clone() } else { free_port() };
        let options =
            ["--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no", "--cluster-port", &bus_port];
        self.nodes.push(start(program, &options));
        let (first, new) = (&self.nodes[0], &self.nodes[self.nodes.len() - 1]);
        // Equal epochs are resolved in the background, which can undo the move of a slot.
        new.client().call(&["CLUSTER", "SET-CONFIG-EPOCH", &self.nodes.len().to_string()]).expect("a new node");
        if self.nodes.len() > 1 {
            new.client().call(&["CLUSTER", "MEET", "127.0.0.1", port(first), &self.first_bus_port]).expect("it meets");
        }
        for id in (0..self.nodes.len()).map(|node| self.id(node)) {
            self.nodes.iter().for_each(|node| until_reply_has(node, &["CLUSTER", "NODES"], &id));
        }
        new
    }

    pub fn id(&self, node: usize) -> String {
        self.nodes[node].client().text(&["CLUSTER", "MYID"]).expect("an id")
    }

    /// Moves a slot key by key, as `redis-cli --cluster reshard` does.
    pub fn move_slot(&self, slot: u16, from: usize, to: usize) {
        until_reply_has(&self.nodes[to], &["CLUSTER", "INFO"], "cluster_state:ok");
        let (slot, source, target) = (slot.to_string(), &mut self.nodes[from].client(), &mut self.nodes[to].client());
        target.call(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &self.id(from)]).expect("it imports");
        source.call(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &self.id(to)]).expect("it migrates");
        while let Some(key) = first_key(source.call(&["CLUSTER", "GETKEYSINSLOT", &slot, "1"]).expect("keys")) {
            source.call(&["MIGRATE", "127.0.0.1", port(&self.nodes[to]), &key, "0", "60000"]).expect("the key moves");
        }
        for client in [target, source] {
            client.call(&["CLUSTER", "SETSLOT", &slot, "NODE", &self.id(to)]).expect("the slot moves");
        }
    }

    /// What the first `primaries` nodes hold together.
    pub fn contents(&self, primaries: usize) -> Contents {
        self.nodes[..primaries].iter().flat_map(|node| contents(&node.address, &[0])).collect()
    }
}

fn first_key(reply: Reply) -> Option<String> {
    let Reply::Array(keys) = reply else { panic!("{reply:?}") };
    if let Some(Reply::Bulk(key)) = keys.first() { Some(String::from_utf8_lossy(key).into_owned()) } else { None }
}
